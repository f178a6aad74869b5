"""Each operation of both clients behind a proxy that loses responses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import Any, NamedTuple

import pytest

from raftcoord.client import Unavailable
from raftcoord.client.locks import sweeper
from raftcoord.client.transport import http_connection
from raftcoord.client.transport.http_connection import parse_node_response
from raftcoord.errors import OutcomeUnknown, RaftcoordError
from raftcoord.testing.server import InMemoryServer
from tests.client.harness import AsyncDriver, Driver, InspectedCluster, SyncDriver, next_change
from tests.client.proxy import LOST, FaultyProxy


@pytest.fixture(params=[AsyncDriver, SyncDriver], ids=["async", "sync"])
def driver(request: pytest.FixtureRequest) -> Iterator[Driver]:
    """Provide a driver behind a proxy without WebSockets; see `proxy_of`."""
    with InspectedCluster() as cluster, FaultyProxy(cluster.address) as proxy:
        cluster.address = proxy.address
        made = request.param(cluster)
        made.proxy = proxy
        yield made


def proxy_of(driver: Driver) -> FaultyProxy:
    """Return the proxy in front of the driver's cluster."""
    proxy: FaultyProxy = driver.proxy  # type: ignore[attr-defined]
    return proxy


class Operation(NamedTuple):
    """A client operation under test.

    Args:
        act: performs the operation.
        is_done: returns whether the node has executed it exactly once.
        prepare: creates the argument of `act`, before any fault is injected.
    """

    act: Callable[[Driver, Any], Awaitable[Any]]
    is_done: Callable[[InMemoryServer], bool]
    prepare: Callable[[Driver], Awaitable[Any]]


OPERATIONS: dict[str, Operation] = {}


def operation(
    is_done: Callable[[InMemoryServer], bool],
    prepare: Callable[[Driver], Awaitable[Any]] | None = None,
) -> Callable[[Callable[[Driver, Any], Awaitable[Any]]], None]:
    """Register an operation under the name of its function."""

    async def nothing(driver: Driver) -> None: ...

    def register(act: Callable[[Driver, Any], Awaitable[Any]]) -> None:
        OPERATIONS[act.__name__] = Operation(act, is_done, prepare or nothing)

    return register


def held(*names: str) -> Callable[[InMemoryServer], bool]:
    """Return a check that each lock has one holder."""
    return lambda server: all(len(server.machine.locks.get(name).holders) == 1 for name in names)


def free(*names: str) -> Callable[[InMemoryServer], bool]:
    """Return a check that none of the locks is held."""
    return lambda server: not any(server.machine.locks.get(name).holders for name in names)


def leading(server: InMemoryServer) -> bool:
    return server.machine.elections.get("e").leader is not None


async def grant(driver: Driver) -> Any:
    return await driver.call(driver.client.lock("a").acquire())


async def both(driver: Driver) -> Any:
    return await driver.call(driver.client.lock("a", "b").acquire())


async def term(driver: Driver) -> Any:
    return await driver.call(driver.client.election("e").lead(wait=30).acquire())


async def transaction(driver: Driver) -> Any:
    made = driver.client.transaction(["orders"])
    await (made.__aenter__() if hasattr(made, "__aenter__") else driver.call(made.__enter__()))
    return made


async def voted(driver: Driver) -> Any:
    made = await transaction(driver)
    await driver.call(made.vote("orders"))
    return made


def state(wanted: str) -> Callable[[InMemoryServer], bool]:
    """Return a check that there is exactly one transaction, in this state."""

    def check(server: InMemoryServer) -> bool:
        transactions = server.machine.transactions
        numbers = transactions.after(None, None)
        return [transactions.get(number).state for number in numbers] == [wanted]

    return check


@operation(held("a"))
async def acquire(driver: Driver, _: Any) -> None:
    await grant(driver)


@operation(held("a"))
async def try_lock(driver: Driver, _: Any) -> None:
    assert await driver.call(driver.client.lock("a").try_lock())


@operation(held("a", "b"))
async def acquire_both(driver: Driver, _: Any) -> None:
    await both(driver)


@operation(held("a"))
async def acquire_semaphore(driver: Driver, _: Any) -> None:
    await driver.call(driver.client.lock("a", limit=3).acquire())


@operation(free("a"), grant)
async def release(driver: Driver, grant: Any) -> None:
    assert await driver.call(grant.release())


