"""A server with access control, clients with credentials, and a sample request for each route."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import msgspec

from raftcoord.server.handling.auth import Auth
from raftcoord.server.handling.route import Route
from tests.server.harness import Harness, Reply, served

SECRET = b"what the members know"


class ApiClient:
    """A client that sends a credential with every request."""

    def __init__(self, server: Harness, credential: str | None) -> None:
        self.server = server
        self.headers = {} if credential is None else {"Authorization": f"Bearer {credential}"}

    async def __call__(self, method: str, target: str, body: Any = None, **headers: str) -> Reply:
        return await self.server.request(method, target, body, {**self.headers, **headers})

    async def acquire(self, name: str, **fields: Any) -> Reply:
        body = {"owner": "me", "ttl": 30, **fields}
        return await self("POST", f"/v1/locks/{name}/acquire", body)


@asynccontextmanager
async def locked_down(
    *, host: str = "127.0.0.1", **auth: Any
) -> AsyncIterator[tuple[Harness, ApiClient]]:
    """Run a server with access control enabled; yield it and its administrator."""
    async with served(host=host) as server:
        object.__setattr__(server.context, "auth", Auth(SECRET, **auth))
        found = await server.post("/v1/access:begin", {"identity": "root"})
        assert found.status == 200
        yield server, ApiClient(server, found.json()["credential"])


async def identity(admin: ApiClient, name: str, *rules: str) -> ApiClient:
    """Create an identity with its own role, from rules such as "write locks a/"."""
    content = [dict(zip(("verb", "kind", "prefix"), rule.split(), strict=False)) for rule in rules]
    assert (await admin("PUT", f"/v1/roles/{name}", {"rules": content})).status == 200
    assert (await admin("PUT", f"/v1/identities/{name}", {"roles": [name]})).status == 200
    found = await admin("POST", f"/v1/identities/{name}/credentials")
    return ApiClient(admin.server, found.json()["credential"])


OPEN = (
    *("/livez", "/readyz", "/openapi.json", "/v1/status"),
    *("/", "/docs", "/console/{file}"),
)


def named(route: Route) -> str:
    return f"{route.method} {route.path}"


_HOLDER = {"prefix": "steps/a/", "session": 1, "owner": "o"}
BODIES: dict[str, Any] = {
    "/v1/sessions": {"ttl": 10},
    "/v1/locks:acquire": {"names": ["a"], "owner": "o", "ttl": 5},
    "/v1/locks:release": {"tokens": {"a": 1}, "owner": "o"},
    "/v1/transactions": {"participants": ["a"], "timeout": 5},
    "/v1/identities/{name}": {"roles": []},
    "/v1/roles/{name}": {"rules": []},
    "/v1/transactions/{id}/votes": {"participant": "a", "vote": "commit"},
    "/v1/transactions/{id}/failures": {"participant": "a", "error": "e"},
    "/v1/transactions/{id}/acks": {"participant": "a"},
    "/v1/runs": {"participants": ["a"], "timeout": 5, "ask": "in_order", "key": "steps/a/1"},
    "/v1/runs:claim": _HOLDER,
    "/v1/transactions/{id}/steps": {**_HOLDER, "token": 1, "participant": "a", "vote": "commit"},
    "/v1/keys:commit": {"operations": [{"op": "delete", "key": "a"}]},
    "/v1/access:begin": {"identity": "a"},
    "/transaction": {"key": "a", "expire": 5, "value": "v"},
}
QUERIES = {
    "/lock": "?key=a&expire=5&value=v",
    "/v1/rings/{name}/lookup": "?key=a",
    "/v1/rings/{name}/ranges": "?member=a",
    "/v1/rings/{name}/plan": "?from=1",
}
ANY = {"owner": "o", "ttl": 5, "token": 1, "version": 1, "session": 1, "value": 1, "keys": ["a"]}
ANY_IDENTITY = ("POST /v1/sessions", "GET /v1/stream", "GET /v1/access")
"""Routes that every identity may use."""


def body_of(route: Route) -> Any:
    if route.body is None:
        return None
    known = route.body.schema.__struct_fields__
    return BODIES.get(route.path, {key: value for key, value in ANY.items() if key in known})


Row = list[Any]


async def streamed(server: Harness, client: ApiClient, *requests: tuple[Any, ...]) -> list[Row]:
    """Send the requests on an authenticated stream; return the status and value of each."""
    url = f"http://127.0.0.1:{server.port}/v1/stream"
    async with (
        aiohttp.ClientSession() as http,
        http.ws_connect(url, headers=client.headers) as socket,
    ):
        found = []
        for number, request in enumerate(requests):
            await socket.send_bytes(msgspec.msgpack.encode([(number, *request)]))
            (row,) = msgspec.msgpack.decode((await socket.receive()).data)
            found.append([row[1], row[3]])
    return found
