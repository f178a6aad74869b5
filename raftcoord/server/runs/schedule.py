"""The schedule of a run: which of its functions are next, and when a process may call them.

The cluster counts the attempts of all processes against `vote_attempts`, so all of them must share
one backoff. Nodes therefore derive it from the recorded failures, with a jitter that is the same on
every node, and tell the processes. Three readers share these rules:

- The holder of a run's lock gets `Schedule.calls` with each claim, step and read.
- A waiting worker gets the run after `Schedule.handover_delays`. That adds the reasons to keep a
  run from workers: its caller may continue it, or its last holders died or achieved nothing.
- Health compares the time with the end of `Schedule.backoff`, or of a pause.

Times are cluster times, and durations are in milliseconds unless they are called seconds.
"""

import math
from collections.abc import Callable, Container, Mapping
from typing import Final

from raftcoord.commands import CallbackOptions
from raftcoord.machine.machine import Machine
from raftcoord.machine.run_notes import RunTimes
from raftcoord.machine.transactions.failures import Failure
from raftcoord.machine.transactions.records import Transaction
from raftcoord.server.retries import Backoff
from raftcoord.shared.results import Call
from raftcoord.shared.saga_hooks import calls_function, is_hook, is_hook_of

SHORTEST_BACKOFF: Final = 0.75
"""Fraction of an interval that the jitter leaves at least."""
LEFT_TO_CALLER: Final = 500
"""Milliseconds in which `Saga.run` locks its run, after the begin and after each backoff."""
UNKNOWN_STEP_DELAY: Final = 15.0
"""Seconds for which a function must be due before a worker that lacks it gets the run, and fails
it. During a deployment, such failures would use up a step's attempts and lengthen its backoff."""
DELAYED_DEATHS: Final = 2
SPREAD_LEASES: Final = 3
"""From this many deaths in a row on, a run rests for a random part of so many leases. The runs of a
killed worker would otherwise come back together, and all die again with the one that kills it."""


class Schedule:
    """The schedule of the unfinished runs in one node's state.

    Args:
        clock_lag: `Gateway.clock_lag`.

    Attributes:
        uncounted_age: takes a run's id, a participant, and its failure or the end of its pause. It
            returns the time since that report which cluster time omits. Only that of a
            `MemoryCluster` omits any.
    """

    def __init__(self, machine: Machine, clock_lag: Callable[[], int]) -> None:
        self.uncounted_age: Callable[[int, str, Failure | int], int] = lambda *report: 0
        self._machine = machine
        self._clock_lag = clock_lag

    def next_participants(self, number: int, record: Transaction) -> list[str]:
        """Return the participants whose turn it is to vote or to apply the decision, in order."""
        decision = record.decision
        if decision is None:
            for one in record.participants:
                if one.vote is None:
                    return [one.name]
            return []
        pending = [one.name for one in record.participants if not one.acked]
        paused = self.pauses(number, record)
        if paused:  # they delay no other function, even if they have failed since
            pending = [name for name in pending if name not in paused]
        hooks = [name for name in pending if is_hook_of(name, decision)]
        steps = [name for name in reversed(pending) if name not in hooks]
        if self._machine.transactions.options(number).undo == "in_order":
            steps = steps[:1]
        return [*(steps or hooks), *paused]

    def calls(self, number: int, record: Transaction) -> list[Call]:
        """Return what the holder of a run's lock does next."""
        calls: list[Call] = []
        for name in self.next_participants(number, record):
            call: Call = {"participant": name, "due_in": self._wait(number, record, name, 0) / 1000}
            if _is_last(record, name):
                call["last"] = True
            calls.append(call)
        return calls

    def handover_delays(
        self, number: int, record: Transaction, times: RunTimes | None
    ) -> dict[str, float]:
        """Return the next participants of an unlocked run, with the seconds until a worker's turn.

        Args:
            times: this node's notes on the run, if it has any.
        """
        rest = grace = 0
        if times is not None:
            grace = times.grace
            if times.rests_until:
                rest = times.rests_until - self._now()
        names = self.next_participants(number, record)
        if record.decision is None and names and is_hook(names[0]):  # its vote needs no function
            names = [name for name in record.missing() if not is_hook(name)][:1] or names
        return {name: max(rest, self._wait(number, record, name, grace)) / 1000 for name in names}

    def backoff(self, number: int, record: Transaction, name: str) -> tuple[int, int]:
        """Return a function's last failure, and the latest end of its backoff; or zeros."""
        failure = self.failure(number, record, name)
        if failure is None:
            return 0, 0
        return failure.time, failure.time + self._interval(number, failure)

    def failure(self, number: int, record: Transaction, name: str) -> Failure | None:
        """Return the failures of the function that a participant must call next, if it has any."""
        failure = self._machine.transactions.callbacks.failures.table.rows.get((number, name))
        # A timeout shows in the record before the failures of the step are deleted.
        return failure if failure is not None and failure.decision == record.decision else None

    def pauses(self, number: int, record: Transaction) -> Mapping[str, int]:
        """Return the participants that have paused in their next function, with the pause's end."""
        return self._machine.transactions.callbacks.pauses.of(number, record.decision)

    def _wait(self, number: int, record: Transaction, name: str, grace: int) -> int:
        """Return the time until a function's pause, and its backoff with `grace`, have passed."""
        left = 0
        has_pauses = number in self._machine.transactions.callbacks.pauses.table.rows
        if has_pauses and (end := self.pauses(number, record).get(name)) is not None:
            left = max(end - self._now() - self.uncounted_age(number, name, end), 0)
        failure = self.failure(number, record, name)
        if failure is None or failure.retry_requests:
            return left
        share = 1 - (1 - SHORTEST_BACKOFF) * _scatter(number + failure.time)
        age = self._now() - failure.time + self.uncounted_age(number, name, failure)
        return max(round(share * self._interval(number, failure)) + grace - age, left)

    def _interval(self, number: int, failure: Failure) -> int:
        backoff = Backoff.of(self._machine.transactions.options(number))
        return round(1000 * backoff.interval(failure.attempts))

    def _now(self) -> int:
        return self._machine.clock + self._clock_lag()


