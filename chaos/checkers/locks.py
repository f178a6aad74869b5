"""Lock checks that complement the linearizability search.

The mutual exclusion check always reaches a verdict, even if the search is undecided. The search
does not check repeated grants, lease lengths or the client library's view of a lock.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.clocks import Clocks, clocks_of
from chaos.checkers.facts import (
    SIMPLE_OWNER,
    check_says,
    may_have_held,
    session_of,
    token_of,
)
from chaos.checkers.lives import Life, overlaps
from chaos.checkers.once import once
from chaos.checkers.sessions import session_lives
from chaos.checkers.violation import Violation, shown
from chaos.history import FOREVER, SECOND, History, Operation

ROUNDING = 0.002
"""Tolerance for rounded durations, in seconds."""


def judge(history: History) -> Iterator[Violation]:
    """Check mutual exclusion, repeated grants and the length of granted leases."""
    for name, grants in _grants(history).items():
        for first, second in overlaps(list(grants.values())):
            text = f"lock {name} had two holders at once: {first.name} and {second.name}"
            yield Violation("two holders", text, shown(*first.witness(), *second.witness()))
        for grant in grants.values():
            first_grant, *others = (op for op in grant.alive if op.kind == "lock.acquire")
            # Concurrent requests of one holder share a grant; a later request must be rejected.
            for other in others:
                if first_grant.end < other.begin:
                    text = f"{grant.name} of lock {name} was granted twice"
                    yield Violation("token repeated", text, shown(first_grant, other))
    clocks = clocks_of(history)
    for acquires in acquires_of(history).values():
        yield from _lease_as_asked(acquires, clocks)


def _grants(history: History) -> dict[str, dict[int, Life]]:
    """Return the lifetimes of all acknowledged grants, by lock and token."""
    locks: dict[str, dict[int, Life]] = defaultdict(dict)
    clocks, sessions, asked = clocks_of(history), session_lives(history), acquires_of(history)
    for item in history.of("lock.acquire"):
        name, token, session = str(item.arguments["name"]), token_of(item), session_of(item)
        if not item.ok or token is None:
            continue
        life = locks[name].setdefault(token, Life(f"token {token}", clocks=clocks))
        life.parent = None if session is None else sessions.get(session)
        life.alive.append(item)
        _lease(life, item)
        left = item.answer.get("expires_in")
        if left is not None and "ttl" not in item.arguments:
            # Even without a TTL, a request inherits the lease of a queue entry that it joins.
            earlier = asked[name, str(item.arguments["owner"]), session].unheard_leases
            if any(begin <= item.end and left <= ttl for begin, ttl in earlier):
                life.leases.append((item, float(left)))
    for item in history.of("lock.check", "lock.refresh", "lock.release"):
        grant = locks[str(item.arguments["name"])].get(int(item.arguments["token"]))
        if grant is None or not item.sent:
            continue
        if check_says(item) if item.kind == "lock.check" else item.ok:
            grant.alive.append(item)
        if item.kind == "lock.refresh":
            _lease(grant, item)
        elif item.kind == "lock.release":
            grant.enders.append(item)
    return locks


def _lease(life: Life, item: Operation) -> None:
    asked = item.arguments.get("ttl")
    if asked is not None:
        # A request that joins its holder's queue entry inherits that entry's lease.
        life.leases.append((item, min(float(asked), float(item.answer.get("expires_in", asked)))))
    elif item.kind == "lock.refresh" and life.leases:
        life.leases.append((item, life.leases[0][1]))


@dataclass(slots=True)
class Asked:
    """One holder's acquires of one lock that may have been granted.

    Args:
        unacked: invocation time of the first unacknowledged request.
        unacked_leases: invocation time and TTL of each unacknowledged request with a TTL.
        refused_waits: rejected waits; other requests may have joined their queue entry.
    """

    requests: list[Operation] = field(default_factory=list)
    unheard: int = FOREVER
    unheard_leases: list[tuple[int, float]] = field(default_factory=list)
    refused_waits: list[Operation] = field(default_factory=list)

    def take(self, item: Operation) -> None:
        self.requests.append(item)
        if not item.ok:
            self.unheard = min(self.unheard, item.begin)
            ttl = item.arguments.get("expire" if item.kind == "simple.lock" else "ttl")
            if ttl is not None:
                self.unheard_leases.append((item.begin, float(ttl)))


AskedBy = dict[tuple[str, str, int | None], Asked]


@once
def acquires_of(history: History) -> AskedBy:
    """Group the acquires by lock, owner and session."""
    asked: AskedBy = defaultdict(Asked)
    for item in history.of("lock.acquire", "simple.lock"):
        waited = item.outcome == "refused" and bool(item.arguments.get("wait"))
        if waited or may_have_held(item):
            name = item.arguments["name" if item.kind == "lock.acquire" else "key"]
            owner = item.arguments["owner"] if item.kind == "lock.acquire" else SIMPLE_OWNER
            acquires = asked[str(name), str(owner), session_of(item)]
            if may_have_held(item):
                acquires.take(item)
            else:
                acquires.refused_waits.append(item)
    return asked


def _lease_as_asked(acquires: Asked, clocks: Clocks) -> Iterator[Violation]:
    """Check that each lease is as long as requested, unless inherited from an earlier request.

    If a waiter's node learns of the grant from a snapshot, it reports only the remaining time. The
    lease must still not end early.
    """
    for item in acquires.requests:
        asked, got = item.arguments.get("ttl"), item.answer.get("expires_in")
        if not item.ok or asked is None or got is None or session_of(item) is not None:
            continue
        if got >= asked - ROUNDING or acquires.unheard <= item.end:
            continue
        kept = got >= 0 and item.end + got * SECOND >= clocks.surely_until(item.begin, asked)
        if not (kept and item.arguments.get("wait")):
            text = f"a lease of {asked:g} s was requested, but {got:g} s were granted"
            yield Violation("lease too short", text, shown(item))
