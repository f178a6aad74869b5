"""Cluster time advances at the rate of the leader's clock.

Lease guarantees are stated in cluster time; this judge ties them to elapsed time. Between two
appends, cluster time advances by at most the elapsed time plus the tolerated clock error. Under one
leader that was not paused, it also advances no less. A pause adds at most one clock step.

The exception is a stall: while an entry waits and nothing commits, cluster time must stop after a
second, or after a few times as long as recent commits took.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Any

from msgspec import msgpack

from chaos.simulation.judges.base import LEASES, Judge
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.violation import Violation
from raftcoord.commands import FoundCluster
from raftcoord.consensus.raft.core import HEADER, REGULAR
from raftcoord.consensus.rules.clock import MAX_STEP

RATE_ERROR = 0.01
SLACK = 15.0
"""Allowance in ms for rounding and for time learned from a heartbeat."""
MAX_LAG = 60.0
"""Milliseconds by which a timestamp may lag: one loop iteration."""
TICK = 0.5
"""Virtual seconds between ticks; any longer pause is detected."""
STALL, STALL_FACTOR = 1.0, 3
"""Seconds without a commit, and multiples of a recent commit's duration, that make a stall."""
RECENT = 10.0
"""Virtual seconds before a stall in which a commit counts as recent."""
_FOUNDING = msgpack.encode(FoundCluster.__struct_config__.tag)


@dataclass
class _Leadership:
    """Timestamps of one leader in one term.

    Attributes:
        idle_at: the last time at which no proposal was seen in its queue.
        queued_at: the first time since then at which one was, such as during a transfer.
        base: (time, timestamp) of the first append since the last pause.
        newest: (time, timestamp) of the latest append.
        stopped: number of ticks since `newest` at which the leader was paused.
        stretches: number of separate pauses since `newest`.
    """

    term: int
    idle_at: float
    queued_at: float = inf
    base: tuple[float, int] | None = None
    newest: tuple[float, int] | None = None
    stopped: int = 0
    stretches: int = 0


class ClusterTime(Judge):
    """Comparison of each entry's timestamp with the time of its first append."""

    def __init__(self) -> None:
        self._last = (0, 0)
        self._lowest = inf
        self._leaderships: dict[str, _Leadership] = {}
        self._was_stopped: set[str] = set()
        self._term = self._applied = 0
        self._waiting: dict[int, float] = {}
        """Since when each entry that no member has applied has waited at its last leader."""
        self._stall: tuple[float, int] | None = None
        """(time, timestamp) of the first append since the last commit."""
        self._commits: deque[tuple[float, float]] = deque()
        """(time, duration) of recent commits."""

    def role(self, time: float, member: str, role: str, term: int) -> None:
        leadership = self._leaderships.get(member)
        if role == "leader":
            self._term = max(self._term, term)
        if role != "leader":
            self._leaderships.pop(member, None)
        elif leadership is None or leadership.term != term:
            self._leaderships[member] = _Leadership(term, time)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._leaderships.pop(member, None)

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        if (leadership := self._leaderships.get(target)) is not None:
            self._note_queue(time, target, leadership)

    def _note_queue(self, time: float, member: str, leadership: _Leadership) -> None:
        """Record whether proposals wait to be appended, which counts towards a stall."""
        if self.world.hosts[member].node.raft.proposals.queue.count:
            leadership.queued_at = min(leadership.queued_at, time)
            if time - leadership.idle_at > STALL * (1 - RATE_ERROR) - TICK:
                leadership.base = None
        else:
            leadership.idle_at, leadership.queued_at = time, inf

    def tick(self, time: float, world: Any) -> None:
        for member, leadership in self._leaderships.items():
            if not world.hosts[member].paused:
                self._note_queue(time, member, leadership)
                self._was_stopped.discard(member)
                continue
            leadership.base = None
            leadership.stopped += 1
            if member not in self._was_stopped:
                self._was_stopped.add(member)
                leadership.stretches += 1

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        leadership = self._leaderships.get(member)
        leads = leadership is not None and leadership.term == term
        copied = (term, index) <= self._last and not leads
        if leadership is not None and leads and term == self._term:
            self._waiting[index] = leadership.idle_at if leadership.queued_at < time else time
        if copied or command[:1] != REGULAR or not self.world.clocks_honest:
            return
        stamp = int.from_bytes(command[1:HEADER], "big")
        if (term, index) > self._last:
            self._last = (term, index)
            self._check_ahead(time, stamp, index)
            if term == self._term and self._stall is None:
                self._stall = (time, stamp)
        # The leader appends a cluster's first command before its clock starts. The clock of a
        # deposed leader stops, because its entries do not commit.
        if leadership is not None and leads and term == self._term and _FOUNDING not in command:
            self._check_pace(time, stamp, member, leadership)

    def applied(self, entry: AppliedEntry) -> None:
        time, index = entry.time, entry.index
        if index <= self._applied:
            return
        if self._stall is not None and time - self._stall[0] > STALL:
            self._end_stall(time, *self._stall)
        self._applied, self._stall = index, None
        self._commits.append((time, took := time - self._waiting.pop(index, time)))
        while self._commits[0][0] < time - RECENT - took:
            self._commits.popleft()
        if took > STALL * (1 - RATE_ERROR):
            for leadership in self._leaderships.values():
                leadership.base = None

    def _end_stall(self, time: float, began: float, stamp: int) -> None:
        """Let the next timestamps show that the clock has stopped in time."""
        slowest = max((took for _, took in self._commits), default=0.0)
        reached = stamp + max(STALL, STALL_FACTOR * slowest) * 1000 * (1 + RATE_ERROR) + MAX_LAG
        self._lowest = min(self._lowest, reached - time * 1000 * (1 + RATE_ERROR))

    def _check_ahead(self, time: float, stamp: int, index: int) -> None:
        ahead = stamp - time * 1000 * (1 + RATE_ERROR)
        if ahead > self._lowest + SLACK:
            text = (
                f"entry {index} is stamped {stamp} ms: cluster time ran {ahead - self._lowest:.0f}"
                f" ms ahead of a clock that is fast by {RATE_ERROR:.0%}, and stops in a stall"
            )
            raise Violation(LEASES, text)
        self._lowest = min(self._lowest, ahead)

    def _check_pace(self, time: float, stamp: int, member: str, leadership: _Leadership) -> None:
        leader = f"{member}, which leads term {leadership.term},"
        if leadership.newest is not None and leadership.stretches == 1 and leadership.stopped > 1:
            ran = time - leadership.newest[0] - (leadership.stopped - 1) * TICK
            most = max(ran, 0.0) * 1000 * (1 + RATE_ERROR) + MAX_STEP + SLACK
            if stamp - leadership.newest[1] > most:
                text = (
                    f"{leader} was paused and lets {stamp - leadership.newest[1]} ms pass at once"
                )
                raise Violation(LEASES, text)
        leadership.newest, leadership.stopped, leadership.stretches = (time, stamp), 0, 0
        waited = time - self._waiting.get(self._applied + 1, time)
        if leadership.base is None or waited > STALL * (1 - RATE_ERROR):
            leadership.base = (time, stamp)
            return
        since, first = leadership.base
        least = (time - since) * 1000 * (1 - RATE_ERROR) - MAX_LAG
        if stamp - first < least:
            text = f"{leader} lets {stamp - first} ms pass in {time - since:.3f} s"
            raise Violation(LEASES, text)
