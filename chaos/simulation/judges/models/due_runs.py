"""Reference model of when an unlocked run is due for a worker, at the latest.

A run is due at once, except:

- during the backoff after a failure of its next function;
- for half a second after its begin and after each backoff, unless it was begun for workers;
- for 1, 2, 4, … seconds after each release in a row by a holder that has achieved nothing;
- for up to three leases, once two holders in a row have died in it;
- for a further 15 seconds, for a worker that lacks its next function.

An operator's retry ends all but the last. No retry ends a function's pause, and an undo that has
paused delays no other function. A run with a gate is never due for a worker that lacks it. Nodes
may hand a run out earlier, because they forget deaths and releases with a snapshot or a restart.

A pause must stay on record until the vote, the decision or the acknowledgement. Otherwise a worker
would take a second undo for the first.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from chaos.simulation.judges.base import SAGAS
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.sagas import Saga, SagaModel
from chaos.simulation.violation import Violation
from chaos.workloads.runs import GATE, has_function, is_hook
from raftcoord.commands import ReportFailure, RetryCallbacks, TransactionAnswer

LEFT_TO_CALLER = 0.5
UNKNOWN_STEP = 15.0
FIRST_BACKOFF = 1.0
LONGEST_BACKOFF = 300.0
"""Seconds."""
DELAYED_DEATHS = 2
REST_LEASES = 3


class Waiting(NamedTuple):
    """The state of an unfinished and unlocked run.

    Attributes:
        revision: the one at which this state began.
        delays: each of its next functions → seconds after that revision by which it is due.
        has_silent_failure: a failure was reported since the run's last release. It has no event.
        is_new: it is undecided, and has neither completed a step nor begun a wait.
    """

    revision: int
    decision: str | None
    delays: dict[str, float]
    has_silent_failure: bool
    is_new: bool
    has_gate: bool

    def delay_for(self, steps: frozenset[str] | None) -> float:
        """Return the seconds by which it is due for workers with these functions; None for all."""
        if self.has_gate and GATE not in (steps or ()):
            return math.inf
        return min(
            delay
            if steps is None or name in steps or not has_function(name, self.decision)
            else delay + UNKNOWN_STEP
            for name, delay in self.delays.items()
        )


@dataclass
class _Run:
    """What has happened to an unfinished run.

    Attributes:
        rest: seconds for which no function is due.
        grace: seconds for which it is left to its caller after a backoff.
        lease: seconds of its holder's lease; None while it is unlocked.
        failures: participant → failures of its current function.
        backing_off: the participants that have failed since the last retry.
        pauses: participant → seconds of the last pause of its current function.
        idle_holders: holders since its last progress, including the current one.
    """

    saga: Saga
    rest: float
    grace: float
    lease: float | None = None
    failures: Counter[str] = field(default_factory=Counter)
    backing_off: set[str] = field(default_factory=set)
    pauses: dict[str, float] = field(default_factory=dict)
    has_silent_failure: bool = False
    idle_holders: int = 0
    deaths: int = 0

    def advance(self, saga: Saga) -> None:
        """Adopt a new vote, decision or acknowledgement."""
        before, self.saga = self.saga, saga
        if (saga.votes, saga.decision, saga.acked) == (before.votes, before.decision, before.acked):
            return
        if saga.decision != before.decision:
            self.failures.clear()
            self.backing_off.clear()
            self.pauses.clear()
        for name in saga.acked if saga.decision else saga.votes:
            self.pauses.pop(name, None)
        if saga.votes != before.votes or saga.decision == before.decision:  # a function has ended
            self.deaths = 0
        if self.deaths < DELAYED_DEATHS:
            self.rest = 0.0
        self.idle_holders = 0

    def fail(self, name: str, decision: str | None) -> None:
        """Count a reported failure, unless it is about a function that has ended."""
        saga = self.saga
        if decision == saga.decision and name not in (saga.acked if decision else saga.votes):
            self.failures[name] += 1
            self.backing_off.add(name)
            self.has_silent_failure = True
            self.idle_holders = min(self.idle_holders, 1)

    def pause(self, name: str, seconds: float) -> None:
        """Record a pause, which counts as progress."""
        self.pauses[name] = seconds
        self.backing_off.discard(name)
        self.rest = 0.0
        self.idle_holders = self.deaths = 0

    def retry(self) -> None:
        """Make all functions due."""
        self.backing_off.clear()
        self.rest = self.grace = 0.0
        self.idle_holders = 0

    def lock(self, lease: float) -> None:
        """Record a grant."""
        self.lease = lease
        self.idle_holders += 1

    def unlock(self, reason: str) -> None:
        """Record the end of a grant."""
        lease, self.lease = self.lease or 0.0, None
        self.rest = 0.0
        self.has_silent_failure = False
        if reason == "released":
            self.rest = _doubled(FIRST_BACKOFF, self.idle_holders, LONGEST_BACKOFF)
            return
        self.idle_holders = 0
        if reason != "cancelled":
            self.deaths += 1
            self.rest = REST_LEASES * lease if self.deaths >= DELAYED_DEATHS else 0.0

    def waiting(self, revision: int) -> Waiting | None:
        """Return its state, or None if it is locked or finished."""
        if self.lease is not None or self.saga.finished:
            return None
        options = self.saga.options
        first = options.retry_interval / 1000 or FIRST_BACKOFF
        longest = options.max_retry_interval / 1000 or max(first, LONGEST_BACKOFF)
        delays = dict.fromkeys(_next_functions(self.saga, self.pauses), self.rest)
        for name in self.backing_off.intersection(delays):
            backoff = _doubled(first, self.failures[name], longest)
            delays[name] = max(self.rest, backoff + self.grace)
        for name in self.pauses.keys() & delays:
            delays[name] = max(delays[name], self.pauses[name])
        saga = self.saga
        is_new = saga.decision is None and all(map(is_hook, saga.votes)) and not self.pauses
        has_gate = GATE in saga.begin.participants
        return Waiting(revision, saga.decision, delays, self.has_silent_failure, is_new, has_gate)


class DueRunModel(Model):
    """The history of each saga without callbacks whose key makes it a run.

    Attributes:
        by_prefix: the start of a saga's keys → the ids of its runs.
    """

    def __init__(self, sagas: SagaModel) -> None:
        self.by_prefix: dict[str, list[int]] = {}
        self._sagas = sagas
        self._runs: dict[int, _Run] = {}
        self._by_lock: dict[str, int] = {}
        self._history: dict[int, list[tuple[int, Waiting | None]]] = {}

    def at(self, number: int, revision: int) -> Waiting | None:
        """Return a run's state at a revision; None if it is not begun, locked or finished."""
        states = self._history[number]
        later = bisect_right(states, revision, key=lambda state: state[0])
        return states[later - 1][1] if later else None

    def read(self, entry: Entry) -> None:
        changed = []
        for kind, name, data in entry.events if self._runs else ():
            if kind == "lock.granted" and name in self._by_lock:
                changed.append(number := self._by_lock[name])
                self._runs[number].lock(data.reply.expires_in / 1000)
            elif kind == "lock.released" and name in self._by_lock:
                changed.append(number := self._by_lock[name])
                self._runs[number].unlock(data.reason)
        for number, saga in self._sagas.changed.items():
            if number in self._runs or self._begin(number, saga):
                self._runs[number].advance(saga)
                changed.append(number)
        command, reply = entry.command, entry.reply
        if isinstance(reply, TransactionAnswer) and (run := self._runs.get(reply.id)):
            if isinstance(command, ReportFailure) and command.pause:
                if is_current(run.saga, command, reply):
                    run.pause(command.participant, command.pause / 1000)
                    changed.append(reply.id)
            elif isinstance(command, ReportFailure):
                run.fail(command.participant, command.decision)
                changed.append(reply.id)
            elif isinstance(command, RetryCallbacks):
                run.retry()
                changed.append(reply.id)
        for number in changed:
            waiting = self._runs[number].waiting(entry.revision)
            self._history[number].append((entry.revision, waiting))
            if entry.last:
                self._check_pauses(entry, number)

    def _check_pauses(self, entry: Entry, number: int) -> None:
        run, row = self._runs[number], entry.machine.transactions.callbacks.pauses.table.get(number)
        expected = [] if run.saga.finished else sorted(run.pauses)
        if (stored := [] if row is None else sorted(row.ends)) != expected:
            raise Violation(SAGAS, f"run {number} has the pauses of {stored}, not of {expected}")

    def _begin(self, number: int, saga: Saga) -> bool:
        """Track a new transaction if it is a run, and return whether it is."""
        begin = saga.begin
        prefix = saga_of(begin.key)
        if not prefix or begin.ask != "in_order" or begin.callbacks:
            return False
        self.by_prefix.setdefault(prefix, []).append(number)
        self._by_lock[f"{prefix}{number}"] = number
        grace = 0.0 if begin.for_workers else LEFT_TO_CALLER
        self._runs[number] = _Run(saga, rest=grace, grace=grace)
        self._history[number] = []
        return True


