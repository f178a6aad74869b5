"""Keepalives are merged without missing a deadline, and an idle cluster writes nothing."""

import pytest

from raftcoord.consensus.raft import keepalive_batcher
from raftcoord.consensus.raft.pending import Outcome, Proposal
from tests.consensus.harness.lockstep import JOURNAL, World, kinds
from tests.consensus.harness.scenarios import led_by_a

MAX_DELAY = keepalive_batcher.MAX_DELAY


def merging() -> World:
    return led_by_a(merge=b"+".join)


def gather(world: World, name: str, payload: str) -> list[Outcome]:
    results: list[Outcome] = []
    world[name].proposals.propose(payload.encode(), results.append, priority=True, gather=True)
    world.tick(name)
    return results


def replies(*results: list[Outcome]) -> list[list[tuple[int, bytes]]]:
    return [[(outcome.index, outcome.reply) for outcome in outcomes] for outcomes in results]


def test_keepalives_within_the_delay_share_one_entry() -> None:
    world = merging()
    before = world["A"].core.last().index
    results = [gather(world, name, name.lower()) for name in "BAC"]
    world.exchange()
    assert world["A"].core.last().index == before
    assert world["A"].wake_at() <= world.now + MAX_DELAY
    world.now += MAX_DELAY
    world.exchange()
    assert world["A"].core.last().index == before + 1
    world.pump(rounds=2)
    assert replies(*results) == [[(before + 1, b"a+b+c")]] * 3


def test_other_proposals_are_not_delayed() -> None:
    world = merging()
    results = gather(world, "A", "kept")
    world.propose("A", "other")
    assert (world.holds("A", "other"), world.holds("A", "kept")) == (True, False)
    world.pump(rounds=2)
    assert kinds(results) == ["applied"]


def test_a_due_timer_flushes_the_batch() -> None:
    """Otherwise the session would expire while its keepalive waits."""
    world = merging()
    machine, raft = world.members["A"].machine, world["A"]
    due = raft.proposals.cluster_time() + 10
    machine.next_deadline = lambda: due if machine.clock < due else None
    results: list[Outcome] = []
    raft.proposals.propose(b"kept", results.append, priority=True, gather=True)
    world.tick("A")
    assert not world.holds("A", "kept")
    raft.proposals.propose(b"other", results.append)
    world.tick("A", dt=0.011)
    assert [raft.core.log[at][0][9:] for at in (-2, -1)] == [b"kept", b"other"]


def test_a_deposed_leader_rejects_its_batch() -> None:
    world = merging()
    mine, theirs = gather(world, "A", "mine"), gather(world, "C", "theirs")
    world.deliver("C", "A")
    world.isolate("A")
    world.elect("B", "BC")
    world.heal("A")
    world.pump(rounds=4)
    assert kinds(mine) == ["refused"]
    assert kinds(theirs) == ["unknown"]  # C cannot know that it was not appended
    assert not world.holds("B", "mine")
    assert not world.holds("B", "theirs")


def test_batch_count_and_entry_size_are_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keepalive_batcher, "MAX_MERGED_BYTES", 10)
    monkeypatch.setattr(keepalive_batcher, "LIMIT", 4)
    waiting = keepalive_batcher.KeepaliveBatcher(b"+".join)
    taken = [
        waiting.put(Proposal(text, True), 1.0) for text in (b"1234567", b"89", b"1", b"23", b"4")
    ]
    assert taken == [True, True, True, True, False]
    assert (waiting.is_due(1.0), waiting.is_due(1.0 + MAX_DELAY)) == (False, True)
    assert [bundle.payload for bundle in waiting.drain_merged()] == [b"1234567+89+1", b"23"]
    assert (len(waiting), waiting.due_at) == (0, None)


def test_unmergeable_proposals_become_separate_entries() -> None:
    world = led_by_a(merge=lambda payloads: None)
    results = [gather(world, "A", text) for text in ("a", "b")]
    world.pump(rounds=3)
    assert [outcome.reply for outcomes in results for outcome in outcomes] == [b"a", b"b"]


def test_an_idle_cluster_writes_only_for_due_timers() -> None:
    world = led_by_a(advance=lambda term: b"advance")
    world.pump(rounds=10)

    def written() -> list[bytes]:
        return [
            disk.content(f"{JOURNAL}/{file}")
            for _, disk in sorted(world.disks.items())
            for file in disk.list(JOURNAL)
        ]

    logs, disks = [world[name].core.last().index for name in "ABC"], written()
    world.pump(rounds=1_000)  # a minute
    assert [world[name].core.last().index for name in "ABC"] == logs
    assert written() == disks

    due = world["A"].proposals.cluster_time() + 30_000
    for member in world.members.values():
        machine = member.machine
        machine.next_deadline = lambda it=machine: due if it.clock < due else None
    world.pump(rounds=1_000)
    assert [world[name].core.last().index for name in "ABC"] == [index + 1 for index in logs]