@operation(free("a", "b"), both)
async def release_both(driver: Driver, grant: Any) -> None:
    assert await driver.call(grant.release())


@operation(held("a"), grant)
async def extend(driver: Driver, grant: Any) -> None:
    assert await driver.call(grant.extend()) > 0


@operation(leading)
async def lead(driver: Driver, _: Any) -> None:
    await term(driver)


@operation(lambda server: not leading(server), term)
async def resign(driver: Driver, term: Any) -> None:
    assert await driver.call(term.release())


@operation(lambda server: server.machine.elections.get("e").value == 7, term)
async def proclaim(driver: Driver, term: Any) -> None:
    await driver.call(term.proclaim(7))


@operation(lambda server: server.machine.once.get("report", "monday") is not None)
async def once(driver: Driver, _: Any) -> None:
    assert await driver.call(driver.client.once("report", "monday"))


@operation(state("open"))
async def begin(driver: Driver, _: Any) -> None:
    await transaction(driver)


@operation(state("committed"), voted)
async def commit(driver: Driver, made: Any) -> None:
    await driver.call(made.commit())


@operation(state("aborted"), voted)
async def rollback(driver: Driver, made: Any) -> None:
    await driver.call(made.rollback())


def is_configured_once(server: InMemoryServer) -> bool:
    rings = server.machine.rings
    return "r" in rings.table.rows and rings.get("r").version == 1


@operation(is_configured_once)
async def configure(driver: Driver, _: Any) -> None:
    assert await driver.call(driver.client.ring("r").configure(replicas=2)) == 1


def members(server: InMemoryServer) -> int:
    return len(server.machine.rings.members)


async def member(driver: Driver) -> Any:
    joined = driver.client.ring("r").join("m1")
    return await joined.__aenter__() if hasattr(joined, "__aenter__") else joined


@operation(lambda server: members(server) == 1)
async def join(driver: Driver, _: Any) -> None:
    await member(driver)


@operation(lambda server: members(server) == 0, member)
async def leave(driver: Driver, joined: Any) -> None:
    await driver.call(joined.leave())


CASES = [(name, "error page") for name in OPERATIONS]
CASES += [(name, fault) for name in ("acquire", "once", "commit") for fault in (*LOST[1:], "slow")]


@pytest.mark.parametrize(("name", "fault"), CASES)
def test_operations_succeed_despite_lost_responses(
    driver: Driver, name: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if fault == "slow":
        monkeypatch.setattr(http_connection, "RESPONSE_TIMEOUT", 0.5)
    wanted = OPERATIONS[name]

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("first")):
            pass  # a login page at the first contact means that the address is wrong
        prepared = await wanted.prepare(driver)
        proxy_of(driver).fail_first(fault)
        await wanted.act(driver, prepared)
        assert driver.cluster.do(wanted.is_done)
        proxy_of(driver).work()

    driver.run(scenario, retry_timeout=20)


@pytest.mark.parametrize("name", OPERATIONS)
@pytest.mark.usefixtures("patient_connecting")
def test_nothing_that_was_done_is_reported_as_failed(driver: Driver, name: str) -> None:
    wanted = OPERATIONS[name]

    async def scenario(driver: Driver) -> None:
        prepared = await wanted.prepare(driver)
        proxy_of(driver).fail_writes("error page")
        with pytest.raises(RaftcoordError) as raised:
            await wanted.act(driver, prepared)
        proxy_of(driver).work()
        # `extend` changes nothing, and an acquire may have failed before it asked for the lock.
        was_done = name != "extend" and driver.cluster.do(wanted.is_done)
        assert isinstance(
            raised.value, OutcomeUnknown if was_done else Unavailable | OutcomeUnknown
        )

    driver.run(scenario, retry_timeout=0.3)


@pytest.mark.parametrize("name", ["acquire", "acquire_both", "lead"])
def test_the_grant_of_an_unanswered_acquire_is_released(driver: Driver, name: str) -> None:
    wanted = OPERATIONS[name]

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("first")):  # it keeps the session alive
            actions = ("acquire", "campaign")
            proxy_of(driver).plan = lambda _, path: "error page" if path.endswith(actions) else None
            with pytest.raises(OutcomeUnknown):
                await wanted.act(driver, None)
            await driver.until(lambda: not driver.cluster.do(wanted.is_done))
            proxy_of(driver).work()

    driver.run(scenario, retry_timeout=1.5)  # it also limits connecting, which must succeed


