"""A lease lasts as long as a response says, counted from when the node sends it.

A release, a revocation and a later change of the lease void the promise. Nothing that happens
between the nodes does, because a user cannot see it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.responses import is_stale
from chaos.history import SECOND, Invoke, Result
from chaos.simulation.judges.base import LEASES, Judge
from chaos.simulation.judges.safety.allowances import LEASE_TOLERANCE
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.violation import Violation
from raftcoord.commands import Granted, Refreshed

Lease = tuple[str, int]
"""("grant", token) or ("session", id)."""


class _Promise(NamedTuple):
    """A response's statement that a lease lasts `seconds` from the virtual time `since`."""

    since: float
    seconds: float
    revision: int
    request: str

    @property
    def until(self) -> float:
        return self.since + self.seconds


class PromisedLeases(Judge):
    """Comparison of each `expires_in` with the time at which the first node applies the expiry."""

    def __init__(self) -> None:
        self._index = 0
        self._requests: dict[str, Invoke] = {}
        self._sent: dict[tuple[str, str], float] = {}
        self._promises: dict[Lease, list[_Promise]] = defaultdict(list)
        self._changed: dict[Lease, int] = {}
        self._expired: dict[Lease, float] = {}

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        if target not in self.world.hosts:
            self._sent[source, target] = sent

    def invoked(self, time: float, line: Invoke) -> None:
        self._requests[line.id] = line

    def completed(self, time: float, line: Result) -> None:
        request = self._requests.pop(line.id)
        if line.outcome != "ok" or is_stale(request):
            return
        for lease, seconds in _stated(request, line.answer):
            since = self._sent_at(request)
            self._promises[lease].append(_Promise(since, seconds, line.revision or 0, line.id))
            if lease in self._expired:
                self._check(lease)

    def _sent_at(self, request: Invoke) -> float:
        host = request.client.partition(".")[0]
        return self._sent.get((request.node, host), request.at / SECOND)

    def applied(self, entry: AppliedEntry) -> None:
        if entry.index <= self._index:
            return
        self._index = entry.index
        for single in entry.result.each():
            if isinstance(single.reply, Granted | Refreshed):
                self._changed["grant", single.reply.token] = single.revision
        for kind, key, data in entry.result.events:
            if kind == "lock.released":
                has_expired = data.reason == "expired" or ("session", data.session) in self._expired
                self._ended(("grant", data.token), entry.time, has_expired)
            elif kind == "session.ended":
                self._ended(("session", int(key)), entry.time, data.reason == "expired")

    def _ended(self, lease: Lease, time: float, has_expired: bool) -> None:
        if has_expired:
            self._expired[lease] = time
            self._check(lease)

    def _check(self, lease: Lease) -> None:
        ended = self._expired[lease]
        for promise in self._promises.pop(lease, ()):
            seconds = promise.seconds - LEASE_TOLERANCE
            if seconds <= 0 or ended >= promise.until:
                continue
            if promise.revision < self._changed.get(lease, 0):
                continue
            clocks = clocks_of(self.world.history())
            if ended * SECOND < clocks.earliest_expiry(round(promise.since * SECOND), seconds):
                text = (
                    f"the response to {promise.request} gave {lease[0]} {lease[1]} another"
                    f" {promise.seconds:g} s, but it expired after {ended - promise.since:.3f} s"
                )
                raise Violation(LEASES, text)


def _stated(request: Invoke, answer: dict[str, Any]) -> Iterator[tuple[Lease, float]]:
    """Yield the leases whose remaining seconds a response states."""
    holders = answer.get("holders")  # a transaction has a count of that name
    for shown in (answer, *(holders if isinstance(holders, list) else ())):
        if (seconds := shown.get("expires_in")) is None:
            continue
        if request.kind.startswith("session."):
            yield ("session", shown.get("id") or request.arguments["id"]), seconds
        elif "token" in shown:
            yield ("grant", shown["token"]), seconds
