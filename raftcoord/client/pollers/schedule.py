"""The order of one worker's rounds, and the moment at which it may hand a partition over.

Due keys are served in the order in which they became due. Keys that have failed get at most half of
the concurrency, so that an outage in which each call hangs leaves room for the healthy keys.

A member hands all its lost partitions over together, once their rounds have ended. Until then no
other worker may poll their keys, and one hanging round would stop them all. So while a round from
before the loss is still running, the worker goes on polling each key whose last round was much
shorter than the wait so far. Such a round prolongs the wait only by a fraction.

A round that exceeds its timeout is *abandoned*: it no longer counts towards the concurrency, and no
handover waits for it. A thread cannot be stopped, so its key gets no further round until it ends.
"""

import heapq
import math
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import count
from typing import Any, Final, NamedTuple

from raftcoord.client.pollers.rounds import PARTITIONS
from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now
from raftcoord.hashring.partitions import partition_of

MIN_BACKOFF: Final = 1.0
MAX_BACKOFF: Final = 60.0
RESUME_AFTER: Final = 1.0
RESUME_FACTOR: Final = 4
"""A key that waits to move is polled again after so many seconds, and so many of its rounds."""
MAX_ABANDONED: Final = 128
"""Abandoned rounds at which no further one starts. Each may keep a thread."""


class Ownership(NamedTuple):
    """The right to poll a partition.

    Attributes:
        remaining: returns the seconds for which the member's lease is guaranteed.
    """

    token: int
    remaining: Callable[[], float]


@dataclass(slots=True, eq=False)
class Key:
    """One of the listed keys.

    Attributes:
        ticket: identifies its entry in a queue; 0 if it has none.
        failures: its failed rounds in a row.
        duration: seconds of its last round; infinite unless that has succeeded.
    """

    value: Any
    text: str
    partition: int
    ticket: int = 0
    failures: int = 0
    duration: float = math.inf


@dataclass(slots=True, eq=False)
class Turn:
    """A round, from `Schedule.take` until `Schedule.end`."""

    key: Key
    ownership: Ownership
    began: float
    is_retry: bool
    has_started: bool = False

    @property
    def token(self) -> int:
        return self.ownership.token


class Counts(NamedTuple):
    """The numbers of a worker's keys.

    Attributes:
        failing: those whose last round has failed.
        overdue: those that have been running, or waiting for their turn, beyond the timeout.
    """

    keys: int
    failing: int
    overdue: int


_Queue = list[tuple[float, int, Key]]


