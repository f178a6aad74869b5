"""Reading the durable journals, and the durability and vote checks based on them."""

from __future__ import annotations

import copy
from random import Random
from typing import Any

import pytest

from chaos.simulation.judges.applied_log import AppliedLog, Entry
from chaos.simulation.judges.dedup import DedupModel
from chaos.simulation.judges.safety.durability import Durability
from chaos.simulation.judges.safety.durable_journal import DurableJournal
from chaos.simulation.judges.safety.elections import Votes
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.quorums import DurableJournals
from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.rules.membership import Configuration, Member
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.recovery import recover
from tests.chaos.judges.harness import World as JudgedWorld
from tests.chaos.judges.harness import expect_violation
from tests.consensus.harness.journal_world import (
    CLUSTER,
    FOLDER,
    NODE,
    DirectEnvironment,
    NothingKept,
    World,
)


@pytest.fixture
def world() -> World:
    """Return a new journal."""
    world = World()
    world.create()
    return world


def watched(disk: SimDisk) -> DurableJournal:
    """Return a reader that is notified of the disk's operations."""
    durable = DurableJournal(disk)
    disk.watch = lambda operation, path, size: durable.changed(operation)
    return durable


def test_entry_is_held_from_its_sync_on(world: World) -> None:
    durable = watched(world.disk)
    world.run([("vote",), ("add", 3)])
    durable.refresh()
    assert durable.holds(0, 0)
    assert not durable.holds(1, 1)
    world.sync()
    durable.refresh()
    assert durable.holds(3, 1)
    assert not durable.holds(3, 2)
    assert not durable.holds(4, 1)


def test_entry_that_was_cut_is_held_no_more(world: World) -> None:
    durable = watched(world.disk)
    world.run([("vote",), ("add", 3), ("sync",), ("cut", 1)])
    durable.refresh()
    assert durable.holds(3, 1)
    world.run([("vote",), ("add", 1), ("sync",)])
    durable.refresh()
    assert durable.holds(2, 1)
    assert durable.holds(3, 2)
    assert not durable.holds(3, 1)


def worst(disk: SimDisk) -> dict[int, int]:
    """Return index → term as recovery would find it after losing all unsynced writes."""
    left = copy.copy(disk)
    left.__dict__ = copy.deepcopy({k: v for k, v in disk.__dict__.items() if k != "watch"})
    left.watch = None
    left.crash(NothingKept(), power=True)
    found = recover(left, FOLDER, CLUSTER, NODE)
    return {index: term for _, index, term in found.contents.entries}


@pytest.mark.parametrize("seed", range(12))
def test_reader_agrees_with_recovery(world: World, seed: int) -> None:
    rng, durable = Random(seed), watched(world.disk)
    for _ in range(60):
        step = rng.choice(("add", "add", "add", "cut", "commit", "vote", "sync", "reopen"))
        if step == "add":
            world.add(rng.randrange(1, 6), rng.choice((20, 200)))
        elif step == "cut":
            world.cut(rng.randrange(1, 4))
        elif step == "reopen":
            world.disk.crash(Random(rng.random()), power=rng.random() < 0.5)
            journal = world.open()
            world.model.entries = list(journal[:])
            world.model.term = journal.getCurrentTerm()
            world.model.vote = journal.getVotedForNodeId()
            world.model.commit = journal.getRaftCommitIndex()
            durable = watched(world.disk)
        else:
            getattr(world, step)()
        if rng.random() < 0.5:
            durable.refresh()
    durable.refresh()
    assert durable.terms == worst(world.disk)
    assert not durable.damaged


def test_journal_whose_only_header_is_damaged_hides_all(world: World) -> None:
    world.run([("vote",), ("add", 3), ("sync",)])
    (file,) = (path for path in world.disk._names if path.endswith("1.log"))
    world.disk.flip(file, 0)
    durable = watched(world.disk)
    durable.refresh()
    assert durable.holds(3, 1)
    assert DurableJournal(SimDisk()).holds(3, 1) is False


