"""The rules for runs that no mutation reaches, and the delays that a waiting claim must accept."""

from __future__ import annotations

from typing import Any

from chaos.workloads.runs import ON_ABORT, ON_COMMIT, PREFIX
from raftcoord.commands import (
    OUTAGES,
    RUN_CLAIMS,
    AttemptReport,
    BeginTransaction,
    ClaimRun,
    ForceRelease,
    OpenSession,
    RaiseLevel,
    ReleaseLock,
    ReportFailure,
    RetryCallbacks,
    RollbackTransaction,
    RunClaimed,
    RunStepped,
    SetBudget,
    StepRun,
    TransactionAnswer,
)
from raftcoord.errors import LimitReached
from tests.chaos.judges.harness import Log, Step, cases, check_script

LOCK = f"{PREFIX}1"
CLAIM = ClaimRun(PREFIX, 1, "w", id=1)
FAIL = ReportFailure(1, "a", AttemptReport(text="it has failed"))
KILL = ForceRelease(LOCK)
OPEN = TransactionAnswer(1, "open", None, None)
FINISHED = TransactionAnswer(1, "finished", "commit", None)


def begun(*participants: str, for_workers: bool = True) -> list[Any]:
    """Return the script that opens session 1 and begins run 1."""
    begin = BeginTransaction(
        participants, 600_000, "auto", key=f"{PREFIX}x", ask="in_order", for_workers=for_workers
    )
    return [RaiseLevel(RUN_CLAIMS), OpenSession(10_000), Step(begin, version=4)]


def vote(name: str, owner: str = "w") -> StepRun:
    return StepRun(PREFIX, 1, owner, token=1, id=1, participant=name, vote="commit")


def release(token: int) -> ReleaseLock:
    return ReleaseLock(LOCK, "w", token, session=1)


def queued(key: str, reply: LimitReached | None = None) -> Step:
    begin = BeginTransaction(("a",), 1_000, "auto", key=PREFIX + key, ask="in_order", queued=True)
    return Step(begin, reply, events=None if reply is None else [], version=5)


SPACIOUS = [RaiseLevel(OUTAGES), SetBudget({"memory": 1 << 20}), queued("x")]
VIOLATIONS = {
    "window is full too early": (
        [*SPACIOUS, queued("x", LimitReached("full", reason="window"))],
        "budget",
        "1 queued runs .* rejected",
    ),
    "report is rejected despite free space": (
        [*SPACIOUS, Step(FAIL, LimitReached("full", reason="memory"))],
        "budget",
        "although it has the space",
    ),
    "free run is withheld": (
        [*begun("a"), Step(CLAIM, RunClaimed(), events=[])],
        "sagas",
        "is free",
    ),
    "finished run is claimed": (
        [*begun("a"), CLAIM, vote("a"), Step(CLAIM, RunClaimed(1, 1))],
        "one holder",
        "not unfinished",
    ),
    "vote out of turn is exact": (
        [*begun("a", "b"), CLAIM, Step(vote("b"), RunStepped(OPEN, exact=True))],
        "decisions",
        "exact=True",
    ),
    "last step keeps the lock": (
        [*begun("a"), CLAIM, Step(vote("a"), drop="lock.released")],
        "one holder",
        "keeps",
    ),
    "run finishes before its hook": (
        [*begun("a", ON_COMMIT), CLAIM, Step(vote("a"), RunStepped(FINISHED, exact=True))],
        "sagas",
        "awaits",
    ),
    "acknowledgement precedes the decision": (
        [*begun("a"), CLAIM, Step(StepRun(PREFIX, 1, "w", 1, 1, "a"), RunStepped(OPEN))],
        "decisions",
        "has applied",
    ),
}


@cases(VIOLATIONS)
def test_wrong_claim_or_step_is_a_violation(case: Any) -> None:
    check_script(*case)


DELAYS = {
    "begin for workers": (begun("a"), 0.0),
    "plain begin": (begun("a", for_workers=False), 0.5),
    "locked": ([*begun("a"), CLAIM], None),
    "finished by another owner": ([*begun("a"), vote("a", "other")], None),
    "release after a vote": ([*begun("a", "b"), CLAIM, vote("a"), release(1)], 0.0),
    "two fruitless releases": ([*begun("a"), CLAIM, release(1), CLAIM, release(2)], 2.0),
    "three failures": ([*begun("a"), CLAIM, FAIL, FAIL, FAIL, release(1)], 4.0),
    "failure after a plain begin": ([*begun("a", for_workers=False), CLAIM, FAIL, release(1)], 1.5),
    "retry": ([*begun("a"), CLAIM, FAIL, release(1), RetryCallbacks(1)], 0.0),
    "abort after a failure": ([*begun("a"), CLAIM, FAIL, release(1), RollbackTransaction(1)], 0.0),
    "one death": ([*begun("a"), CLAIM, KILL], 0.0),
    "two deaths": ([*begun("a"), CLAIM, KILL, CLAIM, KILL], 30.0),
    "unknown step after a hook": (begun(ON_ABORT, "new"), 15.0),
}


@cases(DELAYS)
def test_run_is_due_after_its_delay(case: Any) -> None:
    script, expected = case
    log = Log()
    log.play(*script)
    waiting = log.models.due_runs.at(1, log.machine.revision)
    assert (waiting and round(waiting.delay_for(frozenset("ab")), 1)) == expected
