"""Address changes: how the log records them, and how members connect until then."""

import asyncio
import logging
import socket
from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord.consensus import messages as msg
from raftcoord.consensus.addresses import REPORT_AFTER, AddressMonitor
from raftcoord.consensus.raft.raft import MOVE_BACK_DELAY
from raftcoord.consensus.settings import MemberAddress
from tests.consensus.harness.lockstep import World
from tests.consensus.harness.peers_world import HOST, PeerAddress, on_each_loop
from tests.consensus.harness.peers_world import World as PeerWorld
from tests.consensus.harness.scenarios import led_by_a
from tests.platforms import require_linux

MOVED = msg.Moved(term=1, peer="new:1", http="new:2")


def peer_of(world: World, at: str, name: str) -> str:
    """Return the peer address of `name` in the log of member `at`."""
    return world[at].core.history.current.members[name].peer


def test_the_leader_records_an_announced_address() -> None:
    world = led_by_a()
    before = world["A"].core.history.current.members["C"]
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    for at in "ABC":
        after = world[at].core.history.current.members["C"]
        assert (after.peer, after.http) == ("new:1", "new:2")
        assert (after.incarnation, after.voter) == (before.incarnation, before.voter)
    end = world["A"].core.last()
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    assert world["A"].core.last() == end, "a recorded address is not written again"


def test_a_follower_records_nothing() -> None:
    world = led_by_a()
    end = world["B"].core.last()
    world.inject("C", "B", MOVED)
    world.pump(rounds=2)
    assert world["B"].core.last() == end


def test_a_move_waits_for_the_change_before_it() -> None:
    world = led_by_a()
    world.inject("B", "A", MOVED)
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    assert (peer_of(world, "A", "B"), peer_of(world, "A", "C")) == ("new:1", "C:1")
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    assert peer_of(world, "B", "C") == "new:1"


def test_an_uncommitted_move_is_lost_with_its_leader() -> None:
    world = led_by_a()
    for other in "BC":
        world.cut("A", other)
    world.inject("C", "A", MOVED)
    assert peer_of(world, "A", "C") == "new:1"
    world.kill("A")
    world.elect("B")
    world.pump(rounds=2)
    assert peer_of(world, "C", "C") == "C:1"
    world.inject("C", "B", MOVED)
    world.pump(rounds=2)
    world.start("A")
    world.pump(rounds=4)
    assert {peer_of(world, at, "C") for at in "ABC"} == {"new:1"}


def test_two_processes_with_one_member_s_data_are_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The old machine is started again after a move, and announces its address in turn."""
    world = led_by_a()
    old = msg.Moved(term=1, peer="C:1", http="C:2")
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    for announced in (old, MOVED, old, MOVED):
        world.inject("C", "A", announced)
        world.pump(rounds=2)
    assert peer_of(world, "A", "C") == "new:1"
    (line,) = [text for text in caplog.messages if "two processes" in text]
    assert line.startswith("C is at new:1 and at C:1: ")
    world.pump(rounds=int(MOVE_BACK_DELAY / 0.06) + 1)
    world.inject("C", "A", old)
    world.pump(rounds=2)
    assert peer_of(world, "A", "C") == "C:1", "it may come back later"


def test_a_removed_member_does_not_come_back_by_moving() -> None:
    world = led_by_a()
    world["A"].change_configuration(world["A"].core.history.current.without("C"), lambda _: None)
    world.pump(rounds=2)
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    assert world["A"].core.history.current.members.keys() == {"A", "B"}


def test_another_data_folder_does_not_move_a_member() -> None:
    """The node has the secret and the member's name, but another incarnation."""
    world = led_by_a()
    world.join("C", 7)
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    assert peer_of(world, "A", "C") == "C:1"


# Announcements and warnings.


def node(world: World, name: str, **changed: str) -> AddressMonitor:
    """Return the address monitor of a member configured with the `changed` peer addresses."""
    members = world[name].core.history.current.members
    peers = {one: member.peer for one, member in members.items()} | changed
    return AddressMonitor(
        name, {one: MemberAddress(peer, f"{one}:2") for one, peer in peers.items()}
    )


def test_a_moved_node_announces_itself_until_the_log_has_its_address() -> None:
    world = led_by_a()
    moved = node(world, "C", C="new:1")
    moved.check(world["C"])
    moved.check(world["C"])
    assert [type(m) for m in world.in_flight("C", "A")] == [msg.Moved], "once a second"
    world.drop("C", "A")
    world.pump(rounds=20)
    moved.check(world["C"])
    world.pump(rounds=2)
    assert peer_of(world, "A", "C") == "new:1"
    assert moved.differing(world["C"]) == {}
    world.pump(rounds=20)
    moved.check(world["C"])
    assert not [m for m in world.in_flight("C", "A") if isinstance(m, msg.Moved)]


def test_a_leader_that_moved_records_itself() -> None:
    world = led_by_a()
    node(world, "A", A="new:1").check(world["A"])
    world.pump(rounds=2)
    assert peer_of(world, "B", "A") == "new:1"


def test_a_loopback_address_is_not_announced_to_other_machines() -> None:
    world = led_by_a()
    local = node(world, "C", C="127.0.0.1:1")
    local.check(world["C"])
    assert not [m for m in world.in_flight("C", "A") if isinstance(m, msg.Moved)]
    assert local.differing(world["C"])
    alone = node(world, "C", A="localhost:3", B="[::1]:2", C="127.0.0.1:1")
    alone.check(world["C"])
    assert [m for m in world.in_flight("C", "A") if isinstance(m, msg.Moved)]


