"""What each event does to a run's row. The functions are pure; their callers hold the row's lock.

    queued → running ⇄ waiting          any of the first four → undoing → aborted
    queued, running → committing → committed

A cancel is accepted before `committing`, and a signal before `undoing`. A worker records
`committing` before the cluster can commit, and `undoing` before the first undo. So an accepted
cancel excludes the commit, and each undo sees each accepted signal.

A worker may be stale, and may repeat an operation, so none of them moves a row backwards.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal

from raftcoord.client.errors import Misused
from raftcoord.client.sagas.rows import TIMED_OUT, OtherRun, RowState, Run, Wait
from raftcoord.errors import OutcomeLost, TransactionDecided, TransactionExists, VoteConflict
from raftcoord.shared.saga_hooks import GATE

State = Literal["queued", "running", "waiting", "committing", "committed", "undoing", "aborted"]
_ABORTED: Final = ("undoing", "aborted")
_CLOSED: Final = ("committing", "committed")
"""The states that reject a cancel."""


@dataclass(frozen=True)
class Row:
    """One run. Times are seconds since 1970, by the database's clock.

    Attributes:
        key: the whole key, with the saga's prefix.
        origin: the key of the outbox row that begins the run.
        digest: a hash of its `meta`.
        uid: that of the first run with this key that a worker has presented.
        place: the position of the last participant that the run has entered; -1 before the first.
        step: the name of the last step or wait that it has entered.
        deadline: when that step or wait times out, if it has a limit.
        signals: for each wait that has ended, or whose signal is early, a list with the signal's
            value. The list is empty if an optional wait has passed without one.
        error: the last exception of `step`.
        later_error: the last exception of an undo or a hook, until the run has ended.
        reason, results, began, ended: see `Status`.
        lost: when a relay found that nothing will continue the run.
    """

    key: str
    origin: str
    digest: str
    began: float
    uid: str | None = None
    state: State = "queued"
    place: int = -1
    step: str | None = None
    deadline: float | None = None
    signals: dict[str, list[Any]] = field(default_factory=dict)
    reason: Any = None
    error: str | None = None
    later_error: str | None = None
    results: dict[str, Any] = field(default_factory=dict)
    ended: float | None = None
    lost: float | None = None

    def __post_init__(self) -> None:
        assert self.state != "waiting" or self.deadline is not None

    @property
    def accepted(self) -> dict[str, Any]:
        """The value of each accepted signal, by the name of its wait."""
        return {name: values[0] for name, values in self.signals.items() if values}


def canonical(value: Any) -> str:
    """Return the JSON by which values are compared. Python itself equates 1 with True."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"))


# The application's calls.


def check_repeat(row: Row, digest: str) -> None:
    """Raise TransactionExists unless a begin has the same `meta` as the one that added the row."""
    if digest != row.digest:
        text = f"the key {row.key} names a run with other meta: repeat that meta, or use a new key"
        raise TransactionExists(text, key=row.key)


def signal(row: Row, name: str, value: Any) -> Row:
    """Accept a signal, or raise; see `sql.signal`."""
    _require_not_lost(row)
    if canonical(row.signals.get(name)) == canonical([value]):
        return row
    if row.state in _ABORTED:
        text = (
            f"{row.key} has aborted without this signal {name!r}, so no undo will see it: give back"
            " what it reports, such as a payment"
        )
        raise TransactionDecided(text, key=row.key, decision="abort", reason=row.reason)
    if name in row.signals:
        end = "has a signal with another value" if row.signals[name] else "has timed out"
        text = f"the wait {name!r} of {row.key} {end}, so no step will see this signal"
        raise VoteConflict(text, key=row.key, participant=name)
    is_awaited = (row.state, row.step) == ("waiting", name)
    state = "running" if is_awaited else row.state
    return replace(row, state=state, signals=row.signals | {name: [value]})


def cancel(row: Row, reason: str) -> Row:
    """Accept a cancel, or raise; see `sql.cancel`."""
    if row.state != "committed":  # only its hooks can be lost
        _require_not_lost(row)
    if row.state in _CLOSED:
        text = f"it is too late to cancel {row.key}: all its steps have succeeded"
        raise TransactionDecided(text, key=row.key, decision="commit")
    return _abort(row, reason)


def must_wake(before: Row, after: Row) -> bool:
    """Return whether the cluster must be told of the signal or cancel between these rows.

    A worker reads the row before each step, so a queued run and an early signal need no message.
    """
    return before.state not in ("queued", after.state)


def _require_not_lost(row: Row) -> None:
    if row.lost is not None:
        text = (
            f"neither the outbox nor the cluster will continue {row.key}: an operator must finish"
            " or undo it, and then run `raftcoord tx close`; see `raftcoord tx backlog`"
        )
        raise OutcomeLost(text, key=row.key)