@pytest.mark.parametrize("fresh", [True, False], ids=["fresh", "running"])
def test_corrupted_header_hides_its_segment(world: World, fresh: bool) -> None:
    durable = watched(world.disk)
    durable.refresh()
    while len([path for path in world.disk._names if path.endswith(".log")]) < 3:
        world.run([("add", 3), ("sync",)])
    assert durable.damaged is False
    world.disk.flip(f"{FOLDER}/journal-00000002.log", 0)
    if fresh:
        durable = watched(world.disk)
    durable.refresh()
    assert durable.damaged
    assert durable.holds(10_000, 1)


def test_entries_of_an_earlier_corrupted_segment_count_as_held(world: World) -> None:
    while len([path for path in world.disk._names if path.endswith(".log")]) < 4:
        world.run([("add", 3), ("sync",)])
    world.disk.flip(f"{FOLDER}/journal-00000001.log", 0)
    durable = watched(world.disk)
    durable.refresh()
    assert not durable.damaged
    assert 1 not in durable.terms
    assert durable.holds(1, 1)
    last = world.model.entries[-1][1]
    assert durable.holds(last, durable.terms[last])
    assert not durable.holds(last + 1, 1)


def test_segments_removed_between_refreshes_are_skipped(world: World) -> None:
    durable = watched(world.disk)
    durable.refresh()
    assert durable.incarnation is not None
    while len([path for path in world.disk._names if path.endswith(".log")]) < 5:
        world.run([("add", 3), ("sync",)])
    world.run([("commit",), ("mark",), ("sync",), ("forget",), ("add", 1), ("sync",)])
    world.run([("hold",), ("go",)])
    durable.refresh()
    _, last, term = world.model.entries[-1]
    assert not {1, 2} & durable._files.keys()
    assert durable.terms[last] == term


def test_corrupted_record_hides_records_up_to_the_next_marker(world: World) -> None:
    durable = watched(world.disk)
    world.run([("vote",), ("add", 2), ("sync",)])
    durable.refresh()
    world.run([("add", 3), ("sync",)])
    path = f"{FOLDER}/journal-00000001.log"
    data = world.disk.content(path)
    world.disk.flip(path, data.rindex(bytes([4]) * 20))
    durable.refresh()
    assert durable.damaged
    assert durable.holds(4, 1)
    assert durable.holds(99, 1)
    world.run([("add", 1), ("sync",)])
    durable.refresh()
    assert not durable.damaged
    assert durable.holds(6, 1)
    assert not durable.holds(99, 1)


class Three:
    """Three members with journals, and the judge."""

    def __init__(self) -> None:
        names = ("n1", "n2", "n3")
        self.world = JudgedWorld(*names)
        self.applied_log = AppliedLog(DedupModel())
        logs = self.logs = Logs(self.applied_log)
        members = {name: Member(f"{name}:1", f"{name}:2") for name in names}
        logs.configurations[0, 0] = Configuration(members)
        self.disks = DurableJournals(logs)
        self.disks.began(self.world)
        self.judge = Durability(logs, self.disks)
        self.journals: dict[str, Journal] = {}
        for name in names:
            self.new(name, 0)
            self.disks.started(0, name, 1)

    def new(self, name: str, incarnation: int) -> None:
        """Give the member an empty disk with a new journal."""
        disk = self.world.hosts[name].disk = SimDisk()  # type: ignore[assignment]
        disk.watch = lambda operation, path, size: self.disks.wrote(0, name, operation, path, size)
        self.journals[name] = Journal.create(
            DirectEnvironment(disk),
            FOLDER,
            cluster=CLUSTER,
            node=name,
            incarnation=incarnation,
            base=[(b"\1", 0, 0)],
            commit=0,
            segment_bytes=4096,
        )

    def append(self, index: int, *synced: str) -> None:
        """Append the entry on all members and sync it on those in `synced`."""
        for name, journal in self.journals.items():
            journal.add(b"\0command", index, 1)
            if name in synced:
                job = journal.next_job()
                assert job is not None
                job()
                journal.job_done(None)

    def applied(self, index: int, member: str = "n1") -> None:
        """Report the first application of an entry."""
        self.applied_log.terms.append(1)
        applied = Entry(
            0.0, member, index, index, 1, 0, 0, None, True, None, (), _NO_MACHINE, last=True
        )
        self.judge.read(applied)


_NO_MACHINE: Any = None


def test_entry_durable_on_a_majority_may_be_applied() -> None:
    three = Three()
    three.append(1, "n1", "n3")
    three.applied(1)
    three.append(2, "n2", "n3")
    three.applied(2)


