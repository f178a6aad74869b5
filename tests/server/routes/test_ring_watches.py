"""Watches of a ring and of one member: the whole state first, then only its changes."""

import asyncio
import random
from collections.abc import Iterable
from typing import Any

import pytest

from raftcoord.server.gateway import read_batcher
from raftcoord.server.gateway.watches import feed as watches
from raftcoord.server.gateway.watches import publishers
from raftcoord.server.routes import ring_watches
from tests.server.harness import TIMEOUT, Harness, in_loop, served, until
from tests.server.routes.ring_watches_helpers import RING, watching
from tests.server.routes.watch_helpers import Watcher

Bounds = tuple[int, int, int | None]


async def update(watcher: Watcher) -> Any:
    while (message := await watcher.next()).data is None:
        pass
    return message.data


async def join(server: Harness, member: str, **fields: Any) -> int:
    """Join with a new session, and return its id."""
    session: int = (await server.post("/v1/sessions", {"ttl": 600})).json()["id"]
    reply = await server.put(f"{RING}/members/{member}", {"session": session, **fields})
    assert reply.status == 200
    return session


def bounds(ranges: Iterable[dict[str, Any]]) -> set[Bounds]:
    return {(int(one["first"], 16), int(one["last"], 16), one.get("token")) for one in ranges}


def edges(ranges: Iterable[Bounds]) -> set[tuple[int, int | None]]:
    """Return where each token begins or ends, which does not depend on how ranges are split."""
    found: set[tuple[int, int | None]] = set()
    for first, last, token in ranges:
        found ^= {(first, token), (last + 1, token)}
    return found


class View:
    """A member's state, as built from the messages of its watch."""

    def __init__(self, watcher: Watcher) -> None:
        self.watcher = watcher
        self.edges: set[tuple[int, int | None]] = set()
        self.last: dict[str, Any] = {}

    async def reach(self, session: int | None, ranges: set[Bounds], owed: int) -> None:
        """Apply messages until the state is this one."""
        while not (
            self.last
            and (self.last["session"], self.edges) == (session, edges(ranges))
            and (not owed or (self.last["awaited"] and self.last["version"] >= owed))
        ):
            self.last = await update(self.watcher)
            kept = set() if self.last["whole"] else self.edges ^ edges(bounds(self.last["lost"]))
            self.edges = kept ^ edges(bounds(self.last["gained"]))


async def expected(server: Harness, name: str) -> tuple[int | None, set[Bounds], int]:
    rings = server.machine.rings
    member = rings.members.get(("r", name))
    if member is None:
        return None, set(), 0
    ranges = (await server.get(f"{RING}/ranges?member={name}")).json()["ranges"]
    known = rings.handoff.incarnations.get(("r", member.born or 0))
    owed = known.lost if known is not None and known.waited_for else 0
    return member.session, bounds(one for one in ranges if one.get("settled", True)), owed


async def change_at_random(server: Harness, rng: random.Random, name: str, weight: float) -> None:
    member, target = server.machine.rings.members.get(("r", name)), f"{RING}/members/{name}"
    action = rng.choice(["join", "leave", "expire", "update", "update"])
    if member is None or action == "join":
        await join(server, name)
    elif action == "leave":
        await server.delete(target)
    elif action == "expire":
        await server.delete(f"/v1/sessions/{member.session}")
    else:
        state = rng.choice(["active", "active", "draining"])
        await server.put(target, {"session": member.session, "state": state, "weight": weight})


async def release_at_random(server: Harness, rng: random.Random) -> None:
    """Let most of the incarnations that owe an acknowledgement send it, or lose their session."""
    for known in list(server.machine.rings.handoff.incarnations.rows.values()):
        if known.waited_for and (chance := rng.random()) < 0.7:
            body = {"session": known.session, "version": known.lost - (chance < 0.1)}
            await server.post(f"{RING}/members/{known.member}/ack", body)
        elif known.waited_for and chance > 0.9:
            await server.delete(f"/v1/sessions/{known.session}")


@pytest.mark.parametrize("algorithm", ["md5", "ketama"])
@pytest.mark.parametrize("handoff", [True, False], ids=["handoff", "advisory"])
@in_loop
async def test_updates_add_up_to_the_ranges_of_each_member(algorithm: str, handoff: bool) -> None:
    async def check() -> None:
        late = rng.choice(names)
        newcomer = View(await watching(server, late))
        for name, view in (*views.items(), (late, newcomer)):
            await view.reach(*await expected(server, name))
        newcomer.watcher.connection.close()

    rng, names = random.Random(1), "abcd"
    async with served() as server:
        views = {name: View(await watching(server, name)) for name in names}
        await server.put(RING, {"handoff": handoff, "hash": algorithm, "virtual_nodes": 24})
        for _ in range(12):
            changes = []
            for name in rng.sample(names, rng.randint(1, 3)):
                weight = 1 if handoff and algorithm == "ketama" else rng.choice([0.5, 1, 2])
                changes.append(change_at_random(server, rng, name, weight))
            await asyncio.gather(*changes)
            await check()
            await release_at_random(server, rng)
            await check()


