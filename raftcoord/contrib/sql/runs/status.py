"""What the application and an operator see of a run's row."""

from typing import Any, Literal, NamedTuple

from raftcoord.contrib.sql.runs.rules import Row


class Status(NamedTuple):
    """What the database knows of a run. Times are seconds since 1970, by the database's clock.

    Attributes:
        state: `queued` until a worker takes the run, then `running` or `waiting`. It ends as
            `committed`, which precedes its hooks, or goes through `undoing` to `aborted`. Nothing
            will continue a run that is `lost`.
        step: the last step or wait that the run has entered, or None.
        reason: after an abort, the value of `StepRefused`, the reason of `cancel`, or else the
            cluster's reason. A wait or step that has timed out gives `"timeout"`, and
            `raftcoord tx close` gives `"lost"`.
        error: the last exception of `step`, or None. From the failure of an undo or a hook until
            the run has `ended`, that function's name and last exception instead.
        results: the results of the steps so far, and the value of each accepted signal, by name.
        began: when `saga` added the run.
        deadline: while the run is `waiting`, when that wait times out; otherwise None.
        ended: when the run's last undo or hook succeeded, or None.
    """

    state: Literal["queued", "running", "waiting", "committed", "undoing", "aborted", "lost"]
    step: str | None
    reason: Any
    error: str | None
    results: dict[str, Any]
    began: float
    deadline: float | None
    ended: float | None


def status_of(row: Row) -> Status:
    """Return what the application sees of a row."""
    # The cluster can still abort a run that is `committing`, at its timeout or for an operator.
    state = "running" if row.state == "committing" else row.state
    return Status(
        state=state if row.lost is None else "lost",
        step=row.step,
        reason=row.reason,
        error=row.later_error or row.error,
        results=row.results | row.accepted,
        began=row.began,
        deadline=row.deadline if row.state == "waiting" else None,
        ended=row.ended,
    )
