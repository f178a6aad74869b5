"""The log's limit: catching up, the reserve on disk, and deletions on full disks."""

from collections.abc import Iterator
from typing import Any

import pytest

from raftcoord.consensus.raft import retention, snapshot_transfer
from raftcoord.consensus.status import node_status
from raftcoord.consensus.timing import Timing
from raftcoord.errors import NotReady, Overloaded
from tests.consensus.harness.fakes import Applied
from tests.consensus.harness.lockstep import Log, World, acknowledged, kinds
from tests.consensus.harness.scenarios import (
    fill,
    led_by_a,
    propose_and_settle,
    retry_allocations,
    write_until_full,
)

SEGMENT = 1 << 15
VALUE = "x" * 1000


class Recent(Log):
    """State of the last `KEPT` payloads, like a key with its history. "delete" empties it."""

    KEPT = 60

    def apply(self, index: int, term: int, time: int, payload: bytes) -> Applied:
        applied = super().apply(index, term, time, payload)
        self.seen = [] if payload == b"delete" else self.seen[-self.KEPT :]
        return applied

    def pack(self) -> Iterator[bytes]:
        self.seen = self.seen or [b"empty"]
        return super().pack()


class Growing(Recent):
    KEPT = 1_000_000


def cluster(machine: type[Log] = Recent, **core: Any) -> World:
    settings = {"snapshot_bytes": SEGMENT // 2, "may_free_space": b"delete".__eq__} | core
    return led_by_a(segment=SEGMENT, machine=machine, **settings)


def write(world: World, payload: str = VALUE, among: str | None = None) -> list[str]:
    """Propose at the leader, run the periodic checks, and return the kinds of the outcomes."""
    outcomes = world.propose(world.leaders, payload)
    world.pump(among, rounds=2)
    retry_allocations(world)
    return kinds(outcomes)


def log_bytes(world: World, name: str) -> int:
    return sum(len(command) for command, _, _ in world[name].core.entries)


def behind(world: World, name: str) -> str | None:
    return node_status(world["A"], "", Timing(), {}).peers[name].behind


@pytest.fixture
def returning(monkeypatch: pytest.MonkeyPatch) -> World:
    """Return a cluster whose member C has just connected, and needs a snapshot of 30 chunks."""
    monkeypatch.setattr(snapshot_transfer, "CHUNK", 2_000)
    world = cluster(trailing_entries=2, batch=2_100)
    world.kill("C")
    for _ in range(100):
        write(world)
    world.start("C")
    return world


def write_over_slow_link(world: World, writes: int) -> None:
    """Let C receive one chunk, or two entries, in the time of one write. Heartbeats are free."""
    for _ in range(writes):
        write(world, among="AB")
        while (sent := world.in_flight("A", "C")) and world.deliver("A", "C", 1):
            if getattr(sent[0], "data", None) or getattr(sent[0], "entries", None):
                break
        world.tick("C")
        world.deliver("C", "A")


def test_a_follower_on_a_slow_link_needs_one_snapshot(returning: World) -> None:
    world = returning
    write_over_slow_link(world, 10)
    assert behind(world, "C") == "slow"
    write_over_slow_link(world, 400)
    assert world["C"].core.counters["installs"] == 1
    assert world["A"].core.commit - world["C"].core.applied < 25
    world.pump(rounds=3)
    retry_allocations(world)
    assert behind(world, "C") is None
    assert world["A"].core.entries[0][1] == world["A"].core.last_snapshot[0] - 2


@pytest.mark.parametrize("lacking", ["memory", "disk"])
def test_the_leader_gives_up_at_its_limit_and_names_it(returning: World, lacking: str) -> None:
    world = returning
    if lacking == "memory":
        world.members["A"].machine.budget = 2 * SEGMENT
    else:
        world["A"].snapshotter.retention.disk_use = lambda: retention.DiskUse(1, 1, 1)
    for _ in range(60):
        write_over_slow_link(world, 1)
        assert log_bytes(world, "A") <= SEGMENT * 5 // 4
    assert behind(world, "C") == lacking
    world.pump(rounds=30)
    retry_allocations(world)
    assert world.seen("C") == world.seen("A")
    assert world["A"].core.followers["C"].outrun is None


def test_entries_are_not_kept_for_a_follower_that_fell_silent(returning: World) -> None:
    world = returning
    write_over_slow_link(world, 25)
    world.isolate("C")
    for _ in range(int(retention.SILENCE / 0.12) + 1):
        write(world, among="AB")
    assert world["A"].core.entries[0][1] == world["A"].core.last_snapshot[0] - 2


def test_the_log_in_memory_follows_the_budget() -> None:
    world = cluster(Growing)
    for member in world.members.values():
        member.machine.budget = 8 * SEGMENT
    for _ in range(250):
        write(world)
        assert max(log_bytes(world, name) for name in "ABC") <= 2 * SEGMENT


@pytest.mark.parametrize("files", [3, 4, 6])
def test_a_rewritten_value_never_fills_a_small_disk(files: int) -> None:
    world = cluster()
    for disk in world.disks.values():
        disk.capacity = 2 * 68_000 + files * SEGMENT
    outcomes = [kind for _ in range(600) for kind in write(world)]
    assert outcomes.count("applied") > (590 if files > 3 else 500)
    assert "applied" in outcomes[-5:]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_deletion_frees_disks_that_the_state_has_filled(restarts: bool) -> None:
    world = cluster(Growing)
    for disk in world.disks.values():
        disk.capacity = 10 * SEGMENT
    outcomes = [kind for _ in range(250) for kind in write(world)]
    assert set(outcomes[-20:]) == {"refused"}
    if restarts:
        for name in "ABC":
            world.restart(name)
        world.elect("A")
        assert [write(world) for _ in range(5)] == [["refused"]] * 5
    assert write(world, "delete") == ["applied"]
    world.pump(rounds=3)
    retry_allocations(world)
    assert [write(world) for _ in range(50)][5:] == [["applied"]] * 45


def test_a_deletion_carries_the_entries_that_full_followers_had_rejected() -> None:
    world = cluster(Log, snapshot_bytes=1 << 30)
    for name in "BC":
        fill(world, name)
    for name in "BC":
        write_until_full(world, name)
    for follower in world["A"].core.followers.values():
        follower.full = False  # as before their first rejection
    stuck = propose_and_settle(world, "A", VALUE)
    assert stuck == []
    deletion = world.propose("A", "delete")
    world.pump(rounds=4)
    assert acknowledged(stuck + deletion) == [VALUE, "delete"]


def with_slow_snapshots(names: str) -> World:
    """Return a cluster after 100 writes, during which no snapshot of these members has ended."""
    world = cluster()
    for member in world.members.values():
        member.machine.budget = 4 * SEGMENT
    for name in names:
        world.members[name].environment.hold("fork")
    for _ in range(100):
        write(world)
    assert max(log_bytes(world, name) for name in "ABC") <= 2 * SEGMENT
    return world


@pytest.mark.parametrize("names", ["A", "BC"])
def test_new_work_waits_for_a_slow_snapshot_but_renewals_do_not(names: str) -> None:
    world = with_slow_snapshots(names)
    [outcome] = propose_and_settle(world, "A", VALUE)
    assert isinstance(outcome.error, Overloaded)
    world["A"].proposals.propose(b"renew", (renewals := []).append, priority=True)
    world.pump(rounds=2)
    assert acknowledged(renewals) == ["renew"]
    for name in names:
        world.members[name].environment.release()
    world.pump(rounds=2)
    assert write(world) == ["applied"]


def test_one_follower_with_a_slow_snapshot_pauses_alone() -> None:
    world = with_slow_snapshots("C")
    assert write(world) == ["applied"]
    world.members["C"].environment.release()
    world.pump(rounds=20)
    assert world.seen("C") == world.seen("A")


def test_a_full_follower_sends_its_clients_elsewhere_while_the_others_write() -> None:
    world = cluster(Log, snapshot_bytes=1 << 30)
    fill(world, "C")
    write_until_full(world, "C")
    assert write(world) == ["applied"]
    assert not world["C"].proposals.is_ready()
    [outcome] = world.propose("C", "value")
    assert isinstance(outcome.error, NotReady)
    world.disks["C"].capacity = None
    retry_allocations(world)
    world.pump(rounds=4)
    assert acknowledged(propose_and_settle(world, "C", "value")) == ["value"]
