"""What the documents promise of one run, as facts about its past. It shares no code with the rules.

The saga has the steps of `STEPS`. An *operation* is a call of the application, of a worker, which
may be stale, or of a relay. Its *answer* is `"ok"`, the name of an error, or what a worker learns.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

STEPS = "charge", "paid", "ship", "(commit)"
WAIT, GATE = STEPS.index("paid"), STEPS.index("(commit)")
SIGNALS = {"signal": "payment 1", "other signal": "payment 2"}
OF_APPLICATION = "begin", "other begin", *SIGNALS, "cancel"


@dataclass(frozen=True)
class Model:
    """One run.

    Attributes:
        reached: the index of the furthest step that a worker has been admitted to.
        value: that of the accepted signal.
        has_passed: the wait is optional, and has timed out.
        reason: the first cause of an abort.
        decision: the cluster's, once a worker has recorded it.
        is_bound: a worker of the run has used the row.
    """

    is_optional: bool = False
    reached: int = -1
    value: str | None = None
    has_passed: bool = False
    reason: str | None = None
    decision: str | None = None
    has_ended: bool = False
    is_bound: bool = False
    is_lost: bool = False

    @property
    def is_at_open_wait(self) -> bool:
        return self.reached == WAIT and self.value is None and not self.has_passed

    @property
    def signals(self) -> dict[str, str]:
        return {} if self.value is None else {"paid": self.value}

    @property
    def state(self) -> str:
        if self.is_lost:
            return "lost"
        if self.decision == "commit":
            return "committed"
        if self.has_ended:
            return "aborted"
        if self.reason is not None:
            return "undoing"
        if self.reached < 0:
            return "queued"
        return "waiting" if self.is_at_open_wait else "running"

    @property
    def status(self) -> tuple[Any, ...]:
        """The `state`, `step`, `reason` and signals of `sql.status`, and whether it has `ended`."""
        step = None if self.reached < 0 else STEPS[min(self.reached, GATE - 1)]
        return self.state, step, self.reason, self.signals, self.has_ended

    def operations(self) -> Iterator[str]:
        """Yield what can happen next. A stale worker can repeat whatever was possible before."""
        yield from OF_APPLICATION
        for step in STEPS[: self.reached + (1 if self.is_at_open_wait else 2)]:
            yield f"enter {step}"
        if self.reached >= WAIT:
            yield "expire"
        if self.reached == GATE and self.decision != "abort":
            yield "commit"
        if self.decision != "commit":
            yield "abort"
        if self.decision is not None:
            yield "end"
        if self.is_bound:
            yield "other run"
        if not self.has_ended:
            yield "lose"

    def after(self, operation: str) -> tuple[Model, Any]:
        """Return the run after an operation, and the answer."""
        if operation == "lose":
            return replace(self, is_lost=True), "ok"
        unchanged = {"begin": "ok", "other begin": "TransactionExists", "other run": "OtherRun"}
        if operation in unchanged:
            return self, unchanged[operation]
        if operation not in OF_APPLICATION:
            run = replace(self, is_bound=True, is_lost=False)._after_worker(operation)
            waits = run.state == "waiting" and operation == "enter paid"
            return run, "ok" if operation == "end" else (run.signals, run.reason, waits)
        if self.is_lost and (operation, self.decision) != ("cancel", "commit"):
            return self, "OutcomeLost"
        if operation == "cancel":
            if self.reached == GATE and self.reason is None:
                return self, "TransactionDecided"
            return replace(self, reason=self.reason or "cancelled"), "ok"
        if self.value == SIGNALS[operation]:
            return self, "ok"
        if self.reason is not None:
            return self, "TransactionDecided"
        if self.value is not None or self.has_passed:
            return self, "VoteConflict"
        return replace(self, value=SIGNALS[operation]), "ok"

    def _after_worker(self, operation: str) -> Model:
        if operation == "commit":
            return replace(self, decision="commit")
        if operation == "abort":
            return replace(self, decision="abort", reason=self.reason or "rollback")
        if operation == "end":
            return replace(self, has_ended=True)
        if self.reason is not None:
            return self
        if operation != "expire":
            step = STEPS.index(operation.removeprefix("enter "))
            return replace(self, reached=max(self.reached, step))
        if not self.is_at_open_wait:
            return self
        return replace(self, **{"has_passed": True} if self.is_optional else {"reason": "timeout"})

    def wakes(self, operation: str) -> list[dict[str, str]]:
        """Return what the cluster must be told after an operation, apart from the run's key."""
        state = self.after(operation)[0].state
        if operation in SIGNALS and (self.state, state) == ("waiting", "running"):
            return [{"wait": "paid", "value": SIGNALS[operation]}]
        is_stopped = self.state in ("running", "waiting") and state == "undoing"
        return [{}] if operation == "cancel" and is_stopped else []


def transitions(start: Model) -> Iterator[tuple[Model, str]]:
    """Yield each run that can be reached with each of its operations, the nearest runs first."""
    runs = [start]
    for run in runs:
        for operation in run.operations():
            yield run, operation
            if (following := run.after(operation)[0]) not in runs:
                runs.append(following)
