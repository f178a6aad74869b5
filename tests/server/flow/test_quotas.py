"""Per-caller limits on request rate and connections."""

import asyncio
from typing import Any

import pytest

from raftcoord.errors import RateLimited
from raftcoord.server.connections.server import HttpServer
from raftcoord.server.flow import quotas
from raftcoord.server.flow.quotas import Quotas, network
from tests.memory import kept_entries
from tests.platforms import require_linux
from tests.server.connections.helpers import streaming
from tests.server.handling.access_helpers import ApiClient, identity, locked_down
from tests.server.harness import Connection, Harness, Reply, in_loop, served, until

ACQUIRE = ("POST", "/v1/locks/a/acquire", {"owner": "w", "ttl": 9})
RELEASE = ("POST", "/v1/locks/a/release", {"owner": "w", "token": 1})
LIST = ("GET", "/v1/locks")
WITHOUT_TTL = ("POST", "/v1/locks/a/acquire", {"owner": "w"})
NO_NAME = ("POST", "/v1/locks/%01/acquire", {"owner": "w", "ttl": 9})
NO_PATH = ("GET", "/v1/lock/a")
NO_METHOD = ("PATCH", "/v1/locks/a")
NO_ID = ("POST", f"/v1/sessions/{'9' * 20}/keepalive")


class Clock:
    """Clock that only the test advances."""

    def __init__(self) -> None:
        self.now = 1_000.0

    def __call__(self) -> float:
        return self.now


def limited(server: Harness, rate: int, burst: int) -> Clock:
    """Enable the rate limit and return its clock."""
    clock = Clock()
    object.__setattr__(server.context, "quotas", Quotas(rate, burst, clock))
    return clock


def exhaust(found: Quotas, caller: str, *, priority: bool = False) -> int:
    """Use up a caller's allowance and return the number of accepted requests."""
    for count in range(1_000):
        try:
            found.take(caller, priority=priority)
        except RateLimited:
            return count
    raise AssertionError("there is no limit")


def test_a_caller_gets_a_burst_and_then_the_rate() -> None:
    clock = Clock()
    found = Quotas(10, 30, clock)
    assert exhaust(found, "a") == 30
    assert exhaust(found, "b") == 30
    assert exhaust(found, "a", priority=True) == 30
    clock.now += 0.5
    assert exhaust(found, "a") == 5
    clock.now += 60
    assert exhaust(found, "a") == 30


def test_a_request_succeeds_after_retry_after() -> None:
    clock = Clock()
    found = Quotas(3, 7, clock)
    for _ in range(20):
        exhaust(found, "a")
        with pytest.raises(RateLimited) as refused:
            found.take("a", priority=False)
        assert refused.value.fields["limit"] == 3
        clock.now += refused.value.fields["retry_after"] + 0.001
        found.take("a", priority=False)


def test_the_table_is_bounded_and_drops_idle_callers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quotas, "MAX_CALLERS", 100)
    clock = Clock()
    found = Quotas(1, 2, clock)
    for number in range(100):
        found.take(f"caller {number}", priority=False)
    # The table is full, so new callers share one allowance.
    assert sum(exhaust(found, f"newcomer {number}") for number in range(50)) == 2
    assert len(found) == 101
    assert exhaust(found, "caller 7") == 1
    clock.now += 10
    assert exhaust(found, "newcomer") == 2
    assert len(found) == 1


