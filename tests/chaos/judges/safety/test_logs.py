"""The judges of leaders, logs, applied entries and reads, on hand-made event sequences."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.simulation.judges.applied_log import AppliedLog
from chaos.simulation.judges.dedup import DedupModel
from chaos.simulation.judges.safety.elections import ElectionSafety
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.membership import Membership
from chaos.simulation.judges.safety.reads import Reads
from raftcoord.commands import OpenSession
from raftcoord.consensus.rules.membership import Configuration, ConfigurationHistory, Member
from raftcoord.consensus.storage.contents import PLACEHOLDER
from raftcoord.machine.machine import Applied
from tests.chaos.judges.harness import Log, World, expect_violation


class Machine:
    """Stub of a state machine with fixed index, clock and digest."""

    def __init__(self, applied: int = 0, clock: int = 0, digest: int = 7) -> None:
        self.applied = self.revision = applied
        self.clock = clock
        self._digest = digest

    def digest(self) -> int:
        return self._digest

    def next_deadline(self) -> int | None:
        return None


def applied(
    judge: Any,
    member: str,
    index: int,
    term: int = 1,
    *,
    stamp: int = 0,
    payload: bytes = b"",
    machine: Any = None,
) -> None:
    judge.applied(
        index * 1.0,
        member,
        index,
        term,
        stamp,
        payload,
        Applied(None, (), None, index),
        machine or Machine(index, stamp),
    )


# Elections.


def test_leaders_of_different_terms_are_valid() -> None:
    judge = ElectionSafety()
    judge.started(0, "n1", 1)
    judge.started(0, "n2", 1)
    judge.role(1, "n1", "leader", 1)
    judge.role(1, "n1", "leader", 1)
    judge.role(2, "n2", "candidate", 2)
    judge.role(2, "n2", "leader", 2)
    judge.role(3, "n1", "follower", 2)


def test_two_lead_one_term() -> None:
    judge = ElectionSafety()
    judge.role(1, "n1", "leader", 1)
    with expect_violation("election safety", r"n1 \(process 0\) led term 1, now n2"):
        judge.role(2, "n2", "leader", 1)


def test_restarted_process_leads_the_same_term() -> None:
    judge = ElectionSafety()
    judge.started(0, "n1", 1)
    judge.role(1, "n1", "leader", 1)
    judge.stopped(2, "n1", 1, "kill")
    judge.started(3, "n1", 2)
    with expect_violation("election safety", "process 2"):
        judge.role(4, "n1", "leader", 1)


def test_leader_that_stepped_down_leads_its_term_again() -> None:
    judge = ElectionSafety()
    judge.role(1, "n1", "leader", 1)
    judge.role(2, "n1", "follower", 1)
    with expect_violation("election safety", "led term 1"):
        judge.role(3, "n1", "leader", 1)


def test_term_that_falls() -> None:
    judge = ElectionSafety()
    judge.role(1, "n1", "follower", 3)
    with expect_violation("election safety", "back from term 3 to 2"):
        judge.role(2, "n1", "follower", 2)


# Logs.


@pytest.fixture
def logs() -> Logs:
    """Return a model of two members that hold entries 0 to 3, with 0 to 2 applied."""
    applied_log = AppliedLog(DedupModel())
    judge = Logs(applied_log)
    for member in ("n1", "n2"):
        judge.opened(0, member, 1, [(0, 0, b"\1"), (1, 1, b"\1")])
        judge.appended(1, member, 2, 1, b"\0two")
        judge.appended(1, member, 3, 1, b"\0three")
    applied(applied_log, "n1", 1)
    applied(applied_log, "n1", 2)
    return judge


def test_appends_truncations_and_resets_are_valid(logs: Logs) -> None:
    logs.role(2, "n2", "leader", 2)
    logs.appended(2, "n2", 4, 2, b"\1")
    logs.appended(2, "n1", 4, 1, b"\0old")
    logs.cut(3, "n1", 4)
    logs.appended(3, "n1", 4, 2, b"\1")
    logs.reset(4, "n1", 2, 1, True)
    logs.appended(4, "n1", 5, 2, b"\0five")
    logs.stopped(5, "n1", 1, "kill")
    logs.opened(6, "n1", 2, [(2, 1, PLACEHOLDER), (3, 1, b"\0three"), (4, 2, b"\1")])


def test_leader_cuts_its_log(logs: Logs) -> None:
    logs.role(2, "n1", "leader", 2)
    with expect_violation("leader append-only", "leads term 2 and truncates its log at entry 3"):
        logs.cut(3, "n1", 3)


def test_leader_that_stepped_down_may_cut(logs: Logs) -> None:
    logs.role(2, "n1", "leader", 2)
    logs.role(3, "n1", "follower", 3)
    logs.cut(3, "n1", 3)


def test_leader_appends_of_another_term(logs: Logs) -> None:
    logs.role(2, "n1", "leader", 2)
    with expect_violation("leader append-only", "appends entry 4 of term 1"):
        logs.appended(2, "n1", 4, 1, b"\0x")


def test_same_entry_with_another_command(logs: Logs) -> None:
    logs.appended(2, "n1", 4, 1, b"\0x")
    with expect_violation("log matching", "a different command in the log of n2"):
        logs.appended(2, "n2", 4, 1, b"\0y")


def test_same_entry_with_another_command_after_a_restart(logs: Logs) -> None:
    with expect_violation("log matching", "entry 3 of term 1 has a different command"):
        logs.opened(5, "n3", 1, [(2, 1, PLACEHOLDER), (3, 1, b"\0other")])


def test_same_entry_with_a_different_predecessor(logs: Logs) -> None:
    logs.appended(2, "n1", 4, 1, b"\0x")
    logs.appended(2, "n1", 5, 3, b"\0z")
    logs.appended(2, "n2", 4, 2, b"\0w")
    with expect_violation("log matching", "a different previous term"):
        logs.appended(2, "n2", 5, 3, b"\0z")


def test_gap(logs: Logs) -> None:
    with expect_violation("log matching", "appends entry 5 to a log that ends at 3"):
        logs.appended(2, "n1", 5, 1, b"\0x")


def test_applied_entry_is_cut(logs: Logs) -> None:
    with expect_violation("state machine safety", "truncates entry 2 of term 1, which was applied"):
        logs.cut(2, "n2", 2)


def test_log_is_reset_to_an_unapplied_entry(logs: Logs) -> None:
    with expect_violation("state machine safety", "unapplied entry 3"):
        logs.reset(2, "n2", 3, 1, False)
    with expect_violation("state machine safety", "unapplied entry 2 of term 7"):
        logs.reset(2, "n2", 2, 7, False)


def test_snapshot_drops_matching_entries(logs: Logs) -> None:
    with expect_violation("log matching", "loses the later ones, up to 3"):
        logs.reset(2, "n2", 2, 1, False)


def test_leader_without_an_applied_entry(logs: Logs) -> None:
    logs.opened(2, "n3", 1, [(0, 0, b"\1"), (1, 1, b"\1")])
    with expect_violation("state machine safety", "leads term 2 without entry 2 of term 1"):
        logs.role(3, "n3", "leader", 2)


def test_leader_with_another_entry_where_one_was_applied(logs: Logs) -> None:
    logs.opened(2, "n3", 1, [(0, 0, b"\1"), (1, 1, b"\1")])
    logs.appended(2, "n3", 2, 2, b"\0mine")
    with expect_violation("state machine safety", "without entry 2 of term 1"):
        logs.role(3, "n3", "leader", 3)


# Membership.


class Follower:
    """Stub of a node with an applied index and a configuration history."""

    def __init__(self, applied: int, *known: Configuration) -> None:
        self.core = self
        self.history = ConfigurationHistory()
        self.applied = self.revision = applied
        for index, configuration in enumerate(known, 1):
            self.history.append(index, configuration)


def test_member_uses_the_wrong_configuration(logs: Logs) -> None:
    old = Configuration({"n1": Member("n1:1", "n1:2")})
    new = old.with_member("n2", Member("n2:1", "n2:2", incarnation=10))
    logs.configurations |= {(1, 1): old, (2, 1): new, (3, 1): old, (2, 7): old}
    judge, world = Membership(logs), World("n1", "n2", "n3")
    world.hosts["n1"].node = Follower(2, old, new)
    world.hosts["n2"].node = Follower(1, old, new)
    world.hosts["n3"].node = Follower(0)
    judge.tick(1, world)
    world.hosts["n2"].node = Follower(2, old)
    with expect_violation(
        "state machine safety", "n2 has applied entry 2 and uses n1#0; entry 2 says"
    ):
        judge.tick(2, world)


# Applied entries.


def test_members_that_apply_the_same_are_valid() -> None:
    judge = AppliedLog(DedupModel())
    for member in ("n1", "n2"):
        judge.started(0, member, 1)
        for index in (1, 2, 3):
            applied(judge, member, index)
    judge.stopped(4, "n2", 1, "kill")
    judge.started(5, "n2", 2)
    judge.restored(5, "n2", Machine(2))
    applied(judge, "n2", 3)
    judge.resolved(6, "n1", b"", "applied", 3)
    judge.ended(7, None)


@pytest.mark.parametrize(
    ("changed", "words"),
    [
        ({"term": 2}, "term differ"),
        ({"stamp": 5}, "stamp differ"),
        ({"payload": b"x"}, "payload differ"),
        ({"machine": Machine(1, 0, 8)}, "digest differ"),
    ],
)
def test_another_entry_at_an_index(changed: dict[str, Any], words: str) -> None:
    judge = AppliedLog(DedupModel())
    applied(judge, "n1", 1)
    with expect_violation("state machine safety", words):
        applied(judge, "n2", 1, **changed)


def test_indices_advance_by_one() -> None:
    judge = AppliedLog(DedupModel())
    applied(judge, "n1", 1)
    with expect_violation("state machine safety", "entry 1 after entry 1"):
        applied(judge, "n1", 1)
    with expect_violation("state machine safety", "entry 3 after entry 1"):
        applied(judge, "n1", 3)


def test_term_that_falls_along_the_log() -> None:
    judge = AppliedLog(DedupModel())
    applied(judge, "n1", 1, 2)
    with expect_violation("state machine safety", "entry 2 has term 1"):
        applied(judge, "n1", 2, 1)


@pytest.mark.parametrize(
    ("machine", "words"),
    [
        (Machine(2, 0, 9), "clock and digest"),
        (Machine(2, 4, 7), "clock and digest"),
        (Machine(3), "no member applied"),
        (Machine(1), "goes back"),
    ],
)
def test_restored_state_differs(machine: Machine, words: str) -> None:
    judge = AppliedLog(DedupModel())
    for index in (1, 2):
        applied(judge, "n1", index)
        applied(judge, "n2", index)
    with expect_violation("state machine safety", words):
        judge.restored(3, "n2", machine)


def test_proposal_is_reported_with_the_wrong_entry() -> None:
    judge = AppliedLog(DedupModel())
    applied(judge, "n1", 1)
    with expect_violation("state machine safety", "did not apply it there"):
        judge.resolved(2, "n1", b"mine", "applied", 1)
    with expect_violation("state machine safety", "did not apply it there"):
        judge.resolved(2, "n1", b"", "applied", 2)


def test_member_ends_without_an_acknowledged_entry() -> None:
    judge = AppliedLog(DedupModel())
    judge.started(0, "n2", 1)
    applied(judge, "n1", 1)
    judge.resolved(1, "n1", b"", "applied", 1)
    with expect_violation("durability", "n2 ends at entry 0, 1 was acknowledged"):
        judge.ended(2, None)


def test_machine_clock_differs() -> None:
    judge = AppliedLog(DedupModel())
    with expect_violation("state machine safety", "the clock should be 50 ms, not 49"):
        applied(judge, "n1", 1, stamp=50, machine=Machine(1, 49))


def test_alarm_is_a_bug() -> None:
    log = Log()
    log.machine.sessions.open = None  # type: ignore[assignment]
    log.machine._handlers[OpenSession] = lambda command, envelope: 1 // 0  # type: ignore[return-value]
    with expect_violation("crash", "ZeroDivisionError"):
        log.apply(OpenSession(5000))


# Reads.


def test_current_reads_are_valid() -> None:
    judge = Reads()
    for index in (1, 2):
        judge.applied(index, "n1", index)
        judge.applied(index, "n2", index)
    judge.resolved(2.0, "n1", b"", "applied", 2)
    judge.barrier(2.5, "n2", 1.9, 1)
    judge.barrier(2.5, "n2", 2.1, 2)
    judge.barrier(2.5, "n2", 2.1, None)


def test_read_that_misses_an_acknowledged_write() -> None:
    judge = Reads()
    judge.applied(1, "n1", 2)
    judge.resolved(2.0, "n1", b"", "applied", 2)
    with expect_violation("reads", "serves a read at entry 1 that started at 2.1"):
        judge.barrier(2.5, "n1", 2.1, 1)


def test_read_is_older_than_an_earlier_read() -> None:
    judge = Reads()
    judge.applied(1, "n1", 5)
    judge.barrier(2.0, "n1", 1.0, 5)
    with expect_violation("reads", "when entry 5 was acknowledged"):
        judge.barrier(3.0, "n1", 2.5, 4)


def test_read_index_is_not_applied_locally() -> None:
    judge = Reads()
    judge.applied(1, "n1", 3)
    with expect_violation("reads", "serves a read at entry 4, with 3 applied"):
        judge.barrier(2.0, "n1", 1.0, 4)