class Schedule:
    """The keys and partitions of one call of `Poller.work`. Thread-safe.

    Args:
        pause: seconds between two rounds of a key; None gives each key only one.
        timeout: seconds after which a round is abandoned.
    """

    def __init__(self, *, pause: float | None, timeout: float, concurrency: int) -> None:
        self._pause = pause
        self._timeout = timeout
        self._concurrency = concurrency
        self._lock = threading.Lock()
        self._keys: dict[str, Key] = {}
        self._by_partition: list[dict[str, Key]] = [{} for _ in range(PARTITIONS)]
        self._owned: dict[int, Ownership] = {}
        self._leaving_since: dict[int, float] = {}
        self._healthy: _Queue = []
        self._retries: _Queue = []
        self._tickets = count(1)
        self._failing: set[Key] = set()
        self._active: dict[str, Turn] = {}  # oldest first
        self._active_retries = 0
        self._abandoned: dict[str, Turn] = {}
        self._is_stopping = False
        self._is_closed = False

    # Keys and partitions.

    def set_keys(self, values: Mapping[str, Any]) -> None:
        """Replace the list of keys, by their texts. Call it from one thread at a time."""
        known = self._keys
        removed = known.keys() - values.keys()
        added = []
        if len(values) > len(known) - len(removed):
            texts = [text for text in values if text not in known]
            added = [Key(values[text], text, partition_of(text, PARTITIONS)) for text in texts]
        with self._lock:
            for text in removed:
                key = known.pop(text)
                del self._by_partition[key.partition][text]
                self._reset(key)
            time = now()
            for key in added:
                known[key.text] = self._by_partition[key.partition][key.text] = key
                self._enqueue(key, time)

    def assign(self, partitions: Mapping[int, Ownership]) -> None:
        """Make the keys of these partitions due at once."""
        with self._lock:
            if self._is_stopping:
                return
            self._owned.update(partitions)
            time = now()
            for partition in partitions:
                self._leaving_since.pop(partition, None)  # it has returned before its handover
                for key in self._by_partition[partition].values():
                    self._enqueue(key, time)

    def revoke(self, partitions: Iterable[int]) -> None:
        """Begin to give these partitions up. Call `release` until it succeeds."""
        with self._lock:
            for partition in partitions:
                self._leaving_since.setdefault(partition, now())

    def release(self, *, force: bool = False) -> bool:
        """Forget all revoked partitions, unless a round in one of them must still end."""
        with self._lock:
            self._abandon_overdue()
            partitions = set(self._leaving_since)
            if not force and any(
                turn.key.partition in partitions or self._has_former_token(turn)
                for turn in self._active.values()
            ):
                return False
            for partition in partitions:
                self._owned.pop(partition, None)
                self._leaving_since.pop(partition, None)
                for key in self._by_partition[partition].values():
                    self._reset(key)
            return True

    def _has_former_token(self, turn: Turn) -> bool:
        """Return whether a round's partition has left and returned. A handover ends that token."""
        ownership = self._owned.get(turn.key.partition)
        return ownership is not None and ownership.token != turn.token

    def stop(self) -> None:
        """Revoke all partitions, and accept no further ones."""
        self._is_stopping = True
        self.revoke(range(PARTITIONS))

    def close(self) -> None:
        """Start no further round, not even one that has been taken."""
        with self._lock:
            self._is_closed = True
            for turn in [turn for turn in self._active.values() if not turn.has_started]:
                self._deactivate(turn)

    def _reset(self, key: Key) -> None:
        key.ticket = key.failures = 0
        key.duration = math.inf
        self._failing.discard(key)

    def _enqueue(self, key: Key, due: float) -> None:
        is_running = key.text in self._active or key.text in self._abandoned
        if key.partition in self._owned and not is_running:
            key.ticket = next(self._tickets)
            heapq.heappush(self._retries if key.failures else self._healthy, (due, key.ticket, key))

    # Rounds.

    def take(self) -> Turn | None:
        """Return the next round if one is due, and there is room for it."""
        with self._lock:
            self._abandon_overdue()
            time = now()
            while (queue := self._next_queue()) and queue[0][0] <= time:
                _, ticket, key = heapq.heappop(queue)
                if key.ticket != ticket:
                    continue
                key.ticket = 0
                if self._may_start(key, time):
                    turn = Turn(key, self._owned[key.partition], time, queue is self._retries)
                    self._active[key.text] = turn
                    self._active_retries += turn.is_retry
                    return turn
            return None

    def next_due(self) -> float:
        """Return when `take` may next return a round, if no running one ends."""
        with self._lock:
            queue = self._next_queue()
            return queue[0][0] if queue else math.inf

    def _next_queue(self) -> _Queue | None:
        is_full = len(self._active) >= self._concurrency or len(self._abandoned) >= MAX_ABANDONED
        if is_full or self._is_closed:
            return None
        if not self._retries or self._active_retries >= max(self._concurrency // 2, 1):
            return self._healthy
        is_healthy_first = self._healthy and self._healthy[0] < self._retries[0]
        return self._healthy if is_healthy_first else self._retries

    def _may_start(self, key: Key, time: float) -> bool:
        """Return whether a due key may start. If not, it is queued again only if it may later."""
        if self._owned[key.partition].remaining() <= 0:
            return False
        leaving_since = self._leaving_since.get(key.partition)
        if leaving_since is None:
            return True
        is_delayed = any(
            turn.began <= self._leaving_since.get(turn.key.partition, -math.inf)
            or self._has_former_token(turn)
            for turn in self._active.values()
        )
        if not is_delayed or key.duration == math.inf:
            return False
        resumes = leaving_since + max(RESUME_AFTER, RESUME_FACTOR * key.duration)
        if time < resumes:
            self._enqueue(key, resumes)
            return False
        return True

    def start(self, turn: Turn) -> bool:
        """Return whether a round that has been taken may begin. If so, call `end` after it."""
        with self._lock:
            turn.has_started = not self._is_closed
            return turn.has_started

    def end(self, turn: Turn, *, has_failed: bool) -> None:
        """Record the end of a round, and queue its key again."""
        with self._lock:
            self._abandon_overdue()
            if self._abandoned.pop(turn.key.text, None) is None:
                self._deactivate(turn)
            else:
                has_failed = True
            key = self._keys.get(turn.key.text)
            if key is None or key.partition not in self._owned:
                return
            time = now()
            key.duration = math.inf if has_failed else time - turn.began
            key.failures = key.failures + 1 if has_failed else 0
            if has_failed:
                self._failing.add(key)
            else:
                self._failing.discard(key)
            if self._pause is not None:
                self._enqueue(key, time + _delay(self._pause, key.failures))

    def _deactivate(self, turn: Turn) -> None:
        del self._active[turn.key.text]
        self._active_retries -= turn.is_retry

    def _abandon_overdue(self) -> None:
        began_before = now() - self._timeout
        while self._active and (turn := next(iter(self._active.values()))).began < began_before:
            self._deactivate(turn)
            self._abandoned[turn.key.text] = turn

    # Reads.

    def is_idle(self) -> bool:
        """Return whether no round is queued or awaited."""
        with self._lock:
            return not (self._healthy or self._retries or self._active)

    def abandoned(self) -> list[Turn]:
        """Return the rounds that are still running after their timeout."""
        with self._lock:
            self._abandon_overdue()
            return list(self._abandoned.values())

    def delaying(self, seconds: float) -> Turn | None:
        """Return the oldest round for which a handover has been waiting that long."""
        with self._lock:
            before = now() - seconds
            earliest = min(self._leaving_since.values(), default=math.inf)
            for turn in self._active.values():
                since = earliest if self._has_former_token(turn) else math.inf
                if self._leaving_since.get(turn.key.partition, since) <= before:
                    return turn
            return None

    def failing(self, limit: int) -> list[str]:
        """Return the first keys, in the order of their texts, whose last round has failed."""
        with self._lock:
            return heapq.nsmallest(limit, (key.text for key in self._failing))

    def counts(self) -> Counts:
        """Count the keys of the partitions that this worker has."""
        with self._lock:
            self._abandon_overdue()
            due_before = now() - self._timeout
            late = sum(turn.key.partition in self._owned for turn in self._abandoned.values())
            for queue in self._healthy, self._retries:
                if queue and queue[0][0] < due_before:
                    late += sum(due < due_before and key.ticket == it for due, it, key in queue)
            keys = sum(len(self._by_partition[partition]) for partition in self._owned)
            return Counts(keys=keys, failing=len(self._failing), overdue=late)


def _delay(pause: float, failures: int) -> float:
    """Return the seconds until a key's next round."""
    if not failures:
        return pause
    backoff: float = min(max(pause, MIN_BACKOFF) * 2 ** min(failures - 1, 8), MAX_BACKOFF)
    return max(pause, backoff * jitter.uniform(0.75, 1.0))
