"""Groups operations by lock, and translates them to the requests of /v1/locks.

An election is a lock with a value. A lock of the simple protocol is the /v1 lock of the same name.
A listing is a read of every lock. The checkers of locks therefore cover all of these.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from typing import Any, NamedTuple

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.responses import NATIVE, is_stale, may_have_held
from chaos.history import History, Operation

SIMPLE_OWNER = "simple protocol"
"""Owner reported for locks acquired through the simple protocol."""
SHARING = "sharing/"
"""Part of the name of every shared lock and semaphore; the run's name prefix precedes it."""

_KINDS = ("lock.acquire", "lock.release", "lock.refresh", "lock.check", "lock.read")
_KEYED = {"keyed.acquire": "lock.acquire", "keyed.release": "lock.release"}
_ELECTION = {
    "election.campaign": "lock.acquire",
    "election.resign": "lock.release",
    "election.refresh": "lock.refresh",
    "election.read": "lock.read",
    "election.proclaim": "lock.proclaim",
}
_SIMPLE = {"simple.lock": "lock.acquire", "simple.unlock": "lock.unlock"}


class Holder(NamedTuple):
    """The identity under which a client holds or awaits a lock."""

    owner: str
    session: int | None


def holder_of(item: Operation) -> Holder:
    """Return the owner and session that a request names."""
    return Holder(item.arguments["owner"], item.arguments.get("session"))


def has_key(item: Operation) -> bool:
    """Return whether a request has an idempotency key.

    Such a request may continue the wait and the lease of another attempt, so its own times do not
    prove how long either had to last.
    """
    return "idempotency_key" in item.arguments


def token_of(item: Operation) -> int | None:
    """Return the token that an acquire received or that another request sent."""
    return (item.answer if item.kind == "lock.acquire" else item.arguments).get("token")


def shown_grants(item: Operation) -> list[dict[str, Any]]:
    """Return the grants that a read, a check or a rejected acquire reports."""
    if item.kind == "lock.check" and item.answer.get("holds"):
        return [{**item.answer.get("holder", {}), "token": item.arguments["token"]}]
    return [item.answer["grant"]] if "grant" in item.answer else item.answer.get("holders", [])


def is_shown_closed(item: Operation) -> bool:
    """Return whether a response says that the lock is closed, without a holder."""
    return "opens_in" in item.answer


def first_unacknowledged(requests: list[Operation]) -> dict[Holder, int]:
    """Return when each holder first sent an acquire that may have been granted unnoticed.

    A later acquire of that holder may inherit its lease. The simple protocol is left out: its
    requests never wait, so they inherit no lease.
    """
    found: dict[Holder, int] = {}
    for item in requests:
        if item.kind == "lock.acquire" and not item.ok and may_have_held(item):
            found.setdefault(holder_of(item), item.begin)
    return {holder: begin for holder, begin in found.items() if holder.owner != SIMPLE_OWNER}


@per_history
def requests_by_lock(history: History) -> dict[str, list[Operation]]:
    """Return the requests of each exclusive lock and election, in invocation order."""
    locks: dict[str, list[Operation]] = defaultdict(list)
    elections: dict[str, list[Operation]] = defaultdict(list)
    attempts: dict[str, list[Operation]] = defaultdict(list)
    for item in history.operations:
        if item.outcome == "never-sent" or is_stale(item):
            continue
        if item.kind in _KINDS:
            locks[item.arguments["name"]].append(item)
        elif item.kind in _SIMPLE:
            locks[item.arguments["key"]].append(_from_simple(item))
        elif item.kind in _ELECTION:
            elections[item.arguments["name"]].append(_from_election(item))
        elif item.kind in _KEYED:
            attempts[item.arguments["idempotency_key"]].append(item)
    for of_key in attempts.values():
        locks[of_key[0].arguments["name"]] += _from_attempts(of_key)
    for item in history.of("locks.list"):
        if item.ok and not is_stale(item):
            for name, shown in _listed(item, list(locks)).items():
                locks[name].append(replace(item, kind="lock.read", answer=shown))
    return {
        f"{kind} {name}": sorted(requests, key=lambda item: item.begin)
        for kind, by_name in (("lock", locks), ("election", elections))
        for name, requests in by_name.items()
    }


def _from_simple(item: Operation) -> Operation:
    arguments = {"owner": SIMPLE_OWNER, "simple_value": item.arguments["value"]}
    if item.kind == "simple.lock":
        arguments["ttl"] = item.arguments["expire"]
    return replace(item, kind=_SIMPLE[item.kind], arguments=arguments)


def _from_election(item: Operation) -> Operation:
    answer = item.answer
    if item.kind == "election.read" and item.ok:
        answer = {**answer, "holders": [answer["leader"]] if answer["leader"] else []}
    return replace(item, kind=_ELECTION[item.kind], answer=answer)


def _from_attempts(keyed: list[Operation]) -> list[Operation]:
    """Return the requests without a key that are equivalent to the attempts with one key.

    A success may replay the result of any earlier attempt, so it begins with the first one. Later
    attempts have no effect; `idempotency` checks their responses. A rejection is never replayed.
    """
    attempts = [replace(item, kind=_KEYED[item.kind]) for item in keyed]
    success = next((item for item in attempts if item.ok), None)
    if success is None:
        return attempts
    # A release runs once. An acquire runs again if a node released an undelivered grant.
    earlier = attempts[: attempts.index(success)] if success.kind == "lock.acquire" else []
    return [*earlier, replace(success, begin=attempts[0].begin)]


def _listed(item: Operation, known: list[str]) -> dict[str, dict[str, Any]]:
    """Return the state of each lock in a listing. If it is complete, all other locks are free."""
    from_first = not item.arguments.get("after") and not item.arguments.get("prefix")
    is_complete = from_first and "next" in item.answer and item.answer["next"] is None
    states: dict[str, dict[str, Any]] = {name: {"holders": []} for name in known if is_complete}
    for lock in item.answer["locks"]:
        if SHARING not in lock["name"] and NATIVE not in lock["name"]:
            states[lock["name"]] = lock
    return states
