"""Cluster time advances at the rate of the leader's clock.

Lease guarantees are stated in cluster time; this judge ties them to elapsed time. Between two
appends, cluster time advances by at most the elapsed time. Under one leader that was not paused, it
also advances no less. A pause adds at most one clock step.

The exception is a stall: while an entry waits and nothing commits, cluster time must stop after a
second, or after three usual commits. Disks are slow if two commits in a row were slow. A single
slow commit was itself a stall, and must not make the next stall cost more.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass
from math import inf
from typing import Any, NamedTuple

from msgspec import msgpack

from chaos.simulation.judges.base import LEASES, Judge
from chaos.simulation.judges.safety import allowances
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.violation import Violation
from raftcoord.commands import FoundCluster, RaiseLevel
from raftcoord.consensus.raft.core import HEADER, REGULAR

RATE_ERROR = allowances.RATE_ERROR
ROUNDING = 2.0
"""Resolution of the difference of two timestamps, in ms; not an allowance."""
TICK = 0.5
"""Virtual seconds between ticks, at which queues and pauses are sampled; not an allowance."""
_OPENING = [msgpack.encode(kind.__struct_config__.tag) for kind in (FoundCluster, RaiseLevel)]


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


class _Commit(NamedTuple):
    """The first application of an entry.

    Attributes:
        took: seconds for which the entry had waited.
        usual: seconds that both this commit and the one before it took, one after the other.
    """

    time: float
    took: float
    usual: float


class _Commits:
    """The durations of commits, from which the usual one follows."""

    def __init__(self) -> None:
        self._all: list[_Commit] = []

    def add(self, *, began: float, time: float) -> None:
        """Record a commit of an entry that has waited from `began` until `time`."""
        if self._all and self._all[-1].time == time and self._all[-1].took >= time - began:
            return  # it is part of the last commit
        # Entries that wait through the same stall count once: only the rest of this wait counts.
        pairs = (min(it.took, time - max(began, it.time)) for it in self._previous(began))
        self._all.append(_Commit(time, time - began, max(pairs, default=0.0)))

    def usual(self, began: float) -> float:
        """Return the seconds that commits usually took before an entry that waits since `began`."""
        return max((commit.usual for commit in self._previous(began)), default=0.0)

    def _previous(self, began: float) -> list[_Commit]:
        """Return the commits that a leader may take for the last one before a waiting entry.

        Commits overlap, so these are the last one before `began` and all since.
        """
        first = bisect_left(self._all, began, key=lambda commit: commit.time)
        return self._all[max(first - 1, 0) :]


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
        self._commits = _Commits()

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
            if allowances.may_stop_clock(time - leadership.idle_at + TICK):
                leadership.base = None
        else:
            leadership.idle_at, leadership.queued_at = time, inf

    def fault(self, time: float, name: str, detail: str) -> None:
        """Notice a pause that may end before the next tick."""
        for member, leadership in self._leaderships.items():
            if self.world.hosts[member].paused:
                leadership.base = None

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
        if copied or command[:1] != REGULAR or allowances.has_broken_clock(self.world):
            return
        stamp = int.from_bytes(command[1:HEADER], "big")
        if (term, index) > self._last:
            self._last = (term, index)
            self._check_ahead(time, stamp, index, is_deposed=term < self._term)
            if term == self._term and self._stall is None:
                self._stall = (time, stamp)
        # A leader founds the cluster or raises its level before its clock starts. The clock of a
        # deposed leader stops, because its entries do not commit.
        is_opening = any(tag in command for tag in _OPENING)
        if leadership is not None and leads and term == self._term and not is_opening:
            self._check_pace(time, stamp, member, leadership)

    def applied(self, entry: AppliedEntry) -> None:
        time, index = entry.time, entry.index
        if index <= self._applied:
            return
        began = self._waiting.pop(index, time)
        if self._stall is not None:
            self._end_stall(time, *self._stall, usual=self._commits.usual(began))
        self._applied, self._stall = index, None
        self._commits.add(began=began, time=time)
        if allowances.may_stop_clock(time - began):
            for leadership in self._leaderships.values():
                leadership.base = None

    def _end_stall(self, time: float, began: float, stamp: int, *, usual: float) -> None:
        """Let the next timestamps show that the clock has stopped in time."""
        cost = allowances.stall_cost(usual)
        if time - began > cost:
            reached = stamp + cost * 1000 * (1 + RATE_ERROR)
            self._lowest = min(self._lowest, reached - time * 1000 * (1 + RATE_ERROR))

    def _check_ahead(self, time: float, stamp: int, index: int, *, is_deposed: bool) -> None:
        ahead = stamp - time * 1000 * (1 + RATE_ERROR)
        if ahead > self._lowest + ROUNDING:
            text = (
                f"entry {index} is stamped {stamp} ms: cluster time ran {ahead - self._lowest:.0f}"
                f" ms ahead of a clock that is fast by {RATE_ERROR:.0%}, and stops in a stall"
            )
            raise Violation(LEASES, text)
        if not is_deposed:  # its clock has stopped, and its successor's runs on
            self._lowest = min(self._lowest, ahead)

    def _check_pace(self, time: float, stamp: int, member: str, leadership: _Leadership) -> None:
        leader = f"{member}, which leads term {leadership.term},"
        if leadership.newest is not None and leadership.stretches == 1 and leadership.stopped > 1:
            ran = time - leadership.newest[0] - (leadership.stopped - 1) * TICK
            most = (max(ran, 0.0) * (1 + RATE_ERROR) + allowances.PAUSE_COST) * 1000 + ROUNDING
            if stamp - leadership.newest[1] > most:
                text = (
                    f"{leader} was paused and lets {stamp - leadership.newest[1]} ms pass at once"
                )
                raise Violation(LEASES, text)
        leadership.newest, leadership.stopped, leadership.stretches = (time, stamp), 0, 0
        waited = time - self._waiting.get(self._applied + 1, time)
        if leadership.base is None or allowances.may_stop_clock(waited):
            leadership.base = (time, stamp)
            return
        since, first = leadership.base
        least = (time - since) * 1000 * (1 - RATE_ERROR) - ROUNDING
        if stamp - first < least:
            text = f"{leader} lets {stamp - first} ms pass in {time - since:.3f} s"
            raise Violation(LEASES, text)