@in_loop
async def test_a_ring_watch_sends_only_the_members_that_changed() -> None:
    async with served() as server:
        watcher = await watching(server)
        assert (await update(watcher))["version"] == 0, "the ring does not exist yet"
        for name in "abc":
            await server.put(f"{RING}/members/{name}", {})
            assert [each["id"] for each in (await update(watcher))["members"]] == [name]
        await server.delete(f"{RING}/members/b")
        found = await update(watcher)
        assert (found["whole"], found["members"], found["left"]) == (False, [], ["b"])

        ring, whole = (await server.get(RING)).json(), await update(await watching(server))
        assert {**whole, "name": "r"} == {**ring, "whole": True, "left": []}

        await server.delete(RING)
        found = await update(watcher)
        assert (found["version"], found["left"]) == (0, ["a", "c"])


@in_loop
async def test_a_member_is_not_told_of_changes_that_leave_its_ranges_alone() -> None:
    async with served() as server:
        await server.put(RING, {"handoff": True})
        session = await join(server, "a")
        watcher = await watching(server, "a")
        await update(watcher)
        other = await watching(server, "b")
        await update(other)
        await join(server, "b", state="draining")
        await update(other)  # the round for this change is over
        changed = await server.put(f"{RING}/members/a", {"session": session, "address": "x"})
        found = await update(watcher)
        assert found["version"] == changed.json()["version"]
        assert (found["lost"], found["gained"], found["awaited"]) == ([], [], False)


@in_loop
async def test_a_member_is_asked_to_acknowledge_ranges_that_it_was_never_told() -> None:
    async with served() as server:
        await server.put(RING, {"handoff": True})
        first, second = await join(server, "a"), await join(server, "b")
        await server.post(f"{RING}/members/a/ack", {"session": first, "version": 3})
        watcher = await watching(server, "b")
        await update(watcher)
        third = (await server.post("/v1/sessions", {"ttl": 600})).json()["id"]
        # Between two rounds, b gets the ranges of a and loses them again.
        server.node.hold()
        writes = []
        for method, target, body in (
            ("DELETE", f"/v1/sessions/{first}", None),
            ("PUT", f"{RING}/members/a", {"session": third}),
        ):
            writes.append(asyncio.create_task(server.request(method, target, body)))
            await until(lambda: len(server.node.held or ()) == len(writes))
        server.node.resume()
        await asyncio.gather(*writes)
        found = await update(watcher)
        assert (found["session"], found["awaited"]) == (second, True)
        assert found["lost"] == found["gained"] == []


@in_loop
async def test_a_subscriber_that_falls_behind_gets_the_whole_state() -> None:
    async with served() as server:
        prompt = await watching(server)
        await update(prompt)
        topic = ring_watches._Members(server.context, "r")
        slow = server.gateway.watches.publishers.subscribe("rings/r", topic, "", "")
        await slow.next(TIMEOUT)
        for name in "ab":
            await server.put(f"{RING}/members/{name}", {})
            await update(prompt)
        sent = bytes((await slow.next(TIMEOUT)).value.json)
        assert sent.startswith(b'{"whole":true,"version":2,')


@in_loop
async def test_ring_watches_have_their_own_limit_and_free_it() -> None:
    async with served(max_watches=1) as server:
        opened = [await watching(server) for _ in range(watches.RING_WATCH_FACTOR)]
        assert (await server.get(f"{RING}/members/a/watch")).json()["type"] == "overloaded"
        for watcher in opened:
            watcher.connection.close()
        await until(lambda: not len(server.gateway.watches))
        assert (await update(await watching(server)))["whole"]


@pytest.mark.parametrize("reason", ["no-leader", "not-ready"])
@in_loop
async def test_a_watch_ends_if_its_node_is_cut_off_or_stops(
    reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publishers, "IDLE_CHECK", 0.01)
    async with served() as server:
        watcher = await watching(server, "a")
        await update(watcher)
        if reason == "no-leader":
            monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.01)
            server.set_leading(leads=False)
        else:
            server.gateway.close()
        ended = await watcher.next()
        assert (ended.kind, ended.data["type"]) == ("end", reason)


@in_loop
async def test_a_ring_can_be_read_with_only_one_member() -> None:
    async with served() as server:
        for name in "ab":
            await server.put(f"{RING}/members/{name}", {})
        for name, members in (("b", ["b"]), ("c", []), ("a&version=2", ["a"])):
            ring = (await server.get(f"{RING}?member={name}")).json()
            assert (ring["version"], [each["id"] for each in ring["members"]]) == (2, members)