def test_a_wait_may_be_longer_than_a_proxys_timeout(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.client.locks.acquire.NODE_TIMEOUT", 0.1)

    async def scenario(driver: Driver) -> None:
        grant = await driver.call(driver.client.lock("a").acquire())
        proxy_of(driver).timeout = 0.2

        async def second() -> None:
            async with driver.inside(driver.client.lock("a", wait=30)):
                pass

        waiting = driver.spawn(second)
        proxy_of(driver).requests.clear()
        await driver.until(lambda: len(proxy_of(driver).requests) > 8)
        assert await driver.call(grant.release())
        await driver.join(waiting)

    driver.run(scenario, retry_timeout=0.5)


def test_a_grant_that_arrives_after_a_rejection_is_released(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweeper, "CHECK_DELAYS", (0.3, 0.3, 0.3))

    async def scenario(driver: Driver) -> None:
        proxy = proxy_of(driver)
        async with driver.inside(driver.client.lock("first")):  # it keeps the session alive
            other = await driver.call(driver.client.lock("b").acquire())
            proxy.fail_first("late")

            async def third() -> None:
                assert await driver.call(driver.client.lock("a", "b").try_lock()) is None

            await driver.join(driver.spawn(third))
            proxy.work()
            assert await driver.call(other.release())
            proxy.late.set()
            await driver.until(lambda: not proxy.late.is_set())  # it has reached the node
            await driver.until(lambda: driver.cluster.do(free("a", "b")))

    driver.run(scenario)


@pytest.mark.parametrize("sockets", ["declined", "broken", "open"])
def test_rings_and_watches_work_whatever_a_proxy_does_to_websockets(
    driver: Driver, sockets: str
) -> None:
    proxy_of(driver).sockets = sockets

    async def scenario(driver: Driver) -> None:
        watch = await driver.call(driver.client.watch("rings/").ready())
        ring = driver.client.ring("cache")
        async with driver.inside(ring.join("m1")):
            assert (await next_change(driver, watch)).path == "rings/cache"
            assert await driver.call(ring.get("any")) == "m1"
        for _ in range(2):
            await next_change(driver, watch)
            driver.cluster.hang_up()  # the watch resumes at its position
            await driver.call(ring.configure(replicas=_ + 2))
        await driver.call(watch.close())

    driver.run(scenario)
    assert bool(proxy_of(driver).requests) == (sockets != "open")


PROBLEM = b'{"type":"lock-held","title":"Lock held","status":409,"detail":"x holds it"}'
NODE = {"Raftcoord-Revision": "7"}


@pytest.mark.parametrize(
    ("status", "media", "headers", "data", "is_node"),
    [
        (200, "application/json", NODE, b'{"token":1}', True),
        (200, "application/msgpack", {}, b"\x80", True),
        (409, "application/problem+json", {}, PROBLEM, True),
        (409, "application/problem+json; charset=utf-8", NODE, PROBLEM, True),
        (200, "application/json", {}, b'{"login":"wanted"}', False),
        (200, "text/html", NODE, b"<html>", False),
        (200, "application/json", NODE, b"", False),
        (200, "application/json", NODE, b'{"token":', False),
        (502, "application/problem+json", NODE, PROBLEM, False),
        (502, "application/json", NODE, b'{"message":"Bad Gateway"}', False),
        (502, "application/problem+json", {}, b'{"type":"about:blank","status":502}', False),
    ],
)
def test_node_responses_are_distinguished_from_proxy_responses(
    status: int, media: str, headers: dict[str, str], data: bytes, *, is_node: bool
) -> None:
    response = parse_node_response(status, {"Content-Type": media, **headers}, data)
    assert (response is not None) == is_node


@pytest.mark.parametrize("name", OPERATIONS)
def test_a_websocket_that_breaks_before_the_answer_changes_nothing(
    driver: Driver, name: str
) -> None:
    proxy_of(driver).sockets = "open"
    wanted = OPERATIONS[name]

    async def scenario(driver: Driver) -> None:
        prepared = await wanted.prepare(driver)
        driver.cluster.lose_answers()
        acting = driver.spawn(lambda: wanted.act(driver, prepared))
        await driver.until(lambda: not driver.cluster.do(lambda server: server.node.faults))
        driver.cluster.hang_up()
        await driver.join(acting)
        assert driver.cluster.do(wanted.is_done)

    driver.run(scenario, retry_timeout=20)