def first_handover(
    delays: dict[str, float], decision: str | None, steps: Container[str] | None
) -> tuple[str, float]:
    """Return the participant for which certain workers get a run, and the seconds until then.

    Args:
        delays: from `Schedule.handover_delays`. If it is empty, so is the returned name.
        steps: the participants that these workers have functions for; None for all.
    """
    first = ""
    shortest = math.inf
    for name, seconds in delays.items():
        is_unknown = steps is not None and name not in steps and calls_function(name, decision)
        delay = seconds + UNKNOWN_STEP_DELAY if is_unknown else seconds
        if delay < shortest:
            first = name
            shortest = delay
    return first, shortest


def rest_after_release(idle_holders: int, options: CallbackOptions) -> int:
    """Return how long a run rests after this many holders in a row have achieved nothing.

    A worker whose reports of failures are rejected does that for ever, so the run's backoff
    applies. But a worker that stops looks the same, and must not delay a run by a long backoff.
    """
    own = Backoff.of(options).interval(idle_holders)
    return round(1000 * min(own, Backoff().interval(idle_holders)))


def rest_after_death(token: int, lease: int) -> int:
    """Return how long a run rests after the death of a holder; see `DELAYED_DEATHS`."""
    return round(_scatter(token) * SPREAD_LEASES * lease)


def _is_last(record: Transaction, name: str) -> bool:
    """Return whether the success of a participant whose turn it is finishes the run."""
    if record.decision is None:  # `on_commit` hooks come after the steps
        return record.participants[-1].name == name
    return not any(
        not one.acked and one.name != name and calls_function(one.name, record.decision)
        for one in record.participants
    )


def _scatter(number: int) -> float:
    """Return a fraction below 1 that is far from those of nearby numbers, and equal on all nodes.

    Source: Knuth, The Art of Computer Programming, volume 3, §6.4, Fibonacci hashing.
    """
    return (number * 0x9E3779B9 & 0xFFFFFFFF) / (1 << 32)
