"""Checks that grants, sessions and open transactions expire on time.

The clients' clock gives no upper bound, because cluster time stops without a leader. It does
advance while writes are accepted continuously (see `cluster_time`). By that measure, an object must
not be observed or committed long after its deadline. Nor may it report more remaining time than it
was granted.

A request with an unknown outcome may extend a live object at any time after it was sent.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from chaos.checkers.common.cluster_time import ElapsedTime, cluster_time
from chaos.checkers.common.lifetimes import session_lifetimes
from chaos.checkers.common.responses import SIMPLE_OWNER, listed_locks, session_of, token_of
from chaos.checkers.resources.locks import ROUNDING, Acquires, acquires_of
from chaos.checkers.resources.transactions import TransactionOps, transactions_of
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, History, Operation

TOO_LONG = "expired too late"
TOO_MUCH = "more time left than granted"
TOO_LATE = "committed too late"


@dataclass(slots=True)
class Expiring:
    """An object with a deadline.

    Args:
        name: description for messages.
        observations: operations that saw it alive, with the remaining seconds if reported.
        given: requests that may have set its lease, with the seconds; None repeats the last length.
        others: initial lease lengths that it may have inherited from other requests, in seconds.
    """

    name: str
    observations: list[tuple[Operation, float | None]] = field(default_factory=list)
    given: list[tuple[Operation, float | None]] = field(default_factory=list)
    others: list[float] = field(default_factory=list)


def check(history: History) -> Iterator[Violation]:
    elapsed = cluster_time(history)
    leases = chain(
        _grants(history), _sessions(history), _transactions(history), _prepared_values(history)
    )
    for lease in leases:
        found = _too_much(lease) or _too_long(lease, elapsed)
        if found is not None:
            yield found
    yield from _committed_late(history, elapsed)
    yield from _prepares_committed_late(history, elapsed)


def _longest_ttl(lease: Expiring) -> float | None:
    """Return the longest lease requested for the object, or None if unknown."""
    known = [seconds for _, seconds in lease.given if seconds is not None]
    return max(chain(known, lease.others), default=None)


def _too_much(lease: Expiring) -> Violation | None:
    most = _longest_ttl(lease)
    if most is None:
        return None
    for item, left in lease.observations:
        if left is not None and left > most + ROUNDING:
            text = f"{lease.name} had {left:g} s left, and was given {most:g} s at most"
            return Violation(TOO_MUCH, text, evidence(*_givers(lease, item), item))
    return None


def _too_long(lease: Expiring, elapsed: ElapsedTime) -> Violation | None:
    most = _longest_ttl(lease)
    if most is None or len(lease.observations) < 2:
        return None  # the first observation only proves that the object existed
    renewed = sorted(item.end for item, _ in lease.given if item.ok)
    known = [seconds for item, seconds in lease.given if item.ok and seconds is not None]
    acked_ttl = max(chain(known, lease.others), default=most)
    givers = {item.id for item, _ in lease.given}
    first = min(item.end for item, _ in lease.observations)
    for item, shows in lease.observations:
        # The latest time at which the current lease can have started.
        at = bisect_left(renewed, item.begin)
        since = max(first, renewed[at - 1]) if at else first
        # A renewal reports the time remaining after it took effect.
        left = 0.0 if shows is None or item.id in givers else shows
        if not elapsed.expired(since, acked_ttl, item.begin, left) or _may_be_renewed(lease, item):
            continue
        seconds = acked_ttl + _unacked(lease, item, (since, acked_ttl, most), elapsed)
        if elapsed.expired(since, seconds, item.begin, left):
            text = (
                f"{lease.name} still existed {(item.begin - since) / 1e9:.1f} s after it was given"
                f" {seconds:g} s at most, while writes were accepted"
            )
            if left:
                text += f"; it had {left:g} s left"
            return Violation(TOO_LONG, text, evidence(*_givers(lease, item), item))
    return None


def _may_be_renewed(lease: Expiring, item: Operation) -> bool:
    """Return whether an acknowledged renewal was concurrent with the operation."""
    return any(
        other is not item and other.ok and other.begin <= item.end and other.end >= item.begin
        for other, _ in lease.given
    )


def _unacked(
    lease: Expiring, item: Operation, given: tuple[int, float, float], elapsed: ElapsedTime
) -> float:
    """Return the total seconds that unacknowledged renewals may have added.

    Args:
        given: time of the last renewal, longest acknowledged lease, longest lease of any request.
    """
    since, acked_ttl, most = given
    more = 0.0
    for other, seconds in sorted(lease.given, key=lambda entry: entry[0].begin):
        alive = other.begin <= item.end and not elapsed.expired(
            since, acked_ttl + more, other.begin
        )
        if not other.ok and alive:
            more += most if seconds is None else seconds
    return more


def _givers(lease: Expiring, item: Operation) -> list[Operation]:
    """Return the first and last request that set the lease before the operation."""
    before = [other for other, _ in lease.given if other.ok and other.end < item.begin]
    return before[:1] + before[-1:]


# Grants.


def _grants(history: History) -> Iterator[Expiring]:
    leases: dict[tuple[str, int], Expiring] = {}
    holders: dict[tuple[str, int], tuple[str, int | None]] = {}
    for item in history.operations:
        for name, holder in _holders(item):
            token = holder.get("token")
            if isinstance(token, int):
                key = name, token
                _grant(leases, key).observations.append((item, holder.get("expires_in")))
                if "owner" in holder:
                    holders[key] = str(holder["owner"]), holder.get("session")
        if item.kind in ("lock.acquire", "simple.lock", "lock.refresh", "lock.release"):
            _record(leases, holders, item)
    requests = acquires_of(history)
    for (name, token), (owner, session) in holders.items():
        acquires, lease = requests.get((name, owner, session)), leases[name, token]
        if acquires is not None and _is_leased(acquires, session):
            lease.others += _may_have_begun(acquires, lease)
            yield lease


def _grant(leases: dict[tuple[str, int], Expiring], key: tuple[str, int]) -> Expiring:
    lease = leases.get(key)
    if lease is None:
        lease = leases[key] = Expiring(f"lock {key[0]}, token {key[1]}")
    return lease


def _record(
    leases: dict[tuple[str, int], Expiring],
    holders: dict[tuple[str, int], tuple[str, int | None]],
    item: Operation,
) -> None:
    token = token_of(item)
    if token is None or not item.may_have_run:
        return
    simple = item.kind == "simple.lock"
    name = str(item.arguments["key" if simple else "name"])
    lease = _grant(leases, (name, token))
    if item.ok:
        lease.observations.append((item, item.answer.get("expires_in")))
    if item.kind == "lock.refresh" or (item.ok and item.kind != "lock.release"):
        seconds = item.arguments.get("expire" if simple else "ttl")
        if seconds is not None or item.kind == "lock.refresh":
            lease.given.append((item, seconds))
    if item.ok:
        owner = SIMPLE_OWNER if simple else str(item.arguments["owner"])
        holders[name, token] = owner, session_of(item)


def _holders(item: Operation) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the lock name and holder for each holder in a response."""
    if not item.kind.startswith("lock") or "consistency" in item.arguments:
        return
    answer = item.answer
    if item.kind == "lock.read" and item.ok:
        for holder in answer.get("holders") or ():
            yield str(item.arguments["name"]), holder
    elif item.kind == "lock.check" and item.ok and answer.get("holds") is True:
        yield (
            str(item.arguments["name"]),
            {**(answer.get("holder") or {}), "token": item.arguments["token"]},
        )
    elif item.kind == "locks.list" and item.ok:
        for lock in listed_locks(item):
            for holder in lock.get("holders") or ():
                yield str(lock.get("name")), holder
    elif item.slug == "already-held" and isinstance(answer.get("grant"), dict):
        yield str(item.arguments["name"]), answer["grant"]


