"""Each operation of both clients behind a proxy that loses responses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import Any, NamedTuple

import pytest

from raftcoord.client import Unavailable
from raftcoord.client.locks import locker as locking
from raftcoord.client.locks import sweeper as sweeping
from raftcoord.client.transport import http_connection
from raftcoord.client.transport.http_connection import node_answer
from raftcoord.errors import OutcomeUnknown, RaftcoordError
from raftcoord.testing.server import InMemory
from tests.client.harness import Face, InLoop, InThread, Site, following
from tests.client.proxy import LOST, FaultyProxy


@pytest.fixture(params=[InLoop, InThread], ids=["async", "sync"])
def face(request: pytest.FixtureRequest) -> Iterator[Face]:
    """Provide a driver behind a proxy without WebSockets; see `proxy_of`."""
    with Site() as here, FaultyProxy(here.address) as proxy:
        here.address = proxy.address
        made = request.param(here)
        made.proxy = proxy
        yield made


def proxy_of(face: Face) -> FaultyProxy:
    """Return the proxy in front of the driver's cluster."""
    proxy: FaultyProxy = face.proxy  # type: ignore[attr-defined]
    return proxy


class Operation(NamedTuple):
    """A client operation under test.

    Args:
        act: performs the operation.
        is_done: returns whether the node has executed it exactly once.
        prepare: creates the argument of `act`, before any fault is injected.
    """

    act: Callable[[Face, Any], Awaitable[Any]]
    is_done: Callable[[InMemory], bool]
    prepare: Callable[[Face], Awaitable[Any]]


OPERATIONS: dict[str, Operation] = {}


def operation(
    is_done: Callable[[InMemory], bool], prepare: Callable[[Face], Awaitable[Any]] | None = None
) -> Callable[[Callable[[Face, Any], Awaitable[Any]]], None]:
    """Register an operation under the name of its function."""

    async def nothing(face: Face) -> None: ...

    def register(act: Callable[[Face, Any], Awaitable[Any]]) -> None:
        OPERATIONS[act.__name__] = Operation(act, is_done, prepare or nothing)

    return register


def held(*names: str) -> Callable[[InMemory], bool]:
    """Return a check that each lock has one holder."""
    return lambda house: all(len(house.machine.locks.get(name).holders) == 1 for name in names)


def free(*names: str) -> Callable[[InMemory], bool]:
    """Return a check that none of the locks is held."""
    return lambda house: not any(house.machine.locks.get(name).holders for name in names)


def leading(house: InMemory) -> bool:
    return house.machine.elections.get("e").leader is not None


async def grant(face: Face) -> Any:
    return await face.do(face.client.lock("a").acquire())


async def both(face: Face) -> Any:
    return await face.do(face.client.lock("a", "b").acquire())


async def term(face: Face) -> Any:
    return await face.do(face.client.election("e").lead(wait=30).acquire())


async def transaction(face: Face) -> Any:
    made = face.client.transaction(["orders"])
    await (made.__aenter__() if hasattr(made, "__aenter__") else face.do(made.__enter__()))
    return made


async def voted(face: Face) -> Any:
    made = await transaction(face)
    await face.do(made.vote("orders"))
    return made


def state(wanted: str) -> Callable[[InMemory], bool]:
    """Return a check that there is exactly one transaction, in this state."""

    def look(house: InMemory) -> bool:
        transactions = house.machine.transactions
        return [transactions.get(number).state for number in transactions.table.rows] == [wanted]

    return look


@operation(held("a"))
async def acquire(face: Face, _: Any) -> None:
    await grant(face)


@operation(held("a"))
async def try_lock(face: Face, _: Any) -> None:
    assert await face.do(face.client.lock("a").try_lock())


@operation(held("a", "b"))
async def acquire_both(face: Face, _: Any) -> None:
    await both(face)


@operation(held("a"))
async def acquire_semaphore(face: Face, _: Any) -> None:
    await face.do(face.client.lock("a", limit=3).acquire())


@operation(free("a"), grant)
async def release(face: Face, grant: Any) -> None:
    assert await face.do(grant.release())


@operation(free("a", "b"), both)
async def release_both(face: Face, grant: Any) -> None:
    assert await face.do(grant.release())


@operation(held("a"), grant)
async def extend(face: Face, grant: Any) -> None:
    assert await face.do(grant.extend()) > 0


@operation(leading)
async def lead(face: Face, _: Any) -> None:
    await term(face)


@operation(lambda house: not leading(house), term)
async def resign(face: Face, term: Any) -> None:
    assert await face.do(term.release())


@operation(lambda house: house.machine.elections.get("e").value == 7, term)
async def proclaim(face: Face, term: Any) -> None:
    await face.do(term.proclaim(7))


@operation(lambda house: house.machine.once.get("report", "monday") is not None)
async def once(face: Face, _: Any) -> None:
    assert await face.do(face.client.once("report", "monday"))


@operation(state("open"))
async def begin(face: Face, _: Any) -> None:
    await transaction(face)


@operation(state("committed"), voted)
async def commit(face: Face, made: Any) -> None:
    await face.do(made.commit())


@operation(state("aborted"), voted)
async def rollback(face: Face, made: Any) -> None:
    await face.do(made.rollback())


@operation(lambda house: house.machine.rings.get("r").version == 1)
async def configure(face: Face, _: Any) -> None:
    assert await face.do(face.client.ring("r").configure(replicas=2)) == 1


def members(house: InMemory) -> int:
    return len(house.machine.rings.members)