@pytest.mark.parametrize(
    ("address", "found"),
    [
        ("10.1.2.3", "10.1.2.3"),
        ("::ffff:10.1.2.3", "10.1.2.3"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("2001:db8:1:2::9", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("", ""),
    ],
)
def test_addresses_map_to_rate_limit_keys(address: str, found: str) -> None:
    assert network(address) == found


@pytest.mark.parametrize(
    ("method", "target", "priority"),
    [
        ("POST", "/v1/sessions/7/keepalive", True),
        ("POST", "/v1/locks:release", True),
        ("POST", "/v1/transactions/7/votes", True),
        ("DELETE", "/v1/sessions/7", True),
        ("GET", "/v1/status", True),
        ("GET", "/lock?key=k&expire=0&value=v", True),
        ("GET", "/lock?key=k&value=v&expire=0", True),
        ("GET", "/lock?key=k&expire=0.5&value=v", False),
        ("GET", "/lock?key=k&expire=0.5&value=v&token=1", True),
        ("POST", "/v1/locks/a/acquire", False),
        ("POST", "/v1/sessions", False),
        ("GET", "/v1/watch", False),
        ("DELETE", "/v1/rings/r/members/m", True),
        ("DELETE", "/v1/locks/a?token=1", True),
        ("GET", "/v1/locks?prefix=/commit", False),
        ("GET", "/v1/locks/release", False),
        ("POST", "/v1/once/job/commit", False),
        ("GET", "/v1/keys/app/release", False),
        ("DELETE", "/v1/keys/app/release", False),
        ("POST", "/nowhere/keepalive", False),
    ],
)
@in_loop
async def test_the_route_decides_which_allowance_a_request_spends(
    method: str, target: str, priority: bool
) -> None:
    async with served() as server:
        limited(server, 1, 1)
        await server.get("/v1/locks")
        assert ((await server.request(method, target)).status != 429) is priority


@pytest.mark.parametrize("target", ["/livez", "/readyz?reached=true", "/health"])
@in_loop
async def test_probes_have_no_rate_limit(target: str) -> None:
    async with served() as server:
        limited(server, 1, 1)
        assert [(await server.get(target)).status for _ in range(3)] == [200] * 3


async def statuses(ask: Any, *requests: tuple[Any, ...]) -> list[int]:
    return [(await ask(*request)).status for request in requests]


@pytest.mark.parametrize("asked", [ACQUIRE, LIST], ids=["acquire", "list"])
@in_loop
async def test_the_rate_limit_applies_on_every_request_path(
    asked: tuple[Any, ...], each_path: None
) -> None:
    async with served() as server, streaming(server) as client:
        connection = await server.connect()
        clock = limited(server, 1, 3)
        for ask in (connection.request, client.ask):
            found = await statuses(ask, *[asked] * 4)
            assert 429 not in found[:3]
            assert found[3] == 429
            assert 429 not in await statuses(ask, *[RELEASE] * 3)  # separate allowance
            assert await statuses(ask, RELEASE) == [429]
            clock.now += 60
        connection.close()


@pytest.mark.parametrize(
    "asked",
    [WITHOUT_TTL, NO_NAME, NO_ID, NO_PATH, NO_METHOD],
    ids=["body", "name", "id", "path", "method"],
)
@in_loop
async def test_malformed_requests_count_too(asked: tuple[Any, ...], each_path: None) -> None:
    async with served() as server, streaming(server) as client:
        connection = await server.connect()
        clock = limited(server, 1, 3)
        for ask in (connection.request, client.ask):
            found = await statuses(ask, *[asked] * 4)
            assert 429 not in found[:3]
            assert found[3] == 429
            clock.now += 60
        connection.close()


@in_loop
async def test_a_rejection_includes_retry_after() -> None:
    async with served() as server:
        limited(server, 1, 1)
        await server.get("/v1/locks")
        reply = await server.get("/v1/locks")
        assert (reply.status, reply.headers["retry-after"]) == (429, "1")
        assert reply.headers["content-type"] == "application/problem+json"
        problem = reply.json()
        assert (problem["type"], problem["limit"], problem["retry_after"]) == ("rate-limited", 1, 1)


@in_loop
async def test_each_identity_has_its_own_allowance() -> None:
    async with served() as server:
        begun = (await server.post("/v1/access:begin", {"identity": "root"})).json()
        limited(server, 1, 2)
        known = {"Authorization": f"Bearer {begun['credential']}"}

        async def ask(headers: dict[str, str]) -> int:
            return (await server.get("/v1/locks", headers)).status

        assert [await ask({}) for _ in range(3)] == [401, 401, 429]  # limited by address
        assert [await ask(known) for _ in range(3)] == [200, 200, 429]
        refused = await server.request(*ACQUIRE, headers=known)
        assert refused.status == 429


@in_loop
async def test_barriers_for_unknown_credentials_are_rate_limited() -> None:
    async with locked_down() as (server, _):
        limited(server, 1, 3)
        before = server.node.barriers
        found = [
            (await ApiClient(server, f"{number:016}.x")("GET", "/v1/locks")).status
            for number in range(5)
        ]
        assert found == [401, 401, 401, 429, 429]
        assert server.node.barriers == before + 3


@in_loop
async def test_anonymous_simple_requests_are_limited_by_address() -> None:
    require_linux("the address 127.0.0.2")
    async with locked_down(simple="scripts") as (server, admin):
        await identity(admin, "scripts", "write locks")
        limited(server, 1, 2)

        async def ask(address: str) -> int:
            connection = Connection(
                *await asyncio.open_connection("127.0.0.1", server.port, local_addr=(address, 0))
            )
            reply = await connection.request("GET", "/lock?key=a&expire=0&value=v")
            connection.close()
            return reply.status

        assert [await ask("127.0.0.2") for _ in range(3)] == [409, 409, 429]
        assert await ask("127.0.0.3") == 409


async def _answer(connection: Connection) -> Reply:
    return await connection.request("GET", "/livez")


@in_loop
async def test_connections_per_address_are_limited() -> None:
    async with served() as server:
        server.http_server._per_address = 2
        kept = [await server.connect() for _ in range(2)]
        assert [(await _answer(one)).status for one in kept] == [200, 200]
        refused = await (await server.connect()).read_response()
        assert refused.status == 429
        assert refused.json()["field"] == "connections_per_address"
        kept.pop().close()
        await until(lambda: server.open_connections == 1)
        again = await server.connect()
        assert (await _answer(again)).status == 200
        for one in (again, *kept):
            one.close()
        await until(lambda: server.open_connections == 0)
        await until(lambda: kept_entries(server.http_server) == 0)


@pytest.mark.parametrize("before", [b"", b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"])
@in_loop
async def test_an_incomplete_request_head_times_out(
    before: bytes, each_path: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.connections.connection.HEAD_TIMEOUT", 0.05)
    async with served() as server:
        connection = await server.connect()
        if before:
            connection.writer.write(before)
            assert (await connection.read_response()).status == 200
        connection.writer.write(b"GET /livez HTTP/1.1\r\nHost: loc")
        assert (await connection.read_response()).status == 408
        assert await asyncio.wait_for(connection.reader.read(), 60) == b""
        connection.close()
        assert isinstance(server.http_server, HttpServer)