def _is_leased(acquires: Acquires, session: int | None) -> bool:
    """Return whether the grant certainly has its own lease."""
    return session is None or all(
        item.arguments.get("ttl") is not None
        for item in chain(acquires.requests, acquires.refused_waits)
    )


def _may_have_begun(acquires: Acquires, lease: Expiring) -> list[float]:
    """Return the lease lengths that a grant may have inherited from the same holder's requests.

    A waiter can join the queue entry of an unacknowledged request, or of one that is rejected
    later.
    """
    first = min((item.end for item, _ in lease.observations), default=FOREVER)
    since = min((item.begin for item, _ in lease.observations), default=0)
    found = [seconds for begin, seconds in acquires.unacked_leases if begin <= first]
    found += [
        float(item.arguments["ttl"])
        for item in acquires.refused_waits
        if item.begin <= first and item.end >= since and "ttl" in item.arguments
    ]
    return found


# Sessions.


def _sessions(history: History) -> Iterator[Expiring]:
    leases: dict[int, Expiring] = {}
    for number, lifetime in session_lifetimes(history).items():
        lease = leases[number] = Expiring(f"session {number}", given=list(lifetime.leases))
        for item in lifetime.alive:
            says = item.kind != "session.open" and "consistency" not in item.arguments
            lease.observations.append((item, item.answer.get("expires_in") if says else None))
    for item in history.operations:
        for _, holder in _holders(item):
            held = leases.get(holder.get("session", 0))
            if held is not None:
                held.observations.append((item, holder.get("expires_in")))
        if item.kind == "sessions.list" and item.ok and "consistency" not in item.arguments:
            for session in item.answer.get("sessions") or ():
                listed = leases.get(session.get("id", 0))
                if listed is not None:
                    listed.observations.append((item, session.get("expires_in")))
    yield from leases.values()


# Transactions.