async def member(face: Face) -> Any:
    joined = face.client.ring("r").join("m1")
    return await joined.__aenter__() if hasattr(joined, "__aenter__") else joined


@operation(lambda house: members(house) == 1)
async def join(face: Face, _: Any) -> None:
    await member(face)


@operation(lambda house: members(house) == 0, member)
async def leave(face: Face, joined: Any) -> None:
    await face.do(joined.leave())


CASES = [(name, "error page") for name in OPERATIONS]
CASES += [(name, fault) for name in ("acquire", "once", "commit") for fault in (*LOST[1:], "slow")]


@pytest.mark.parametrize(("name", "fault"), CASES)
def test_what_is_done_is_reported_so_although_answers_get_lost(
    face: Face, name: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if fault == "slow":
        monkeypatch.setattr(http_connection, "ANSWERED", 0.5)
    wanted = OPERATIONS[name]

    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("first")):
            pass  # a login page at the first contact means that the address is wrong
        prepared = await wanted.prepare(face)
        proxy_of(face).fail_first(fault)
        await wanted.act(face, prepared)
        assert face.site.do(wanted.is_done)
        proxy_of(face).work()

    face.tell(story, patience=20)


@pytest.mark.parametrize("name", OPERATIONS)
def test_nothing_that_was_done_is_reported_as_failed(face: Face, name: str) -> None:
    wanted = OPERATIONS[name]

    async def story(face: Face) -> None:
        prepared = await wanted.prepare(face)
        proxy_of(face).fail_writes("error page")
        with pytest.raises(RaftcoordError) as told:
            await wanted.act(face, prepared)
        proxy_of(face).work()
        # `extend` changes nothing, and an acquire may have failed before it asked for the lock.
        was_done = name != "extend" and face.site.do(wanted.is_done)
        assert isinstance(told.value, OutcomeUnknown if was_done else Unavailable | OutcomeUnknown)

    face.tell(story, patience=0.3)


@pytest.mark.parametrize("name", ["acquire", "acquire_both", "lead"])
def test_what_an_acquire_without_an_answer_got_is_given_back(face: Face, name: str) -> None:
    wanted = OPERATIONS[name]

    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("first")):  # it keeps the session alive
            asks = ("acquire", "campaign")
            proxy_of(face).plan = lambda _, path: "error page" if path.endswith(asks) else None
            with pytest.raises(OutcomeUnknown):
                await wanted.act(face, None)
            await face.until(lambda: not face.site.do(wanted.is_done))
            proxy_of(face).work()

    face.tell(story, patience=1.5)  # it also limits connecting, which must succeed


def test_a_wait_may_be_longer_than_a_proxys_timeout(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locking, "GRACE", 0.1)

    async def story(face: Face) -> None:
        grant = await face.do(face.client.lock("a").acquire())
        proxy_of(face).timeout = 0.2

        async def second() -> None:
            async with face.inside(face.client.lock("a", wait=30)):
                pass

        waiting = face.beside(second)
        proxy_of(face).requests.clear()
        await face.until(lambda: len(proxy_of(face).requests) > 8)
        assert await face.do(grant.release())
        await face.joined(waiting)

    face.tell(story, patience=0.5)


def test_a_grant_that_comes_after_the_refusal_is_given_back(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweeping, "LOOKS", (0.0, 0.3, 0.3, 0.3))

    async def story(face: Face) -> None:
        proxy = proxy_of(face)
        async with face.inside(face.client.lock("first")):  # it keeps the session alive
            other = await face.do(face.client.lock("b").acquire())
            proxy.fail_first("late")

            async def third() -> None:
                assert await face.do(face.client.lock("a", "b").try_lock()) is None

            await face.joined(face.beside(third))
            proxy.work()
            assert await face.do(other.release())
            proxy.late.set()
            await face.until(lambda: not proxy.late.is_set())  # it has reached the node
            await face.until(lambda: face.site.do(free("a", "b")))

    face.tell(story)


@pytest.mark.parametrize("sockets", ["declined", "broken", "open"])
def test_rings_and_watches_work_whatever_a_proxy_does_to_websockets(
    face: Face, sockets: str
) -> None:
    proxy_of(face).sockets = sockets

    async def story(face: Face) -> None:
        watch = await face.do(face.client.watch("rings/").ready())
        ring = face.client.ring("cache")
        async with face.inside(ring.join("m1")):
            assert (await following(face, watch)).path == "rings/cache"
            assert await face.do(ring.get("any")) == "m1"
        for _ in range(2):
            await following(face, watch)
            face.site.hang_up()  # the watch resumes at its position
            await face.do(ring.configure(replicas=_ + 2))
        await face.do(watch.close())

    face.tell(story)
    assert bool(proxy_of(face).requests) == (sockets != "open")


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
def test_how_a_nodes_answer_is_told(
    status: int, media: str, headers: dict[str, str], data: bytes, *, is_node: bool
) -> None:
    answer = node_answer(status, {"Content-Type": media, **headers}, data)
    assert (answer is not None) == is_node


@pytest.mark.parametrize("name", OPERATIONS)
def test_a_websocket_that_breaks_before_the_answer_changes_nothing(face: Face, name: str) -> None:
    proxy_of(face).sockets = "open"
    wanted = OPERATIONS[name]

    async def story(face: Face) -> None:
        prepared = await wanted.prepare(face)
        face.site.lose_answers()
        acting = face.beside(lambda: wanted.act(face, prepared))
        await face.until(lambda: not face.site.do(lambda house: house.node.faults))
        face.site.hang_up()
        await face.joined(acting)
        assert face.site.do(wanted.is_done)

    face.tell(story, patience=20)
