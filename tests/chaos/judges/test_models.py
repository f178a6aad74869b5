"""Violations of the other models that no mutation reaches."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from raftcoord.commands import (
    AcquireLock,
    BatchDone,
    BeginTransaction,
    ClockAdvanced,
    CloseSession,
    ClusterFounded,
    CommitTransaction,
    Granted,
    Guard,
    JoinRing,
    KeepAlive,
    KeptAlive,
    OpenSession,
    PutRing,
    RaiseLevel,
    Replayed,
    RingChanged,
    RollbackTransaction,
    SessionOpened,
    SimplePrepare,
    SimpleRollback,
    TransactionAnswer,
    TransactionBounds,
    VoteTransaction,
    bounds,
    encode_reply,
)
from raftcoord.commands.access import BeginAccess, PutCredential, PutIdentity
from raftcoord.errors import Forbidden, LimitReached, SessionGone, Stale
from raftcoord.machine.events import Event, RequestId, SessionEvent, TransactionEvent, WaitEnded
from raftcoord.machine.machine import Machine
from tests.chaos.judges.harness import Step, cases, check_script

OPEN = OpenSession(3_000)
"""Opens session 1, if it comes first."""
CLOSED = Event("session.ended", "1", SessionEvent("closed"))

SESSIONS = {
    "id is reused": ([OPEN, Step(OPEN, SessionOpened(1, 3_000))], "again"),
    "ends without a request": ([OPEN, Step(CloseSession(2), events=[CLOSED])], "request"),
    "ends twice": ([OPEN, CloseSession(1), Step(CloseSession(1), events=[CLOSED])], "not open"),
    "open one is not renewed": ([OPEN, Step(KeepAlive((1,)), KeptAlive((None,)))], "renewed"),
    "ended one is renewed": ([Step(KeepAlive((1,)), KeptAlive((3_000,)))], "renewed"),
    "renewal is too short": ([OPEN, Step(KeepAlive((1,)), KeptAlive((2_999,)))], "renewed"),
    "open one is reported as gone": (
        [OPEN, Step(JoinRing("r", "m", session=1), SessionGone("gone", session=1))],
        "reported as gone",
    ),
}


@cases(SESSIONS)
def test_wrong_session_is_a_violation(case: Any) -> None:
    check_script(case[0], "leases", case[1])


RINGS = {
    "reply has another version": ([Step(PutRing("r"), RingChanged("r", 7, True))], "version 7"),
    "member joins for an ended session": (
        [PutRing("r"), Step(JoinRing("r", "m", session=1), RingChanged("r", 1, True))],
        "is gone",
    ),
    "member is lost": (
        [Step(JoinRing("r", "m"), damage=lambda machine: machine.rings.members.rows.clear())],
        "not on ring",
    ),
}


@cases(RINGS)
def test_wrong_ring_is_a_violation(case: Any) -> None:
    check_script(case[0], "one holder", case[1])


BEGIN = BeginTransaction(("a",), 1_000)
"""Begins transaction 1, if it comes first."""
VOTE, COMMIT = VoteTransaction(1, {"a": "commit"}), CommitTransaction(1)
IS_OPEN = TransactionAnswer(1, "open", None, None)


def decided(decision: str, reason: str | None = None) -> Event:
    return Event("transaction.decided", "1", TransactionEvent("", decision, reason))


def aborts(reason: str | None, command: Any = None) -> Step:
    return Step(command, events=[decided("abort", reason)])


TRANSACTIONS = {
    "id is reused": ([BEGIN, Step(BEGIN, IS_OPEN)], "begun again"),
    "id is unknown": ([Step(COMMIT, IS_OPEN)], "never begun"),
    "begins for an ended session": ([Step(replace(BEGIN, session=1), IS_OPEN)], "is gone"),
    "key runs again": (
        [replace(BEGIN, key="k"), Step(replace(BEGIN, key="k"), replace(IS_OPEN, id=2))],
        "runs again",
    ),
    "vote after the timeout": ([BEGIN, Step(None, after=1_000), Step(VOTE, IS_OPEN)], "its end"),
    "vote of an unknown participant after the commit": (
        [BEGIN, VOTE, COMMIT, Step(VoteTransaction(1, {"b": "commit"}), IS_OPEN)],
        "vote commit of b",
    ),
    "commit without a request": ([BEGIN, Step(VOTE, events=[decided("commit")])], "requested"),
    "commit after its session": (
        [
            OPEN,
            replace(BEGIN, session=1),
            VOTE,
            Step(CloseSession(1), events=[CLOSED, decided("commit")]),
        ],
        "session ended",
    ),
    "abort without a cause": ([BEGIN, aborts(None)], "no such cause"),
    "abort without a rollback": ([BEGIN, aborts("rollback", RollbackTransaction(2))], "requested"),
    "abort without an abort vote": ([BEGIN, VOTE, aborts("vote")], "voted abort"),
    "abort with an open session": ([BEGIN, aborts("session-gone")], "session is open"),
    "abort with attempts left": ([BEGIN, aborts("attempts")], "attempt left"),
    "abort by a guard before the votes": ([BEGIN, aborts("guard")], "not all participants"),
    "abort by a guard that held": (
        [OPEN, replace(BEGIN, guards=(Guard(session=1),)), VOTE, aborts("guard", COMMIT)],
        "guards held",
    ),
    "rollback of another value": (
        [SimplePrepare("k", 900, "v"), aborts("rollback", SimpleRollback("k", "w"))],
        "value differs",
    ),
    "commit is forgotten before its acknowledgement": (
        [BEGIN, VOTE, COMMIT, Step(None, events=[Event("transaction.forgotten", "1", None)])],
        "did not acknowledge",
    ),
}


@cases(TRANSACTIONS)
def test_wrong_transaction_is_a_violation(case: Any) -> None:
    check_script(case[0], "decisions", case[1])


KEYED = Step(OPEN, key="k")
REPLAY = Replayed(encode_reply(SessionOpened(2, 3_000)))

DUPLICATES = {
    "request id runs again": (
        [OPEN, Step(OPEN, events=[Event("session.opened", "2", SessionEvent("opened"))], seq=1)],
        "executed again",
    ),
    "request id runs again in another batch": (
        [Step([OPEN, OPEN], seq=1), Step([OPEN, KeepAlive((1,))], seq=2)],
        "executed again",
    ),
    "error gets other fields": (
        [Step(COMMIT, Forbidden("no", name="x")), Step(COMMIT, Forbidden("no", name="y"), seq=1)],
        "repeated and gets",
    ),
    "unused key is replayed": ([Step(OPEN, REPLAY, key="k")], "never executed"),
    "key gets another reply": ([KEYED, Step(OPEN, REPLAY, key="k")], "the first was"),
    "executed key is refused": ([KEYED, Step(OPEN, LimitReached("no"), key="k")], "refused"),
    "newest key of a lane is stale": (
        [Step(OPEN, Stale("late", reason="lane"), key=f"{bounds.LANE_PREFIX}a:1")],
        "no successor",
    ),
}


@cases(DUPLICATES)
def test_wrong_duplicate_is_a_violation(case: Any) -> None:
    check_script(case[0], "applied once", case[1])


SAGA = BeginTransaction(("a",), 1_000, callbacks={"a": "http://a.example/"}, ask="in_order")


def uncharge(machine: Machine) -> None:
    rows = machine.transactions.progress.table.rows
    rows[1] = replace(rows[1], size=0)


SAGAS = {
    "data is not charged": ([Step(SAGA, version=2, damage=uncharge)], "is charged"),
    "result is too large": (
        [
            Step(SAGA, version=2),
            Step(
                replace(VOTE, results={"a": b"1" * (TransactionBounds.RESULTS_BYTES + 1)}), IS_OPEN
            ),
        ],
        "of results",
    ),
}


@cases(SAGAS)
def test_wrong_saga_size_is_a_violation(case: Any) -> None:
    check_script([RaiseLevel(3), *case[0]], "bounds", case[1])


DONE = ClockAdvanced(0)
REVISIONS = {
    "batch repeats a revision": ([OPEN, Step([OPEN, OPEN], BatchDone(1, (DONE, DONE)))], "are"),
    "machine has another revision": ([Step(OPEN, ClusterFounded(5))], "should be"),
}


@cases(REVISIONS)
def test_wrong_revision_is_a_violation(case: Any) -> None:
    check_script(case[0], "state machine safety", f"revisions? {case[1]}")


ROOT = BeginAccess("root", "root", b"")
HOLD, WAIT = AcquireLock("x", "a", ttl=1_000), AcquireLock("x", "b", ttl=1_000, wait=500)
FORBIDDEN = Event("lock.wait-ended", "x", WaitEnded((RequestId("n1", 1, 3),), Forbidden("no")))


def as_root(*commands: Any) -> list[Step]:
    return [Step(command, caller="root") for command in commands]


ANN = as_root(PutIdentity("ann", ()), PutCredential("ann", "ann", b""))
ACCESS = {
    "command without permission": (
        [ROOT, *ANN, Step(HOLD, Granted("x", 1, "a", None, 1_000), caller="ann")],
        "without permission",
    ),
    "permitted wait is forbidden": (
        [ROOT, *as_root(HOLD, WAIT), Step(None, events=[FORBIDDEN])],
        "is forbidden",
    ),
}


@cases(ACCESS)
def test_wrong_permission_is_a_violation(case: Any) -> None:
    check_script(case[0], "access", case[1])
