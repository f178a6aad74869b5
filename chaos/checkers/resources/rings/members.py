"""Checker for the ring members and locks of real client processes (workload `members`).

- A key or lock has one owner. An owner keeps a key until `on_revoked` has returned and its
  `serving` blocks have ended, or until its lease runs out. It keeps a partition likewise, until
  its task has ended.
- A member stays in the ring until its process ends, is replaced, or loses its session.
- A handoff completes.

The leases come from reads of the sessions, so the checker does not trust the clients' clocks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import CLOCKS_HONEST, clocks_of
from chaos.checkers.common.cluster_time import cluster_time
from chaos.checkers.violation import Violation, evidence
from chaos.history import SECOND, History, Operation

HANDOFF_LIMIT = 15.0
"""Seconds of cluster time within which a handoff completes: several leases and callbacks."""
CLAIM_LEASE = 3.0
"""Seconds of the longest lease on which a claim rests. A clock leap within them can shorten it."""
ENOUGH_TERMS = 10
"""Number of members after which a history without any owner counts as untested."""


def check(history: History) -> Iterator[Violation]:
    if history.run.get(CLOCKS_HONEST) is not False:
        yield from _members_stay(history)
        yield from _handoffs_complete(history)
        yield from _one_owner(history)
    terms = list(history.of("native.member"))
    if len(terms) >= ENOUGH_TERMS and (missing := _never_owned(history)):
        text = f"{len(terms)} processes joined the ring, and none was assigned {missing}"
        yield Violation("nothing acknowledged", text, evidence(*terms[:3]))


def _never_owned(history: History) -> str | None:
    """Return "a key" or "a partition" if no process has owned one."""
    # The history has each name after that of the ring.
    owned = {item.arguments["name"].rpartition("/")[2] for item in history.of("native.own")}
    reads = (item.answer for item in history.of("native.ring") if item.ok)
    partitions = {name for ring in reads for name in ring.get("partitions", ())}
    if not owned - partitions:
        return "a key"
    return "a partition" if partitions and not owned & partitions else None


@per_history
def _leases(history: History) -> dict[int, int]:
    """Return for each session the time before which it cannot have expired."""
    clocks, leases = clocks_of(history), dict[int, int]()
    for item in history.of("native.session"):
        if item.ok:
            until = clocks.earliest_expiry(item.begin, item.answer["expires_in"])
            session = item.arguments["id"]
            leases[session] = max(until, leases.get(session, 0))
    return leases


def _owner_since(item: Operation) -> int:
    """Return a time by which the process had become the owner."""
    return item.begin if item.kind == "native.own" else item.end


def _owner_until(history: History, item: Operation) -> int:
    """Return a time before which no other process may become the owner."""
    if item.kind == "native.own":
        return min(item.end, _leases(history).get(item.arguments["session"], 0))
    return clocks_of(history).earliest_expiry(item.begin - int(CLAIM_LEASE * SECOND), CLAIM_LEASE)


def _one_owner(history: History) -> Iterator[Violation]:
    owners: dict[str, dict[int, list[Operation]]] = defaultdict(lambda: defaultdict(list))
    for item in history.of("native.own", "native.claim"):
        owners[item.arguments["name"]][item.arguments["token"]].append(item)
    for name, by_token in owners.items():
        successor: Operation | None = None  # the earliest owner with a higher token
        for _, items in sorted(by_token.items(), reverse=True):
            last = max(items, key=partial(_owner_until, history))
            rival = next((item for item in items if item.client != last.client), None)
            if successor is not None and _owner_since(successor) < _owner_until(history, last):
                rival = successor
            if rival is not None:
                text = f"{rival.client} got {name} while {last.client} still owned it"
                yield Violation("two owners", text, evidence(last, rival))
            successor = min(filter(None, (successor, *items)), key=_owner_since)


def _members_stay(history: History) -> Iterator[Violation]:
    reads: dict[str, list[Operation]] = defaultdict(list)
    for item in history.of("native.ring"):
        if item.ok:
            reads[item.arguments["ring"]].append(item)
    for term in history.of("native.member"):
        member, session = term.arguments["member"], term.arguments["session"]
        meta = {"process": term.arguments["process"]}  # the process may rejoin with a new session
        until = min(term.end, _leases(history).get(session, 0))
        of_ring = reads[term.arguments["ring"]]
        for read in (item for item in of_ring if term.begin < item.begin and item.end < until):
            if not any(each["meta"] == meta for each in read.answer["members"]):
                text = f"{member} was removed from the ring while its session {session} was alive"
                yield Violation("member removed", text, evidence(term, read))
                break


def _handoffs_complete(history: History) -> Iterator[Violation]:
    elapsed = cluster_time(history)
    first_seen: dict[tuple[str, int], Operation] = {}
    reported = set[str]()
    for read in history.of("native.ranges"):
        member = read.arguments["member"]
        for each in read.answer["ranges"] if read.ok else ():
            if each["settled"] or member in reported:
                continue
            first = first_seen.setdefault((member, each["token"]), read)
            if elapsed.between(first.end, read.begin) > HANDOFF_LIMIT:
                reported.add(member)
                text = f"a range of {member} had no owner for {HANDOFF_LIMIT:g} s"
                yield Violation("handoff stuck", text, evidence(first, read))