def saga_of(key: str | None) -> str:
    """Return the start of a run's key up to the end of its saga's name; "" for another key."""
    start, marker, rest = (key or "").partition("steps/")
    name, slash, _ = rest.partition("/")
    return f"{start}{marker}{name}/" if slash else ""


def is_current(saga: Saga, report: ReportFailure, reply: object) -> bool:
    """Return whether a report was accepted, and is about a function that has not ended."""
    if not isinstance(reply, TransactionAnswer) or reply.decision != report.decision:
        return False
    return report.participant in (saga.awaited if report.decision else saga.remaining)


def _next_functions(saga: Saga, paused: Collection[str]) -> list[str]:
    """Return the participants of an unfinished run of which any one may be called next."""
    if saga.decision is None:
        return [name for name in saga.remaining if not is_hook(name)][:1] or saga.remaining[:1]
    hooks = [name for name in saga.awaited if is_hook(name) and has_function(name, saga.decision)]
    others = [name for name in saga.awaited if name not in hooks and name not in paused]
    return [*((others[-1:] if saga.options.undo == "in_order" else others) or hooks), *paused]


def _doubled(first: float, times: int, longest: float) -> float:
    """Return the last of so many intervals that double; 0 for none."""
    return min(first * 2.0 ** min(times - 1, 32), longest) if times else 0.0