def _transactions(history: History) -> Iterator[Expiring]:
    leases: dict[int, Expiring] = {}
    for number, requests in transactions_of(history).items():
        begun = requests.begun
        if begun is None:
            continue
        lease = leases[number] = Expiring(f"transaction {number}, undecided,")
        lease.given.append((begun, float(begun.arguments["timeout"])))
        for observation in requests.seen:
            item = observation.operation
            if observation.state == "open" and "consistency" not in item.arguments:
                listed = item.kind == "transactions.list"
                left = None if listed else item.answer.get("expires_in")
                lease.observations.append((item, left))
    for item in history.of("transactions.list"):
        for view in item.answer.get("transactions") or () if item.ok else ():
            found = leases.get(view.get("id", 0))
            if found is not None and view.get("state") == "open":
                found.observations.append((item, view.get("expires_in")))
    yield from leases.values()


def _committed_late(history: History, elapsed: ElapsedTime) -> Iterator[Violation]:
    for number, requests in transactions_of(history).items():
        begun, decided = requests.begun, requests.decided()
        if begun is None or not any(observation.decision == "commit" for observation in decided):
            continue
        last = _last_needed(requests, begun)
        if last is not None and elapsed.expired(
            begun.end, float(begun.arguments["timeout"]), last.begin
        ):
            text = (
                f"transaction {number} with a timeout of {begun.arguments['timeout']:g} s was"
                f" committed {(last.begin - begun.end) / 1e9:.1f} s after its begin"
            )
            observation = next(
                observation for observation in decided if observation.decision == "commit"
            )
            yield Violation(TOO_LATE, text, evidence(begun, last, observation.operation))


def _last_needed(requests: TransactionOps, begun: Operation) -> Operation | None:
    """Return the last to be sent of the requests that a commit requires."""
    votes = requests.sent_votes("commit")
    needed = [votes.get(str(name), []) for name in begun.arguments["participants"]]
    if begun.arguments.get("decide") != "auto":
        needed.append([item for item in requests.commits if item.may_have_run])
    firsts = [min(items, key=_begin) for items in needed if items]
    return max(firsts, key=_begin, default=None)


def _begin(item: Operation) -> int:
    return item.begin


# Prepared values of the simple protocol.


def _prepares(history: History) -> list[Operation]:
    """Return the acknowledged prepares that are identified by a value used only once."""
    by_value: dict[tuple[str, str], list[Operation]] = defaultdict(list)
    for item in history.of("simple.prepare"):
        if item.outcome != "never-sent":
            by_value[str(item.arguments["key"]), str(item.arguments["value"])].append(item)
    return [first for first, *others in by_value.values() if first.ok and not others]


def _prepare_name(prepare: Operation) -> str:
    return f"{prepare.arguments['key']} prepared with value {prepare.arguments['value']}"


def _prepared_values(history: History) -> Iterator[Expiring]:
    by_number: dict[int, Expiring] = {}
    for item in _prepares(history):
        number, seconds = item.answer.get("transaction"), float(item.arguments["expire"])
        if isinstance(number, int):
            by_number[number] = Expiring(_prepare_name(item), [(item, None)], [(item, seconds)])
    for item in history.of("simple.prepare"):
        if item.slug == "already-prepared":
            lease = by_number.get(item.answer.get("transaction", 0))
            if lease is not None:
                lease.observations.append((item, item.answer.get("expires_in")))
    yield from by_number.values()


def _prepares_committed_late(history: History, elapsed: ElapsedTime) -> Iterator[Violation]:
    # A prepare is decided by key and value, or through /v1 by its transaction id.
    decisions: dict[object, list[Operation]] = defaultdict(list)
    for item in history.of("transaction.commit", "transaction.rollback"):
        decisions[item.arguments["id"]].append(item)
    for item in history.of("simple.commit", "simple.rollback"):
        value = item.arguments.get("value" if item.kind == "simple.commit" else "prepared")
        decisions[item.arguments["key"], value].append(item)
    for prepare in _prepares(history):
        key, value = prepare.arguments["key"], prepare.arguments["value"]
        requests = decisions[prepare.answer.get("transaction")] + decisions[key, value]
        commits = [item for item in requests if item.may_have_run and item.kind.endswith(".commit")]
        first = min(commits, key=_begin, default=None)
        proof = next(filter(_proves_commit, requests), None)
        seconds = float(prepare.arguments["expire"])
        if proof and first and elapsed.expired(prepare.end, seconds, first.begin):
            text = (
                f"{_prepare_name(prepare)} for {seconds:g} s was committed"
                f" {(first.begin - prepare.end) / 1e9:.1f} s after it was prepared"
            )
            yield Violation(TOO_LATE, text, evidence(prepare, first, proof))


def _proves_commit(item: Operation) -> bool:
    return item.ok if item.kind.endswith(".commit") else item.slug == "transaction-decided"