def test_a_stale_configuration_is_logged_after_a_delay(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "raftcoord.node")
    world = led_by_a()
    stale = node(world, "B", C="old:1")
    stale.check(world["B"])
    assert stale.differing(world["B"]) == {"C": MemberAddress("old:1", "C:2")}
    assert caplog.text == ""
    world.pump(rounds=int(REPORT_AFTER / 0.06) + 2)
    stale.check(world["B"])
    stale.check(world["B"])
    said = "the configuration of B gives C the peer address old:1; the cluster has recorded C:1"
    assert caplog.messages == [said]


def test_a_move_after_startup_is_not_reported_as_a_mismatch() -> None:
    world = led_by_a()
    running = node(world, "B")
    running.check(world["B"])
    world.inject("C", "A", MOVED)
    world.pump(rounds=2)
    assert peer_of(world, "B", "C") == "new:1"
    assert running.differing(world["B"]) == {}


# How members find each other.


def test_a_moved_node_dials_unknown_members_until_it_has_a_leader() -> None:
    """D joins while C is away. E is only in C's configuration file."""
    world = led_by_a()
    dialed = world["C"].core.net.dialed
    moved = node(world, "C", C="new:1", D="D:1", E="E:1")
    world.isolate("C")
    before = world["A"].core.history.current
    learner = replace(before.members["B"], peer="D:1", http="D:2", voter=False)
    after = replace(before, members={**before.members, "D": learner})
    world["A"].change_configuration(after, lambda _: None)
    world.pump(rounds=60)
    node(world, "C", D="D:1").check(world["C"])
    assert dialed == {"A", "B"}, "the leader can reach a node that has not moved"
    moved.check(world["C"])
    assert dialed == {"A", "B", "D", "E"}
    world.heal("C")
    world.pump()
    moved.check(world["C"])
    assert dialed == {"A", "B", "D"}


@on_each_loop
async def test_a_member_is_dialed_at_its_configured_address_too(world: PeerWorld):
    n2 = await world.peer("n2")
    other = await world.peer("n3")
    for recorded in (PeerAddress(HOST, 1), other.address):
        n1 = await world.peer("n1", configured={"n2": n2.address})
        n1.net.add_peer("n2", recorded)
        await world.until(lambda n1=n1: "n2" in n1.net.connected)
        n1.net.close()
        await world.until(lambda: "n1" not in n2.net.connected)


@on_each_loop
async def test_a_member_that_was_replaced_does_not_cut_off_the_new_one(
    world: PeerWorld, caplog: pytest.LogCaptureFixture
):
    """The old machine returns with its old data and dials every member."""
    n1, new = await world.peer("n1"), await world.peer("n2", incarnation=7)
    n1.net.add_peer("n2", new.address, 7)
    await world.until(lambda: "n2" in n1.net.connected)
    old = await world.peer("n2", incarnation=0)
    old.add_peers(n1)
    await world.until(lambda: n1.refused().get("duplicate", 0) > 2)
    assert ("lost", "n2") not in n1.events
    assert "an incoming peer was refused: it is n2 with another data folder" in caplog.text
    new.net.close()
    await world.until(lambda: n1.events[-2:] == [("lost", "n2"), ("linked", "n2")])
    again = await world.peer("n2", incarnation=7, boot=2)
    again.add_peers(n1)
    await world.until(lambda: "n1" in again.net.connected)
    assert n1.net.connection("n2").incarnation == 7


class Resolver:
    """Fake name server for n2.test."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *found: str) -> None:
        self.found: tuple[str, ...] = found
        monkeypatch.setattr(socket, "getaddrinfo", self.resolve)
        self.asked = 0

    def resolve(self, host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        if host != "n2.test":
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (host, port))]
        self.asked += 1
        if not self.found:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in self.found]


def test_a_name_is_resolved_for_every_call(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        world = PeerWorld()
        require_linux("the address 127.0.0.2")
        resolver = Resolver(monkeypatch, "127.0.0.2")  # has no listener
        n1, n2 = await world.peer("n1"), await world.peer("n2")
        try:
            port = n2.net.port
            n1.net.add_peer("n2", PeerAddress("n2.test", port))
            await world.until(lambda: n1.net.counters["calls"] > 2)
            assert "n2" not in n1.net.connected
            assert n1.net.unreached() == [f"n2 (n2.test:{port}: Connection refused)"]
            resolver.found = ("127.0.0.2", HOST)
            await world.until(lambda: "n2" in n1.net.connected)
            # The name service fails, and the member is started again.
            resolver.found, asked = (), resolver.asked
            n2.net.close()
            await world.until(lambda: "n2" not in n1.net.connected)
            n1.net.add_peer("n3", PeerAddress("n2.test", 1))  # this one was never resolved
            await world.until(lambda: n1.net.unreached()[-1].startswith("n3 (n2.test:1: "))
            assert "name resolution" in n1.net.unreached()[-1]
            await world.peer("n2", port=port, boot=2)
            await world.until(lambda: "n2" in n1.net.connected)
            assert resolver.asked > asked
        finally:
            world.close()

    asyncio.run(scenario())
