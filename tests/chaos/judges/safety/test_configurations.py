"""The judge of membership changes, on hand-made event sequences."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.simulation.judges.applied_log import AppliedLog
from chaos.simulation.judges.dedup import DedupModel
from chaos.simulation.judges.safety.configurations import CLUSTER, Configurations
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.observer import Observers
from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.raft.core import CONFIGURATION, NO_OP
from raftcoord.consensus.raft.proposals import stamp
from raftcoord.consensus.rules.membership import Configuration, Member, encode_configuration
from raftcoord.consensus.storage.contents import PLACEHOLDER
from raftcoord.consensus.storage.snapshot_file import SnapshotMeta, write_all
from raftcoord.machine.machine import Applied
from tests.chaos.judges.harness import World, expect_violation


def voter(incarnation: int = 0) -> Member:
    return Member("h:1", "h:2", incarnation=incarnation)


THREE = Configuration({"n1": voter(), "n2": voter(), "n3": voter()})
FOUR = THREE.with_member("n4", voter(7))
LEARNER = THREE.with_member("n4", Member("h:1", "h:2", incarnation=7, voter=False))
TWO = THREE.without("n3")


class Applying:
    """Stub of a state machine at a given index."""

    def __init__(self, applied: int) -> None:
        self.applied = self.revision = applied
        self.clock = 0

    def digest(self) -> int:
        return 7

    def next_deadline(self) -> int | None:
        return None


class Node:
    """Stub of a node with a commit index."""

    def __init__(self) -> None:
        self.core = self
        self.commit = 1


class Harness:
    """Members n1 and n2, each with an applied three-voter configuration as its first entry."""

    def __init__(self) -> None:
        self.applied_log = AppliedLog(DedupModel())
        self.logs = Logs(self.applied_log)
        self.judges = Observers((self.logs, self.applied_log, Configurations(self.logs)))
        self.world = World("n1", "n2")
        for host in self.world.hosts.values():
            host.node = Node()
            host.disk = SimDisk()  # type: ignore[assignment]
        self.judges.began(self.world)
        self.ends = {"n1": 1, "n2": 1}
        for name in self.ends:
            self.open(name)
        self.applied = 0
        self.apply(1, 0)

    def open(self, name: str) -> None:
        first = (1, 0, configuration(THREE))
        self.judges.opened(0, name, 1, [(0, 0, b"\1"), first])

    def apply(self, index: int, term: int) -> None:
        machine: Any = Applying(index)
        applied = Applied(None, (), None, index)
        self.judges.applied(0, "n1", index, term, 0, b"", applied, machine)

    def lead(self, name: str, term: int) -> None:
        """Make the member leader and append its no-op."""
        self.judges.role(1, name, "leader", term)
        self.append(name, term, NO_OP)

    def append(self, name: str, term: int, command: bytes) -> None:
        self.ends[name] += 1
        self.judges.appended(1, name, self.ends[name], term, command)

    def change(self, name: str, term: int, members: Configuration) -> None:
        self.append(name, term, configuration(members))

    def commit(self, name: str, index: int) -> None:
        self.world.hosts[name].node.commit = index

    def publish(self, index: int, members: Configuration, spoil: int | None = None) -> None:
        """Write a snapshot at this index to n1's disk."""
        disk: Any = self.world.hosts["n1"].disk
        path = f"snapshot-{index}.snap"
        file = disk.open(path, create=True)
        meta = SnapshotMeta(CLUSTER, index, 1, encode_configuration(members), 0)
        write_all(file, meta, [b"state"])
        if spoil is not None:
            disk.flip(path, spoil)
        self.judges.wrote(1, "n1", "write", path, 1)
        self.judges.wrote(1, "n1", "rename", path, 0)


def configuration(members: Configuration) -> bytes:
    return stamp(CONFIGURATION, 0, encode_configuration(members))


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_changes_one_after_the_other_are_valid(harness: Harness) -> None:
    harness.lead("n1", 1)
    harness.commit("n1", 2)
    for at, members in enumerate((LEARNER, FOUR, FOUR, FOUR.without("n3"), TWO), 3):
        harness.change("n1", 1, members)
        harness.commit("n1", at)


