"""Histories of transactions, their guards and the simple protocol."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import acquire, closed, history, op, opened, release, writes

OPEN = {"id": 1, "state": "open", "decision": None}
COMMITTED = {"id": 1, "state": "committed", "decision": "commit"}
GUARD = {"lock": "L", "token": 1}
WRITES = writes()


def aborted(reason: str, **more: Any) -> dict[str, Any]:
    return {"id": 1, "state": "aborted", "decision": "abort", "reason": reason, **more}


def of_p(shown: dict[str, Any], vote: str | None, *, acked: bool = False) -> dict[str, Any]:
    """Add the only participant to a response."""
    return {**shown, "participants": {"p": {"vote": vote, "acked": acked}}}


def begin(start: float, end: float | None, **more: Any) -> Operation:
    arguments = {"participants": ["p"], "timeout": 9.0, "answer": OPEN, **more}
    return op(start, end, "transaction.begin", **arguments)


def ask(at: float, verb: str, shown: dict[str, Any] | None, **more: Any) -> Operation:
    """Build a request of one second; it has an unknown outcome if `shown` is None."""
    end = None if shown is None else at + 1
    return op(at, end, f"transaction.{verb}", id=1, answer=shown, **more)


def vote(at: float, shown: dict[str, Any] | None, what: str = "commit", **more: Any) -> Operation:
    return ask(at, "vote", shown, participant="p", vote=what, **more)


def prepare(start: float, end: float | None, value: str, number: int = 0, **more: Any) -> Operation:
    answer = {"transaction": number, "state": "prepared"} if number else None
    return op(start, end, "simple.prepare", key="K", value=value, expire=9.0, answer=answer, **more)


def decide(at: float, verb: str, value: str, **more: Any) -> Operation:
    named = {"value" if verb == "commit" else "prepared": value}
    return op(at, at + 1, f"simple.{verb}", key="K", **named, **more)


BEGUN, UNACKED = begin(0, 1), begin(0, None)
VOTED = begin(0, 1, votes={"p": "commit"})
CALLED_BACK = [begin(0, 1, callbacks={"p": "http://r/"}), ask(1, "rollback", aborted("rollback"))]
FINISHED = {**aborted("rollback"), "state": "finished"}
DECIDED = [VOTED, ask(1, "commit", COMMITTED)]
DONE = {**COMMITTED, "state": "finished"}
GIVEN_UP = {**DONE, "reason": "forgotten"}
GUARDED = [acquire(0, 1, "a", 1), begin(1, 2, votes={"p": "commit"}, guards=[GUARD])]
GUARD_FAILED = ask(4, "commit", aborted("guard", guard=GUARD), slug="transaction-decided")
SHRUNK_UNASKED = [BEGUN, ask(1, "rollback", aborted("rollback")), ask(3, "rollback", FINISHED)]
PREPARED = prepare(0, 1, "v", 1)

VALID = {
    "the abort reason changes until an expired transaction is collected": [
        opened(0, 0.1, 5, ttl=2.0),
        begin(0.2, 0.3, session=5, timeout=2.0),
        ask(4, "read", aborted("session-gone")),
        ask(6, "read", aborted("timeout")),
    ],
    "a vote repeated after the rollback may be rejected or accepted": [
        VOTED,
        ask(1, "rollback", aborted("rollback")),
        ask(3, "ack", FINISHED, participant="p"),
        vote(5, FINISHED, slug="transaction-decided"),
        vote(7, FINISHED),
    ],
    "an abort shrinks under pressure": history(*SHRUNK_UNASKED, shrinking=True),
    "a callback acknowledges": [*CALLED_BACK, ask(3, "read", of_p(FINISHED, None, acked=True))],
    "a short retention ends": history(
        VOTED, ask(1, "commit", COMMITTED), ask(3, "read", {}, slug="forgotten"), forgetful=True
    ),
    "an operator gives up on a commit": [
        *DECIDED,
        ask(3, "forget", GIVEN_UP),
        ask(5, "read", {**GIVEN_UP, "participants": {}}),
        vote(7, GIVEN_UP),
        ask(9, "ack", GIVEN_UP, participant="p"),
        ask(11, "rollback", GIVEN_UP, slug="transaction-decided"),
    ],
    "a forget with an unknown outcome takes effect late": [
        *DECIDED,
        ask(3, "forget", None),
        ask(5, "read", COMMITTED),
        ask(7, "read", GIVEN_UP),
    ],
    "forget shrinks a finished commit": [
        *DECIDED,
        ask(3, "ack", DONE, participant="p"),
        ask(5, "forget", DONE),
        ask(7, "read", {**DONE, "participants": {}, "shrunk": True}),
    ],
    "forget shrinks an abort": [
        BEGUN,
        ask(1, "rollback", aborted("rollback")),
        ask(3, "forget", FINISHED),
        vote(5, FINISHED, slug="transaction-decided"),
    ],
    "a timely commit is repeated much later": [
        *WRITES,
        VOTED,
        ask(2, "commit", None),
        ask(25, "commit", COMMITTED),
    ],
    "an unacknowledged begin carries votes": [
        begin(0, None, votes={"p": "commit"}),
        ask(1, "commit", COMMITTED),
        ask(3, "read", of_p(COMMITTED, "commit")),
    ],
    "a guard is released while the commit is on its way": [
        *GUARDED,
        ask(3, "commit", COMMITTED),
        release(3.2, 3.5, "a", 1),
    ],
    "an unacknowledged release fails a guard": [*GUARDED, release(2, None, "a", 1), GUARD_FAILED],
    "another client decides an unacknowledged prepare by its id": [
        prepare(0, None, "v"),
        ask(2, "rollback", FINISHED),
        decide(4, "commit", "v", slug="transaction-decided"),
    ],
    "a simple decision is forgotten after ten minutes": [
        PREPARED,
        decide(1, "commit", "v"),
        decide(605, "rollback", "v", slug="not-prepared", answer={"state": "none"}),
    ],
    "only the last response tells which of many unacknowledged prepares ran": [
        *(prepare(0, None, f"v{number}") for number in range(9)),
        *(decide(1, "rollback", f"v{number}", slug="not-prepared") for number in range(9)),
        *(prepare(at, at + 1, "w", at, slug="already-prepared") for at in (20, 40)),
        prepare(50, 51, "x", 50),
        prepare(60, None, "y"),
        prepare(70, 71, "w", 70, slug="already-prepared"),
        decide(72, "rollback", "y", answer={"transaction": 70}),
    ],
}

INVALID = {
    "not linearizable": {
        "an abort shrinks although no operator allows it": SHRUNK_UNASKED,
        "a commit shrinks before its acknowledgement": history(
            *DECIDED, ask(3, "commit", DONE), shrinking=True
        ),
        "a callback is acknowledged with the decision": [
            CALLED_BACK[0],
            ask(1, "rollback", FINISHED),
        ],
        "the decision of an unacknowledged but observed prepare is lost": [
            prepare(0, None, "v"),
            prepare(2, 3, "w", 1, slug="already-prepared"),
            prepare(12, 13, "x", 2),
            decide(14, "commit", "v", slug="not-prepared"),
        ],
        "committed without a vote": [BEGUN, ask(2, "commit", COMMITTED)],
        "committed without a request": [VOTED, ask(2, "read", COMMITTED)],
        "open after the last vote": [begin(0, 1, decide="auto"), vote(2, OPEN)],
        "timed out early": [BEGUN, ask(2, "rollback", aborted("timeout"))],
        "aborted by a guard that it does not have": [VOTED, GUARD_FAILED],
        "a vote is missed": [VOTED, ask(2, "commit", {"missing": ["p"]}, slug="votes-missing")],
        "a vote after the decision": [*CALLED_BACK, vote(3, aborted("rollback"))],
        "a conflict without a vote": [
            BEGUN,
            vote(2, {"participant": "p", "vote": "abort"}, slug="vote-conflict"),
        ],
        "finished without an acknowledgement": [BEGUN, ask(2, "rollback", FINISHED)],
        "a callback's acknowledgement is lost": [
            *CALLED_BACK,
            ask(3, "read", FINISHED),
            ask(5, "read", aborted("rollback")),
        ],
        "unknown after its begin": [BEGUN, ask(2, "read", {}, slug="unknown-transaction")],
        "forgotten at once": [*CALLED_BACK, ask(3, "read", {}, slug="forgotten")],
        "a commit is given up without a request": [*DECIDED, ask(3, "read", GIVEN_UP)],
        "forget leaves a commit waiting": [*DECIDED, ask(3, "forget", COMMITTED)],
        "a commit that was given up loses its decision": history(
            *DECIDED,
            ask(3, "forget", GIVEN_UP),
            ask(5, "read", {}, slug="forgotten"),
            forgetful=True,
        ),
        "more time left than its timeout": [BEGUN, ask(2, "read", {**OPEN, "expires_in": 10.0})],
        "listed as open after its timeout": [
            *WRITES,
            BEGUN,
            op(25, 26, "transactions.list", answer={"transactions": [OPEN]}),
        ],
        "committed after its timeout": [*WRITES, VOTED, ask(25, "commit", COMMITTED)],
        "unacknowledged begin, two decisions": [
            UNACKED,
            ask(1, "read", COMMITTED),
            ask(1, "read", aborted("timeout")),
        ],
        "unacknowledged begin, open again": [
            UNACKED,
            ask(1, "read", COMMITTED),
            ask(3, "read", OPEN),
        ],
        "unacknowledged begin, changed vote": [UNACKED, vote(1, OPEN), vote(3, {}, "abort")],
        "unacknowledged begin, lost vote": [
            UNACKED,
            vote(1, OPEN),
            ask(3, "read", of_p(OPEN, None)),
        ],
        "unacknowledged begin, invented vote": [UNACKED, ask(1, "read", of_p(OPEN, "commit"))],
        "unacknowledged begin, lost acknowledgement": [
            UNACKED,
            ask(1, "ack", FINISHED, participant="p"),
            ask(3, "read", of_p(aborted("rollback"), None)),
        ],
        "two prepared values": [PREPARED, prepare(2, 3, "w", 2)],
        "an earlier value changes its decision": [
            PREPARED,
            decide(1, "commit", "v"),
            prepare(3, 4, "w", 2),
            decide(5, "rollback", "v"),
        ],
        "a prepare is lost": [PREPARED, decide(2, "commit", "v", slug="not-prepared")],
        "a wrong state of the latest prepare": [
            PREPARED,
            decide(2, "commit", "w", slug="not-prepared", answer={"state": "committed"}),
        ],
        "still prepared after a commit by id": [
            PREPARED,
            ask(2, "commit", COMMITTED),
            prepare(4, 5, "w", 1, slug="already-prepared"),
        ],
        "a prepare is committed after its expiry": [*WRITES, PREPARED, decide(25, "commit", "v")],
    },
    "commit past a guard": {
        "after the release": [*GUARDED, release(2, 3, "a", 1), ask(4, "commit", COMMITTED)],
        "after the next grant": [*GUARDED, acquire(10, 11, "b", 2), ask(12, "commit", COMMITTED)],
        "by a vote after the close of its session": [
            opened(0, 1, 5),
            begin(1, 2, decide="auto", guards=[{"session": 5}]),
            closed(2, 3, 5),
            vote(4, COMMITTED),
        ],
    },
    "abort past a guard": {"the guard held": [*GUARDED, GUARD_FAILED]},
}
