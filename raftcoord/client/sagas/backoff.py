"""The delay before a failed step or undo runs again.

The cluster counts the attempts of all processes against `vote_attempts`, so all of them must share
one backoff. Each derives it from the attempts that the cluster has recorded. The process counts the
rest of a delay on its own clock, because the time of a `MemoryCluster` stands still.

A failure that is not recorded, as in an outage, delays only the process that has seen it.

During a deployment, some processes lack a step. Their failures would use up its attempts and
lengthen its delay, so they leave it to the others for a while.

For a run that a node hands to a worker, that node has applied the same rules.
"""

import math
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now
from raftcoord.shared.saga_backoff import MAX_BACKOFF, MIN_BACKOFF, interval_after
from raftcoord.shared.saga_hooks import (
    UNKNOWN_STEP_DELAY,
    calls_function,
    is_hook,
    is_hook_of,
    next_to_apply,
)

View = Mapping[str, Any]
"""A transaction as the HTTP API returns it."""


class _Recorded(NamedTuple):
    """The failures of one function that the cluster has recorded. Durations are in seconds.

    Attributes:
        failures: their number. Below feature level 7, it stops at the 8 attempts that are kept.
        age: below that level, the transaction's age at the last one, which tells that one from the
            next. Otherwise 0, because two reads can differ by a millisecond.
        ago: time since the last one.
        retry_requests: since the last one; each ends the delay.
    """

    failures: int
    age: float
    ago: float
    retry_requests: int


@dataclass(slots=True)
class _Delay:
    """The delay of one function.

    Attributes:
        due: time of the next attempt, by `now`.
        interval: seconds from its last failure to `due`.
        seen: `failures` and `age` of the last record.
        is_recorded: that record includes the last failure, so its age may shorten the delay.
        retry_requests: those of that record that have been followed.
        unlocked_since: when this process, which lacks the step, found it due and unlocked.
    """

    due: float
    failures: int = 0
    interval: float = 0.0
    seen: tuple[int, float] | None = None
    is_recorded: bool = False
    retry_requests: int = 0
    unlocked_since: float | None = None

    @property
    def is_own(self) -> bool:
        """Whether it follows a failure that the cluster has not recorded."""
        return self.failures > 0 and not self.is_recorded


class Backoff:
    """The delays of one run's functions, as one process knows them.

    Args:
        steps: the names of the steps that this process has.
    """

    def __init__(self, steps: Container[str]) -> None:
        self._steps = steps
        self._delays: dict[tuple[str | None, str], _Delay] = {}

    def failed(self, view: View, name: str) -> None:
        """Delay a step, or its undo after an abort. A record of this failure takes precedence."""
        delay = self._delay(view, name)
        delay.failures += 1
        delay.interval = _interval(view, delay.failures)
        delay.due = now() + delay.interval
        delay.is_recorded = False

    def update(self, view: View) -> None:
        """Start to count the delays of the attempts in this view, if they are new."""
        for name in next_steps(view):
            self._delay(view, name)

    def remaining_for(self, view: View, name: str) -> float:
        """Return the seconds until a step, or its undo after an abort, may run."""
        if is_hook(name) and not is_hook_of(name, view["decision"]):
            return 0.0  # it calls nothing, so only a worker of 0.7.0 can have failed in it
        delay = self._delay(view, name)
        due = delay.due
        if delay.unlocked_since is not None:
            due = max(due, delay.unlocked_since + UNKNOWN_STEP_DELAY)
        return max(due - now(), 0.0)

    def may_run(self, view: View, name: str) -> bool:
        """Return whether a step or its undo may run now. Call it with the run's lock held."""
        if (
            not self._delays
            and name in self._steps
            and "attempts" not in view["participants"][name]
        ):
            return True
        delay = self._delay(view, name)
        is_unknown = name not in self._steps and calls_function(name, view["decision"])
        if is_unknown and delay.unlocked_since is None and delay.due <= now():
            delay.unlocked_since = now()
        return not self.remaining_for(view, name)

    def end_delay(self, view: View, name: str) -> None:
        """Let a function run now, because the node that chose the run has counted its delay."""
        delay = self._delay(view, name)
        if not delay.is_own:
            delay.due = min(delay.due, now())
        delay.unlocked_since = -math.inf

    def has_unrecorded_failure(self) -> bool:
        """Return whether only this process knows of one of the delays."""
        return any(delay.is_own for delay in self._delays.values())

    def found_locked(self) -> None:
        """Note that another process holds the run's lock. If it has died, the others need time."""
        for delay in self._delays.values():
            delay.unlocked_since = None

    def remaining(self, view: View) -> float:
        """Return the seconds until any function of the run may run."""
        return min((self.remaining_for(view, name) for name in next_steps(view)), default=0.0)

    def _delay(self, view: View, name: str) -> _Delay:
        """Return the delay of a function, updated from the attempts in this view."""
        delay = self._delays.setdefault((view["decision"], name), _Delay(due=now()))
        recorded = _recorded(view, name)
        if recorded is None:
            return delay
        if delay.seen != (recorded.failures, recorded.age):
            delay.seen = recorded.failures, recorded.age
            delay.failures = max(delay.failures, recorded.failures)
            delay.interval = _interval(view, delay.failures)
            delay.due = math.inf
            delay.is_recorded = True
            delay.retry_requests = 0
            delay.unlocked_since = None
        if delay.is_recorded:
            delay.due = min(delay.due, now() + delay.interval - recorded.ago)
        if delay.retry_requests < recorded.retry_requests:
            delay.retry_requests = recorded.retry_requests
            delay.due = min(delay.due, now())
        return delay


class NoBackoff(Backoff):
    """The delays of `Saga.work(once=True)`, which attempts every run: none."""

    def remaining_for(self, view: View, name: str) -> float:
        return 0.0


def next_steps(view: View) -> list[str]:
    """Return the steps whose turn it is to run, or to apply the decision, in that order."""
    if view["decision"] is None:
        return [view["step"]] if "step" in view else []
    return next_to_apply(pending_in(view), view["decision"], in_order=undoes_in_order(view))


def pending_in(view: View) -> list[str]:
    """Return the participants that have not acknowledged the decision."""
    return [name for name, one in view["participants"].items() if not one["acked"]]


def undoes_in_order(view: View) -> bool:
    """Return whether a failing undo delays those of the earlier steps."""
    return bool(view.get("options", {}).get("undo") == "in_order")


def _recorded(view: View, name: str) -> _Recorded | None:
    part = view["participants"][name]
    attempts = part.get("attempts", ())
    ages = [one["ago"] for one in attempts if one["failed"] and one["decision"] == view["decision"]]
    if not ages:
        return None
    failure = part.get("failure", {})
    return _Recorded(
        failures=failure.get("attempts", len(ages)),
        age=0.0 if failure else round(view["age"] - ages[-1], 3),
        ago=ages[-1],
        retry_requests=failure.get("retry_requests", 0),
    )


def _interval(view: View, failures: int) -> float:
    options = view.get("options", {})
    first = options.get("retry_interval", MIN_BACKOFF)
    longest = options.get("max_retry_interval", max(first, MAX_BACKOFF))
    return interval_after(failures, first=first, longest=longest) * jitter.uniform(0.75, 1.0)
