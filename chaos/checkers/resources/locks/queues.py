"""Checker for lock queues: first in, first out, correct lengths and bounded waits.

Responses report a queue's length but not its members. Membership is inferred in two cases. If the
length equals the number of possible waiters, all of them are queued. A waiter that timed out was
queued for its full wait before the response. Such waiters must be counted and must not be
overtaken. A request with an idempotency key is only ever a possible waiter.

A wait must not last much longer than requested, unless cluster time stopped (see `cluster_time`) or
the waiter's node was partitioned or paused.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import accumulate

from chaos.checkers.common.clocks import Clocks, clocks_of
from chaos.checkers.common.cluster_time import LOST_FRACTION, WRITES, ElapsedTime, cluster_time
from chaos.checkers.common.responses import READS, is_stale
from chaos.checkers.recovery import client_pauses
from chaos.checkers.resources.locks.requests import (
    Holder,
    has_key,
    holder_of,
    is_shown_closed,
    requests_by_lock,
)
from chaos.checkers.resources.rings.model import RESTORED
from chaos.checkers.revisions import appends
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, SECOND, History, Operation

OVERTAKEN = "not first come first served"
TOO_MANY = "queue too long"
TOO_FEW = "queue too short"
CUT_SHORT = "wait cut short"
NO_CAUSE = "refused without a cause"
NOT_ANSWERED = "wait not timed out"

LINGERS = 120 * SECOND
"""Nanoseconds beyond its wait that a request with an unknown outcome may stay queued. Nodes give up
after seconds, and no fault delays messages for minutes.
"""
LATE = 4.0
"""Seconds allowed for reporting a timeout: one for the cluster to notice, the rest for transit."""


@dataclass(slots=True)
class Queue:
    """Operations on one lock's queue, in invocation order.

    Args:
        waits: acquires that may have been queued.
        grants: successful acquires.
        observations: operations with the queue length that they reported.
    """

    name: str
    waits: list[Operation] = field(default_factory=list)
    grants: list[Operation] = field(default_factory=list)
    observations: list[tuple[Operation, int]] = field(default_factory=list)


def check(history: History) -> Iterator[Violation]:
    clocks, entries = clocks_of(history), Entries(history)
    for name, requests in requests_by_lock(history).items():
        queue = _queue(name, requests)
        yield from _not_too_long(queue)
        timed_out = list(_timed_out(queue, clocks))
        yield from _cut_short(queue, timed_out)
        yield from _not_too_short(queue, timed_out, entries)
        yield from _in_order(queue, [*_seen_in_queue(queue, clocks), *timed_out])
        yield from _free_but_refused(requests, is_restored=bool(history.run.get(RESTORED)))
    yield from _waits_end(history)


def _queue(name: str, requests: list[Operation]) -> Queue:
    queue = Queue(name)
    for item in requests:
        if item.kind == "lock.acquire" and item.ok:
            queue.grants.append(item)
        if item.kind == "lock.acquire" and item.arguments.get("wait"):
            queue.waits.append(item)
        elif "queue" in item.answer and (item.ok or item.slug == "lock-held"):
            # This skips waiters, because the length reported to a waiter excludes that waiter.
            queue.observations.append((item, int(item.answer["queue"])))
    return queue


def _not_too_long(queue: Queue) -> Iterator[Violation]:
    """Check that the queue is not longer than the number of possible waiters."""
    at = 0
    waiting: list[Operation] = []
    lingering: dict[Holder, int] = {}
    for item, count in queue.observations:
        if not count:
            continue
        while at < len(queue.waits) and queue.waits[at].begin <= item.end:
            other = queue.waits[at]
            if _may_linger(other):
                lingering.setdefault(holder_of(other), other.begin)
            else:
                waiting.append(other)
            at += 1
        waiting = [other for other in waiting if other.end >= item.begin]
        holders = {holder_of(other) for other in waiting}.union(lingering)
        if count > len(holders):
            text = (
                f"{queue.name} reported {count} waiters, but at most {len(holders)} can have waited"
            )
            yield Violation(TOO_MANY, text, evidence(*waiting[:3], item))


@dataclass(frozen=True, slots=True)
class QueueEntry:
    """A request that was certainly queued.

    Args:
        since: any acquire invoked after this time is behind it.
        until: it waited at least until this time, unless granted.
        observation: the operation that proves it was queued, if any.
    """

    waiter: Operation
    since: int
    until: int
    observation: Operation | None = None


def _timed_out(queue: Queue, clocks: Clocks) -> Iterator[QueueEntry]:
    """Yield the waits that timed out; each was in the log a full wait before its response."""
    for item in queue.waits:
        if item.slug == "lock-held" and not has_key(item):
            until = clocks.earliest_expiry(item.begin, float(item.arguments["wait"]))
            yield QueueEntry(item, item.end - (until - item.begin), until)


def _cut_short(queue: Queue, timed_out: list[QueueEntry]) -> Iterator[Violation]:
    for entry in timed_out:
        item = entry.waiter
        if item.end < entry.until:
            text = (
                f"a wait of {item.arguments['wait']:g} s for {queue.name} was refused"
                f" after {(item.end - item.begin) / 1e9:.2f} s"
            )
            yield Violation(CUT_SHORT, text, evidence(item))


class Entries:
    """Acknowledged operations that each have their own log entry."""

    def __init__(self, history: History) -> None:
        entries = [item for item in history.operations if item.ok and appends(item)]
        self._begins = [item.begin for item in entries]
        ends = accumulate((item.end for item in reversed(entries)), min)
        self._earliest = list(ends)[::-1]

    def first_after(self, moment: int) -> int:
        """Return the earliest response to an operation invoked after `moment`.

        By then, all earlier log entries are visible to every client.
        """
        at = bisect_right(self._begins, moment)
        return self._earliest[at] if at < len(self._earliest) else FOREVER


def _not_too_short(
    queue: Queue, timed_out: list[QueueEntry], entries: Entries
) -> Iterator[Violation]:
    """Check that the reported length includes all known waiters."""
    begins = [item.begin for item, _ in queue.observations]
    there: dict[int, list[Operation]] = defaultdict(list)
    for entry in timed_out:
        if entry.since < entry.until and queue.observations:
            seen = entries.first_after(entry.since)
            for at in range(bisect_right(begins, seen), bisect_right(begins, entry.until)):
                if queue.observations[at][0].end < entry.until:
                    there[at].append(entry.waiter)
    for at, waiters in there.items():
        item, count = queue.observations[at]
        if count < len({holder_of(waiter) for waiter in waiters}):
            text = f"{queue.name} reported {count} waiters, but more were queued"
            yield Violation(TOO_FEW, text, evidence(*waiters[:3], item))


def _in_order(queue: Queue, queued: list[QueueEntry]) -> Iterator[Violation]:
    """Check that no later request overtakes a known waiter."""
    begins = [item.begin for item in queue.grants]
    for entry in queued:
        waiter = entry.waiter
        own = waiter.answer["token"] if waiter.ok else None
        if own is None and waiter.slug != "lock-held":
            continue
        for at in range(bisect_right(begins, entry.since), bisect_right(begins, waiter.end)):
            other = queue.grants[at]
            if holder_of(other) == holder_of(waiter):
                continue
            passed = other.answer["token"] < own if own is not None else other.end < entry.until
            if passed and not _may_have_joined(queue, other):
                winner, loser = holder_of(other).owner, holder_of(waiter).owner
                text = f"{winner} got {queue.name}, though {loser} was already waiting for it"
                yield Violation(OVERTAKEN, text, evidence(waiter, entry.observation, other))


def _may_have_joined(queue: Queue, item: Operation) -> bool:
    """Return whether the request may have joined an earlier queue entry of its holder."""
    return any(
        other is not item
        and holder_of(other) == holder_of(item)
        and other.begin <= item.end
        and _may_wait_until(other) >= item.begin
        for other in queue.waits
    )


def _seen_in_queue(queue: Queue, clocks: Clocks) -> Iterator[QueueEntry]:
    """Yield the waiters that a reported queue length identifies unambiguously."""
    at = 0
    waiting: list[tuple[Operation, int]] = []
    identified: set[str] = set()
    for item, count in sorted(queue.observations, key=lambda observation: observation[0].end):
        while at < len(queue.waits) and queue.waits[at].begin <= item.end:
            waiting.append((queue.waits[at], _may_wait_until(queue.waits[at])))
            at += 1
        if not count:
            continue
        # Keep ended waits: an observation that was invoked earlier may still need them.
        waiting = [pair for pair in waiting if pair[1] >= item.begin - LINGERS]
        by_holder: dict[Holder, list[Operation]] = defaultdict(list)
        for other, until in waiting:
            if until >= item.begin:
                by_holder[holder_of(other)].append(other)
        if len(by_holder) != count:
            continue
        for requests in by_holder.values():
            # With several requests of one holder, it is unknown which created the entry.
            waiter = requests[0]
            if len(requests) == 1 and waiter.id not in identified and not has_key(waiter):
                identified.add(waiter.id)
                wait = float(waiter.arguments["wait"])
                yield QueueEntry(waiter, item.end, clocks.earliest_expiry(waiter.begin, wait), item)


def _may_linger(item: Operation) -> bool:
    """Return whether a wait may outlast its request. With a key, it is kept for a retry."""
    return item.outcome == "unknown" or (has_key(item) and not item.ok)


def _may_wait_until(item: Operation) -> int:
    if not _may_linger(item):
        return item.end
    return item.begin + int(item.arguments["wait"] * SECOND) + LINGERS


def _free_but_refused(requests: list[Operation], *, is_restored: bool) -> Iterator[Violation]:
    """Check that a lock is only refused because of a holder, an earlier waiter or a restore."""
    for item in requests:
        if item.slug != "lock-held" or item.answer.get("queue") != 0:
            continue
        free = not item.arguments.get("wait") and item.answer.get("holders") == []
        is_closed = is_restored and is_shown_closed(item)  # `model` checks until when
        if (free and not is_closed) or item.answer.get("reason") == "queued":
            text = "an acquire was rejected in favour of a waiter, but the queue was empty"
            yield Violation(NO_CAUSE, text, evidence(item))


def _waits_end(history: History) -> Iterator[Violation]:
    """Check that waits time out on time."""
    waits = [
        item
        for item in history.of("lock.acquire", "election.campaign", "transaction.read")
        if item.arguments.get("wait") and _took_too_long(item)
    ]
    if not waits:
        return
    elapsed = cluster_time(history)
    nodes = {node: _served(history, node) for node in {item.node for item in waits}}
    paused = client_pauses(history)
    for item in waits:
        if any(window.begin <= item.end and window.end >= item.begin for window in paused):
            continue
        wait = float(item.arguments["wait"])
        passed = min(
            elapsed.between(item.begin, item.end), nodes[item.node].between(item.begin, item.end)
        )
        if passed * (1 - LOST_FRACTION) > wait + LATE:
            outcome = item.slug or item.outcome
            text = (
                f"a wait of {wait:g} s took {(item.end - item.begin) / 1e9:.1f} s ({outcome}) while"
                f" {item.node} served other requests"
            )
            yield Violation(NOT_ANSWERED, text, evidence(item))


def _took_too_long(item: Operation) -> bool:
    if item.end == FOREVER or item.outcome == "never-sent":
        return False
    return item.end - item.begin > (float(item.arguments["wait"]) + LATE) * SECOND


def _served(history: History, node: str) -> ElapsedTime:
    """Return the time during which a node's responses prove that it was up to date."""
    return ElapsedTime(
        item
        for item in history.operations
        if item.ok
        and item.node == node
        and (item.kind in WRITES or item.kind in READS)
        and not is_stale(item)
    )
