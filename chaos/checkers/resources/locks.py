"""Lock checks that complement the linearizability search.

The mutual exclusion check always reaches a verdict, even if the search is undecided. The search
does not check repeated grants, lease lengths or the client library's view of a lock.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import CLOCKS_HONEST, Clocks, clocks_of, is_leap
from chaos.checkers.common.lifetimes import Lifetime, overlaps, session_lifetimes
from chaos.checkers.common.responses import (
    SIMPLE_OWNER,
    check_result,
    may_have_held,
    session_of,
    token_of,
)
from chaos.checkers.recovery import windows
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, SECOND, History, Operation

ROUNDING = 0.002
"""Tolerance for rounded durations, in seconds."""


def check(history: History) -> Iterator[Violation]:
    """Check mutual exclusion, repeated grants and the length of granted leases."""
    for name, grants in _grants(history).items():
        for first, second in overlaps(list(grants.values())):
            text = f"lock {name} had two holders at once: {first.name} and {second.name}"
            yield Violation("two holders", text, evidence(*first.witness(), *second.witness()))
        for grant in grants.values():
            first_grant, *others = (op for op in grant.alive if op.kind == "lock.acquire")
            # Concurrent requests of one holder share a grant; a later request must be rejected.
            for other in others:
                if first_grant.end < other.begin:
                    text = f"{grant.name} of lock {name} was granted twice"
                    yield Violation("token repeated", text, evidence(first_grant, other))
    clocks = clocks_of(history)
    for acquires in acquires_of(history).values():
        yield from _lease_as_requested(acquires, clocks)


def _grants(history: History) -> dict[str, dict[int, Lifetime]]:
    """Return the lifetimes of all acknowledged grants, by lock and token."""
    locks: dict[str, dict[int, Lifetime]] = defaultdict(dict)
    clocks, sessions, requested = (
        clocks_of(history),
        session_lifetimes(history),
        acquires_of(history),
    )
    for item in history.of("lock.acquire"):
        name, token, session = str(item.arguments["name"]), token_of(item), session_of(item)
        if not item.ok or token is None:
            continue
        lifetime = locks[name].setdefault(token, Lifetime(f"token {token}", clocks=clocks))
        lifetime.parent = None if session is None else sessions.get(session)
        lifetime.alive.append(item)
        _lease(lifetime, item)
        left = item.answer.get("expires_in")
        if left is not None and "ttl" not in item.arguments:
            # Even without a TTL, a request inherits the lease of a queue entry that it joins.
            earlier = requested[name, str(item.arguments["owner"]), session].unacked_leases
            if any(begin <= item.end and left <= ttl for begin, ttl in earlier):
                lifetime.leases.append((item, float(left)))
    for item in history.of("lock.check", "lock.refresh", "lock.release"):
        grant = locks[str(item.arguments["name"])].get(int(item.arguments["token"]))
        if grant is None or not item.may_have_run:
            continue
        if check_result(item) if item.kind == "lock.check" else item.ok:
            grant.alive.append(item)
        if item.kind == "lock.refresh":
            _lease(grant, item)
        elif item.kind == "lock.release":
            grant.enders.append(item)
    return locks


def _lease(lifetime: Lifetime, item: Operation) -> None:
    requested = item.arguments.get("ttl")
    if requested is not None:
        # A request that joins its holder's queue entry inherits that entry's lease.
        lifetime.leases.append(
            (item, min(float(requested), float(item.answer.get("expires_in", requested))))
        )
    elif item.kind == "lock.refresh" and lifetime.leases:
        lifetime.leases.append((item, lifetime.leases[0][1]))


@dataclass(slots=True)
class Acquires:
    """One holder's acquires of one lock that may have been granted.

    Args:
        unacked: invocation time of the first unacknowledged request.
        unacked_leases: invocation time and TTL of each unacknowledged request with a TTL.
        refused_waits: rejected waits; other requests may have joined their queue entry.
    """

    requests: list[Operation] = field(default_factory=list)
    unacked: int = FOREVER
    unacked_leases: list[tuple[int, float]] = field(default_factory=list)
    refused_waits: list[Operation] = field(default_factory=list)

    def record(self, item: Operation) -> None:
        self.requests.append(item)
        if not item.ok:
            self.unacked = min(self.unacked, item.begin)
            ttl = item.arguments.get("expire" if item.kind == "simple.lock" else "ttl")
            if ttl is not None:
                self.unacked_leases.append((item.begin, float(ttl)))


AcquiresByHolder = dict[tuple[str, str, int | None], Acquires]


@per_history
def acquires_of(history: History) -> AcquiresByHolder:
    """Group the acquires by lock, owner and session."""
    requested: AcquiresByHolder = defaultdict(Acquires)
    for item in history.of("lock.acquire", "simple.lock"):
        waited = item.outcome == "refused" and bool(item.arguments.get("wait"))
        if waited or may_have_held(item):
            name = item.arguments["name" if item.kind == "lock.acquire" else "key"]
            owner = item.arguments["owner"] if item.kind == "lock.acquire" else SIMPLE_OWNER
            acquires = requested[str(name), str(owner), session_of(item)]
            if may_have_held(item):
                acquires.record(item)
            else:
                acquires.refused_waits.append(item)
    return requested


def _lease_as_requested(acquires: Acquires, clocks: Clocks) -> Iterator[Violation]:
    """Check that each lease is as long as requested, unless inherited from an earlier request.

    If a waiter's node learns of the grant from a snapshot, it reports only the remaining time. The
    lease must still not end early.
    """
    for item in acquires.requests:
        requested, got = item.arguments.get("ttl"), item.answer.get("expires_in")
        if not item.ok or requested is None or got is None or session_of(item) is not None:
            continue
        if got >= requested - ROUNDING or acquires.unacked <= item.end:
            continue
        kept = got >= 0 and item.end + got * SECOND >= clocks.earliest_expiry(item.begin, requested)
        if not (kept and item.arguments.get("wait")):
            text = f"a lease of {requested:g} s was requested, but {got:g} s were granted"
            yield Violation("lease too short", text, evidence(item))


CALLER_PAUSED = "pause-client"


def check_client_library(history: History) -> Iterator[Violation]:
    """Check that the client library never reports two holders at once, and that tokens increase.

    The library reports a lock as held until its lease may expire by the client's clock. That is
    reliable while the process runs and clocks drift by at most 1%. Otherwise only tokens order the
    holders.
    """
    held: dict[str, list[Operation]] = defaultdict(list)
    for item in history.of("native.hold"):
        held[str(item.arguments["name"])].append(item)
    honest = history.run.get(CLOCKS_HONEST) is not False
    excused = [fault.at for fault in history.faults if is_leap(fault)]
    paused = [window for window in windows(history) if window.kind == CALLER_PAUSED]
    for name, holds in held.items():
        last = holds[0]
        for item in holds[1:]:
            if item.arguments["token"] <= last.arguments["token"]:
                text = f"{name} was held with token {item.arguments['token']} after a greater one"
                yield Violation("tokens decrease", text, evidence(last, item))
            stopped = any(
                window.begin <= last.end and window.end >= last.begin for window in paused
            ) or any(last.begin <= at <= item.begin for at in excused)
            if last.end != FOREVER and item.begin < last.end and honest and not stopped:
                text = f"two clients considered {name} held at the same time"
                yield Violation("two holders in the client library", text, evidence(last, item))
            last = item
