"""Link faults: partitions, latency, loss, corruption and delayed bytes.

A partition loses no data at first, because TCP retransmits: the bytes wait, in order. If it lasts
longer than `tcp_timeout`, both kernels drop the connection.
"""

import errno
import math
from collections.abc import Set
from random import Random

from chaos.simulation.runtime.endpoint import FIN, Endpoint, reset_error
from chaos.simulation.runtime.timeline import Timeline

RETRANSMIT_TIMEOUT = 0.2
"""Retransmission timeout in seconds (RFC 6298 with Linux's minimum RTO)."""

Direction = tuple[str, str]
"""Source and target host."""


class Links:
    """All connections of a simulation and the faults that affect them.

    Attributes:
        latency: minimum and maximum seconds per segment.
        tcp_timeout: seconds after which a partition breaks the connections across it.
        loss: probability that a segment is lost and retransmitted.
        loss_reset: probability that a segment breaks its connection instead of arriving.
        refused: the directions in which new connections are refused.
        lockstep: hosts with constant latency, so that requests sent together arrive together.
    """

    def __init__(self, loop: Timeline, latency: tuple[float, float], tcp_timeout: float) -> None:
        self.latency = latency
        self.tcp_timeout = tcp_timeout
        self.loss = 0.0
        self.loss_reset = 0.0
        self.lockstep: set[str] = set()
        self.refused: set[Direction] = set()
        self._loop = loop
        self._endpoints: dict[Endpoint, None] = {}
        self._cuts: dict[Direction, float] = {}
        self._slow: dict[Direction, float] = {}
        self._distances: dict[Direction, float] = {}
        self._narrow: dict[Direction, float] = {}
        self._damage: dict[Direction, Random] = {}

    @property
    def is_healthy(self) -> bool:
        """Whether no link fault is active."""
        faults = (self._cuts, self._slow, self._narrow, self._damage, self.loss, self.loss_reset)
        return not any(faults) and not any(end.is_late or end.held for end in self._endpoints)

    # Partitions.

    def cut(self, a: str, b: str, *, both: bool = True) -> None:
        """Block traffic from host `a` to host `b`, and back if `both`."""
        now = self._loop.time()
        for direction in ((a, b), (b, a)) if both else ((a, b),):
            self._cuts.setdefault(direction, now)
        for endpoint in self._between(a, b):
            wait = self.tcp_timeout * (1 + 0.2 * self._loop.rng.random())
            self._loop.later(now + wait, self._time_out, endpoint, now)

    def heal(self, a: str, b: str, *, both: bool = True) -> None:
        """Unblock `a` to `b`, and back if `both`. Delayed bytes arrive within a second."""
        directions = ((a, b), (b, a)) if both else ((a, b),)
        since = [self._cuts.pop(direction) for direction in directions if direction in self._cuts]
        if not since:
            return
        now = self._loop.time()
        for endpoint in self._between(a, b):
            wait = min(1.0, now - min(since)) * self._loop.rng.random()
            self._loop.later(now + wait, self._retransmit, endpoint)

    def is_cut(self, a: str, b: str) -> bool:
        """Return whether traffic from `a` to `b` is blocked."""
        return (a, b) in self._cuts

    def holds_bytes(self, hosts: Set[str]) -> bool:
        """Return whether a present or past fault delays bytes between two of these hosts."""
        ends = (end for end in self._endpoints if end.held or self._arrives_late(end))
        return any({end.host.name, end.peer.host.name} <= hosts for end in ends)

    def _arrives_late(self, source: Endpoint) -> bool:
        """Return whether a segment is under way that would delay one sent now on a healthy link."""
        distance = self._distances.get((source.host.name, source.peer.host.name), 0.0)
        # The factor is a margin, because keeping segments in order can postpone one slightly.
        return source.last_arrival > self._loop.time() + 2 * (self.latency[1] + distance)

    def heal_all(self, except_at: Set[str] = frozenset()) -> None:
        """End all link faults, except on the links of these hosts."""
        for faults in (self._slow, self._narrow, self._damage):
            for direction in list(filter(except_at.isdisjoint, faults)):
                del faults[direction]
        self.loss = self.loss_reset = 0.0
        for a, b in list(filter(except_at.isdisjoint, self._cuts)):
            self.heal(a, b)
        for endpoint in list(self._endpoints):
            if except_at.isdisjoint((endpoint.host.name, endpoint.peer.host.name)):
                self.deliver_held(endpoint)

    def _time_out(self, endpoint: Endpoint, since: float) -> None:
        ends = endpoint.host.name, endpoint.peer.host.name
        cuts = (self._cuts.get(ends), self._cuts.get(ends[::-1]))
        if any(cut is not None and cut <= since for cut in cuts):
            endpoint.break_off(timed_out())

    def _retransmit(self, source: Endpoint) -> None:
        target = source.peer
        if source.is_late or self.is_cut(source.host.name, target.host.name):
            return
        while source.held:
            target.receive(*source.held.popleft())
        if not source.is_open:
            self.carry_reset(source)  # replaces the reset lost in the partition

    # Latency and bandwidth.

    def slow(self, a: str, b: str, seconds: float, *, both: bool = False) -> None:
        """Add seconds to the latency from `a` to `b`; 0 ends it."""
        for direction in ((a, b), (b, a)) if both else ((a, b),):
            if seconds:
                self._slow[direction] = seconds
            else:
                self._slow.pop(direction, None)

    def place_apart(self, a: str, b: str, seconds: float) -> None:
        """Add seconds to the latency between two hosts for good. That is no fault."""
        self._distances[a, b] = self._distances[b, a] = seconds

    def delay(self, a: str, b: str) -> float:
        """Return the seconds that faults add from `a` to `b`; infinity if that link is unusable."""
        is_usable = not self.is_cut(a, b) and (a, b) not in self.refused
        return self._slow.get((a, b), 0.0) if is_usable else math.inf

    def narrow(self, a: str, b: str, rate: float) -> None:
        """Limit each connection from `a` to `b` to `rate` bytes per second; 0 lifts the limit."""
        if rate:
            self._narrow[a, b] = rate
        else:
            self._narrow.pop((a, b), None)

    def queueing_delay(self, a: str, b: str) -> float:
        """Return the seconds for which bytes from `a` to `b` have waited for bandwidth."""
        if (a, b) not in self._narrow or self.is_cut(a, b):
            return 0.0
        sent = [end.held[0][1] for end in self._between(a, b) if end.host.name == a and end.held]
        return self._loop.time() - min(sent) if sent else 0.0

    def time_to_arrive(self, a: str, b: str) -> float:
        """Return the seconds until all segments that are under way from `a` to `b` have arrived."""
        if self.is_cut(a, b):
            return 0.0
        now = self._loop.time()
        arrivals = [end.last_arrival for end in self._between(a, b) if end.host.name == a]
        return max([now, *arrivals]) - now

    def _drain(self, source: Endpoint) -> None:
        """Deliver the next segment queued on a bandwidth-limited link."""
        direction = source.host.name, source.peer.host.name
        if source.is_late or direction in self._cuts or not source.held:
            return
        source.peer.receive(*source.held.popleft())
        if source.held:
            rate = self._narrow.get(direction)
            wait = len(source.held[0][0]) / rate if rate else 0.0
            self._loop.later(self._loop.time() + wait, self._drain, source)

    def _latency(self, a: str, b: str) -> float:
        least, most = self.latency
        seconds = least + (most - least) * self._loop.rng.random()
        if a in self.lockstep or b in self.lockstep:
            seconds = most
        if self._slow or self._distances:
            seconds += self._slow.get((a, b), 0.0) + self._distances.get((a, b), 0.0)
        if self.loss and self._loop.rng.random() < self.loss:
            seconds += RETRANSMIT_TIMEOUT * (1 if self._loop.rng.random() < 0.8 else 3)
        return seconds

    # Resets and corruption.

    def reset(self, a: str, b: str) -> None:
        """Break all connections between two hosts."""
        for endpoint in self._between(a, b):
            self._break_soon(endpoint)

    def reset_all(self) -> None:
        """Break all connections."""
        for endpoint in list(self._endpoints):
            self._break_soon(endpoint)

    def _break_soon(self, endpoint: Endpoint) -> None:
        delay = self._latency(endpoint.host.name, endpoint.peer.host.name)
        self._loop.later(self._loop.time() + delay, endpoint.break_off, reset_error())

    def damage(self, a: str, b: str, rng: Random) -> None:
        """Flip a bit in the next segment from `a` to `b`, which TCP's weak checksum misses."""
        self._damage[a, b] = rng

    def cancel_damage(self, a: str, b: str) -> None:
        """Cancel a bit flip that has not happened yet."""
        self._damage.pop((a, b), None)

    # Late bytes of an old connection.

    def hold_back(self, a: str, b: str) -> list[Endpoint]:
        """Hold back traffic from `a` to `b` on existing connections; new ones are unaffected.

        Return the endpoints at `a`, for `abandon` and `deliver_held`.
        """
        ends = [e for e in self._endpoints if (e.host.name, e.peer.host.name) == (a, b)]
        for end in ends:
            end.is_late = True
        return ends

    def abandon(self, end: Endpoint) -> None:
        """Time out this end of a connection without notifying the other end."""
        end.break_off(timed_out())

    def deliver_held(self, end: Endpoint) -> None:
        """Deliver the held bytes if the peer is still open, then a reset if this end is closed."""
        if end.is_late:
            end.is_late = False
            self._retransmit(end)

    # Segments.

    def _deliver(self, source: Endpoint, data: bytes, sent: float) -> None:
        """Deliver, delay, corrupt or drop a segment or FIN, according to the active faults."""
        direction = source.host.name, source.peer.host.name
        if source.held or source.is_late or direction in self._cuts:
            source.held.append((data, sent))
        elif self.loss_reset and self._loop.rng.random() < self.loss_reset:
            source.break_off(reset_error())
            source.peer.break_off(reset_error())
        elif direction in self._narrow and data != FIN:
            source.held.append((data, sent))
            wait = len(data) / self._narrow[direction]
            self._loop.later(self._loop.time() + wait, self._drain, source)
        else:
            if direction in self._damage and data != FIN:
                data = _flipped(data, self._damage.pop(direction))
            source.peer.receive(data, sent)

    def carry_reset(self, source: Endpoint) -> None:
        """Deliver a reset to the peer, unless the link is cut."""
        when = self._loop.time() + self._latency(source.host.name, source.peer.host.name)
        self._loop.later(when, self._arrive_reset, source)

    def _arrive_reset(self, source: Endpoint) -> None:
        if not source.is_late and not self.is_cut(source.host.name, source.peer.host.name):
            source.peer.break_off(reset_error())

    def _between(self, a: str, b: str) -> list[Endpoint]:
        wanted = ((a, b), (b, a))
        return [e for e in self._endpoints if (e.host.name, e.peer.host.name) in wanted]


def timed_out() -> OSError:
    return TimeoutError(errno.ETIMEDOUT, "Connection timed out")


def _flipped(data: bytes, rng: Random) -> bytes:
    at = rng.randrange(len(data))
    return data[:at] + bytes((data[at] ^ 1 << rng.randrange(8),)) + data[at + 1 :]
