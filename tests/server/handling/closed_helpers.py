"""A new cluster whose node behaves as if it listened beyond loopback."""

from raftcoord.server.handling.auth import Auth, operator_credential
from raftcoord.server.operations.leader.duties import founding_payload
from raftcoord.testing.server import InMemoryServer
from tests.server.handling.access_helpers import SECRET, ApiClient
from tests.server.harness import served

OPERATOR = operator_credential(SECRET)


def expose(server: InMemoryServer, *, admits_everyone: bool = False) -> None:
    auth = Auth(SECRET, "nobody", is_exposed=True, admits_everyone=admits_everyone)
    object.__setattr__(server.context, "auth", auth)


def found(server: InMemoryServer, *, closed: bool = True) -> None:
    server.node.append(founding_payload(1, closed=closed))


def close(server: InMemoryServer) -> None:
    expose(server)
    found(server)


async def access_warnings(client: ApiClient) -> list[str]:
    records = (await client("GET", "/v1/cluster")).json()["warning_records"]
    return [record["code"] for record in records if record["code"] != "no-budget"]


async def every_access_warning() -> None:
    for closed in (True, False):
        async with served() as server:
            expose(server)
            found(server, closed=closed)
            await access_warnings(ApiClient(server, OPERATOR))