def _abort(row: Row, reason: Any) -> Row:
    """Close a row to signals and steps. The first reason counts."""
    return row if row.state in _ABORTED else replace(row, state="undoing", reason=reason)


# An operator's command.


def close(row: Row, now: float, *, state: Literal["committed", "aborted"]) -> Row:
    """End a lost run that an operator has finished or undone. The row goes on guarding its key."""
    if row.lost is None:
        text = f"{row.key} is not lost, so it needs no closing: see `raftcoord tx status`"
        raise Misused(text, reason="ended")
    if row.state in (_ABORTED if state == "committed" else ("committed",)):
        decision, proper = (
            ("abort", "aborted") if row.state in _ABORTED else ("commit", "committed")
        )
        text = (
            f"{row.key} was {row.state} when it was lost, and the application may have acted on"
            f" that: finish that work, and close the run as {proper}"
        )
        raise TransactionDecided(text, key=row.key, decision=decision)
    if state == "aborted":
        row = _abort(row, "lost")
    # If the run turns up again, this `uid` keeps its workers from repeating the operator's work.
    uid = f"closed {row.uid or ''}".strip()
    return replace(row, state=state, uid=uid, ended=now, lost=None, later_error=None)


# A worker's operations; see `RunRows`. `admit` precedes each of the others.


def admit(row: Row, run: Run) -> Row:
    """Bind a row to a worker's run, which is then not lost. Raises OtherRun."""
    if row.uid not in (None, run.uid):
        raise OtherRun(f"the row of {row.key} belongs to the run {row.uid}, and not to {run.uid}")
    return replace(row, uid=run.uid, results=row.results | run.results, lost=None)


def enter(
    row: Row,
    now: float,
    *,
    name: str,
    place: int,
    wait: Wait | None,
    limit: float | None,
    is_over: bool,
) -> Row:
    """Move a row to a step, and begin or end its wait or its time limit."""
    if row.state in (*_ABORTED, *_CLOSED) or place < row.place:
        return row
    if name == GATE:
        return replace(row, state="committing", place=place, error=None)
    if place > row.place:
        row = replace(row, state="running", place=place, step=name, deadline=None, error=None)
    if wait is None and limit is not None:
        if row.deadline is None:
            return replace(row, deadline=now + limit)
        return _abort(row, TIMED_OUT) if now >= row.deadline or is_over else row
    if wait is None or name in row.signals:
        return row
    deadline = now + wait.timeout if row.deadline is None else row.deadline
    row = replace(row, state="waiting", deadline=deadline)
    if now < deadline and not is_over:
        return row
    if wait.optional:
        return replace(row, state="running", signals=row.signals | {name: []})
    return _abort(row, TIMED_OUT)


def fail(row: Row, name: str, error: str) -> Row:
    """Keep a step's error. It may come after the abort that it has caused."""
    return replace(row, error=error) if row.step == name and row.state not in _CLOSED else row


def fail_later(row: Row, error: str) -> Row:
    """Keep the error of an undo or a hook, beside that of the step."""
    return replace(row, later_error=error) if row.ended is None else row


def decide(row: Row, *, decision: Literal["commit", "abort"], reason: Any) -> Row:
    """Record the cluster's decision. Raises TransactionDecided if the row has the opposite one."""
    is_opposite = row.state in (_ABORTED if decision == "commit" else ("committed",))
    if is_opposite:
        # The application has acted on the row, so the other decision's functions must not run.
        text = (
            f"the cluster has decided to {decision} {row.key}, but its row is {row.state}, as after"
            " a restore or a vote by hand: check its work, and run `raftcoord tx forget`"
        )
        raise TransactionDecided(text, key=row.key, decision=decision)
    if decision == "abort":
        return _abort(row, reason)
    return replace(row, state="committed")


def end(row: Row, now: float) -> Row:
    """Record that a decided run has no undo or hook left. Until then, it can be lost."""
    if row.ended is not None or row.state not in ("undoing", "committed"):
        return row
    state: State = "aborted" if row.state == "undoing" else "committed"
    return replace(row, state=state, ended=now, later_error=None)


def state_for_worker(row: Row, now: float, name: str | None = None) -> RowState:
    """Return what a worker learns from a row, after it has entered the step `name`, if any."""
    waits_for = None
    if (row.state, row.step) == ("waiting", name) and row.deadline is not None:
        waits_for = row.deadline - now
    is_aborted = row.state in _ABORTED
    return RowState(row.accepted, is_aborted=is_aborted, reason=row.reason, waits_for=waits_for)