def test_change_before_the_leader_committed_anything_of_its_own(harness: Harness) -> None:
    harness.lead("n1", 1)
    with expect_violation(
        "state machine safety", "with 1 committed: its own first entry, 2, is not"
    ):
        harness.change("n1", 1, TWO)


def test_change_while_another_is_in_progress(harness: Harness) -> None:
    harness.lead("n1", 1)
    harness.commit("n1", 2)
    harness.change("n1", 1, LEARNER)
    with expect_violation(
        "state machine safety", "configuration 4 with 2 committed: the one before it, 3"
    ):
        harness.change("n1", 1, FOUR)


def test_change_while_that_of_another_leader_is_in_progress(harness: Harness) -> None:
    harness.lead("n1", 1)
    harness.commit("n1", 2)
    harness.change("n1", 1, LEARNER)
    harness.append("n2", 1, NO_OP)
    harness.change("n2", 1, LEARNER)
    harness.lead("n2", 2)
    harness.commit("n2", 4)
    harness.change("n2", 2, FOUR)  # committing its no-op also committed the earlier change
    assert harness.ends["n2"] == 5


def test_followers_may_append_any_configuration(harness: Harness) -> None:
    harness.change("n2", 1, LEARNER)
    harness.change("n2", 1, FOUR)
    harness.change("n2", 1, TWO)


def test_change_that_was_cut_counts_no_more(harness: Harness) -> None:
    harness.change("n1", 1, FOUR)
    harness.judges.cut(1, "n1", 2)
    harness.ends["n1"] = 1
    harness.lead("n1", 2)
    harness.commit("n1", 2)
    harness.change("n1", 2, TWO)


@pytest.mark.parametrize(
    "members",
    [
        THREE.without("n3").without("n2"),
        THREE.with_member("n4", voter(7)).with_member("n5", voter(8)),
        TWO.with_member("n4", voter(7)),
        THREE.with_member("n3", voter(9)),
    ],
)
def test_change_of_more_than_one(harness: Harness, members: Configuration) -> None:
    harness.lead("n1", 1)
    harness.commit("n1", 2)
    with expect_violation("state machine safety", "appends the configuration 3 of .*; 1 has n1#0"):
        harness.change("n1", 1, members)


def test_log_that_begins_with_a_snapshot(harness: Harness) -> None:
    harness.append("n1", 1, NO_OP)
    harness.change("n1", 1, FOUR)
    harness.apply(2, 1)
    harness.apply(3, 1)
    harness.judges.reset(2, "n2", 3, 1, False)
    harness.ends["n2"] = 3
    harness.lead("n2", 2)
    harness.commit("n2", 4)
    with expect_violation("state machine safety", "configuration 5 of n1#0, n2#0; 3 has"):
        harness.change("n2", 2, TWO)


def test_log_that_is_opened_again(harness: Harness) -> None:
    harness.judges.stopped(2, "n2", 1, "kill")
    log = [(1, 0, PLACEHOLDER), (2, 1, configuration(FOUR))]
    harness.judges.opened(2, "n2", 2, log)
    harness.ends["n2"] = 2
    harness.lead("n2", 2)
    harness.commit("n2", 3)
    harness.change("n2", 2, FOUR.without("n1"))


def test_snapshots_with_the_applied_configuration_are_valid(harness: Harness) -> None:
    harness.publish(1, THREE)
    harness.append("n1", 1, NO_OP)
    harness.change("n1", 1, FOUR)
    harness.apply(2, 1)
    harness.publish(2, THREE)
    harness.apply(3, 1)
    harness.publish(3, FOUR)


def test_snapshot_of_members_that_are_not_committed(harness: Harness) -> None:
    harness.append("n1", 1, NO_OP)
    harness.change("n1", 1, FOUR)
    harness.apply(2, 1)
    with expect_violation(
        "state machine safety", "snapshot of entry 2 that says .* n4#7; entry 1 says"
    ):
        harness.publish(2, FOUR)


def test_snapshot_with_an_outdated_configuration(harness: Harness) -> None:
    harness.append("n1", 1, NO_OP)
    harness.change("n1", 1, FOUR)
    harness.apply(2, 1)
    harness.apply(3, 1)
    with expect_violation("state machine safety", "n1 has a snapshot of entry 3"):
        harness.publish(3, THREE)


def test_snapshot_with_corrupted_header_is_skipped(harness: Harness) -> None:
    harness.publish(1, TWO, spoil=40)