def test_entry_durable_on_a_minority_may_not_be_applied() -> None:
    three = Three()
    three.append(1, "n2")
    with expect_violation("durability", r"entry 1 of term 1 is applied but durable on \['n2'\] of"):
        three.applied(1)


def test_journal_without_headers_counts_for_any_incarnation() -> None:
    three = Three()
    three.append(1, "n2", "n3")
    disk: Any = three.world.hosts["n2"].disk
    disk.flip(f"{FOLDER}/journal-00000001.log", 0)
    three.disks.started(2, "n2", 2)
    three.disks._all["n2"].pop()
    three.applied(1)


def test_acknowledgement_before_a_wipe_still_counts() -> None:
    three = Three()
    three.append(1, "n2", "n3")
    three.disks.stopped(1, "n2", 1, "kill")
    three.new("n2", 5)
    three.disks.started(2, "n2", 2)
    three.applied(1)


def test_new_folder_does_not_count_for_the_old_one() -> None:
    three = Three()
    three.disks.stopped(1, "n2", 1, "kill")
    three.new("n2", 5)
    three.disks.started(2, "n2", 2)
    three.append(1, "n2", "n3")
    with expect_violation("durability", r"durable on \['n3'\] of the voters"):
        three.applied(1)


def test_learner_does_not_count() -> None:
    three = Three()
    logs = three.logs
    members = dict(logs.configurations[0, 0].members)
    members["n3"] = Member("n3:1", "n3:2", voter=False)
    logs.configurations[0, 0] = Configuration(members)
    three.append(1, "n1", "n3")
    with expect_violation("durability", r"durable on \['n1'\] of the voters \['n1', 'n2'\]"):
        three.applied(1)


def test_unapplied_configuration_may_form_the_quorum() -> None:
    three = Three()
    members = {"n1": Member("n1:1", "n1:2")}
    three.logs.configurations[1, 1] = Configuration(members)
    three.append(1, "n1")
    three.applied(1)


def test_older_entries_are_applied_with_the_leaders_own_first_one() -> None:
    three = Three()
    three.logs.opened(0, "n1", 1, [(0, 0, b"\1")])
    three.append(1, "n1", "n2")
    three.logs.appended(1, "n1", 1, 1, b"\0command")
    three.logs.appended(1, "n1", 2, 2, b"\1")
    three.logs.role(1, "n1", "leader", 2)
    with expect_violation(
        "state machine safety", "applies entry 1 of term 1 before its own first entry, 2"
    ):
        three.applied(1)
    three = Three()
    three.logs.opened(0, "n1", 1, [(0, 0, b"\1")])
    three.append(1)
    three.append(2, "n1", "n2")
    three.logs.appended(1, "n1", 1, 1, b"\0command")
    three.logs.appended(1, "n1", 2, 1, b"\1")
    three.logs.role(1, "n1", "leader", 1)
    three.applied(1)


def vote(three: Three, name: str, term: int, whom: str, *, synced: bool = True) -> None:
    """Record a vote in a member's journal."""
    journal = three.journals[name]
    journal.setCurrentTerm(term, whom)
    job = journal.next_job() if synced else None
    if job is not None:
        job()
        journal.job_done(None)


def test_leader_needs_durable_votes_of_a_majority() -> None:
    three = Three()
    judge = Votes(three.logs, three.disks)
    vote(three, "n1", 1, "n1")
    vote(three, "n2", 1, "n1")
    judge.role(1, "n1", "leader", 1)
    vote(three, "n1", 2, "n3")
    vote(three, "n3", 2, "n3", synced=False)
    with expect_violation("election safety", r"n3 leads term 2 by the durable votes of \['n1'\]"):
        judge.role(2, "n3", "leader", 2)


def test_vote_that_is_reused_after_a_restart() -> None:
    three = Three()
    judge = Votes(three.logs, three.disks)
    vote(three, "n1", 1, "n2")
    judge.tick(1, three.world)
    three.disks.stopped(2, "n1", 1, "kill")
    three.new("n1", 0)  # same incarnation, but the vote is lost
    three.disks.started(3, "n1", 2)
    vote(three, "n1", 1, "n3")
    with expect_violation("election safety", "n1 voted for n3 and for n2 in term 1"):
        judge.tick(4, three.world)
