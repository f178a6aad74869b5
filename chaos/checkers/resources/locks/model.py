"""Model of an exclusive lock or election: one holder, increasing tokens, expiring leases.

A grant may expire spontaneously from `until` on. If its request has an unknown outcome, the gateway
may release it at any time. A grant has ended once its session was observed to have ended.

The queue is not modelled, so a free lock may go to any waiter; see `queues`. The latest expiry
depends on renewals that may never have arrived; see `leases`. In a restored cluster, a lock may be
closed until its first grant.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import replace
from typing import Any, NamedTuple

from chaos.checkers.common.clocks import Clocks, clocks_of
from chaos.checkers.common.responses import READS, may_have_held
from chaos.checkers.linear import Objects
from chaos.checkers.linear.model import Model, Results, Step
from chaos.checkers.resources.locks.requests import (
    SIMPLE_OWNER,
    Holder,
    first_unacknowledged,
    holder_of,
    is_shown_closed,
    requests_by_lock,
    shown_grants,
    token_of,
)
from chaos.checkers.resources.rings.model import RESTORED
from chaos.checkers.resources.sessions import SessionEnds, session_ends
from chaos.history import FOREVER, History, Operation


class Lock(NamedTuple):
    """State of a lock.

    Args:
        last: highest token known to have been granted.
        holder: None if the lock is free.
        simple_value: the value that releases a grant of the simple protocol.
        token: the grant's token; 0 until a response reveals it.
        until: earliest expiry of the grant.
        ttl: seconds of the grant's own lease, if it has one.
        acknowledged: time of the response to its acquire; `FOREVER` if there was none.
    """

    last: int
    holder: Holder | None = None
    simple_value: str | None = None
    token: int = 0
    until: int = 0
    ttl: float | None = None
    acknowledged: int = FOREVER


def locks(history: History) -> Objects[Lock]:
    """Yield each exclusive lock and election."""
    clocks, sessions = clocks_of(history), session_ends(history)
    is_restored = bool(history.run.get(RESTORED))
    for name, requests in requests_by_lock(history).items():
        yield name, LockModel(requests, clocks, sessions, is_restored=is_restored), requests


class LockModel(Model[Lock]):
    """The model of the lock with these requests."""

    initial = Lock(0)
    rejections = frozenset(("lock-held", "already-held", "not-holder", "session-gone"))

    def __init__(
        self, requests: list[Operation], clocks: Clocks, sessions: SessionEnds, *, is_restored: bool
    ) -> None:
        self._is_restored = is_restored
        self._clocks = clocks
        self._sessions = sessions
        self._unacked = first_unacknowledged(requests)
        self._waits = [item for item in requests if item.arguments.get("wait")]

    def step(self, item: Operation) -> Step[Lock] | None:
        if item.kind == "lock.proclaim" and item.outcome == "unknown":
            return None  # it changes only the election's value
        if item.slug == "lock-held" and item.arguments.get("wait") and not shown_grants(item):
            return None  # a timeout need not name the holder
        if item.outcome == "refused" and may_have_held(item):
            item = replace(item, outcome="unknown")
        return super().step(item)

    def execute(self, state: Lock, item: Operation) -> Results[Lock]:
        if item.kind in READS:
            yield state, None
            return
        holder = holder_of(item)
        if state.holder is None or state.holder.session != holder.session:
            yield state, "session-gone"
        if item.kind == "lock.acquire":
            yield from self._acquire(state, holder, item)
        elif item.kind == "lock.unlock":
            matches = state.simple_value == item.arguments["simple_value"]
            yield (Lock(state.last), None) if matches else (state, "not-holder")
        else:
            yield from self._as_holder(state, holder, item)

    def _acquire(self, lock: Lock, holder: Holder, item: Operation) -> Results[Lock]:
        if lock.holder is None:
            yield lock, "lock-held"  # in favour of a waiter
            if not item.ok:
                yield Lock(lock.last, holder, item.arguments.get("simple_value")), None
            elif item.answer["token"] > lock.last:
                yield self._granted(holder, item), None
        elif lock.holder != holder or holder.owner == SIMPLE_OWNER:
            yield lock, "lock-held"
        else:
            yield lock, "already-held"
            # Concurrent waits of one holder share a grant.
            if item.ok and item.answer["token"] == lock.token and item.begin <= lock.acknowledged:
                shared = self._granted(holder, item) if lock.acknowledged == FOREVER else lock
                yield shared._replace(acknowledged=min(lock.acknowledged, item.end)), None

    def _granted(self, holder: Holder, item: Operation) -> Lock:
        """Return the lock after an acknowledged acquire."""
        token, ttl = item.answer["token"], item.arguments.get("ttl")
        left = item.answer.get("expires_in")
        # A request that joins the queue entry of an unacknowledged one inherits that one's lease.
        if left is not None and (ttl or self._unacked.get(holder, FOREVER) <= item.end):
            ttl = min(ttl or left, left)
        until = self._earliest_expiry(holder, item, ttl)
        return Lock(token, holder, item.arguments.get("simple_value"), token, until, ttl, item.end)

    def _as_holder(self, lock: Lock, holder: Holder, item: Operation) -> Results[Lock]:
        """Execute a release, a refresh or a proclamation."""
        token = int(item.arguments["token"])
        if (lock.holder, lock.token) != (holder, token):
            yield lock, "not-holder"
        held = _with_token(lock, token)
        if held is None or held.holder != holder:
            return
        if item.kind == "lock.release":
            yield Lock(held.last), None
            return
        after = self._refreshed(held, holder, item) if item.kind == "lock.refresh" else held
        # A longer lease allows no additional histories, so the search need not guess one.
        if item.ok or after.until < held.until:
            yield after, None

    def _refreshed(self, lock: Lock, holder: Holder, item: Operation) -> Lock:
        if lock.acknowledged == FOREVER:
            return lock
        ttl, left = item.arguments.get("ttl", lock.ttl), item.answer.get("expires_in")
        if ttl is not None and left is not None:
            ttl = min(ttl, max(left, 0.0))  # the session may have less time left
        return lock._replace(until=self._earliest_expiry(holder, item, ttl), ttl=ttl)

    def _earliest_expiry(self, holder: Holder, item: Operation, ttl: float | None) -> int:
        own = FOREVER if ttl is None else self._clocks.earliest_expiry(item.begin, ttl)
        return min(own, self._sessions.earliest(holder.session))

    def observe(self, state: Lock, item: Operation) -> Lock | None:
        grants = shown_grants(item)
        if grants:
            return self._held_by(state, grants[0], item) if len(grants) == 1 else None
        if item.kind == "lock.check":
            return None if state.token == item.arguments["token"] else state
        if "holders" not in item.answer:
            return state
        is_closed = self._is_restored and not state.last and is_shown_closed(item)
        is_explained = item.ok or is_closed or self._others_wait(item)
        return state if state.holder is None and is_explained else None

    def _held_by(self, lock: Lock, grant: dict[str, Any], item: Operation) -> Lock | None:
        """Compare the lock with a reported grant, which may omit its owner or its token."""
        if lock.holder is None or self._sessions.gone(lock.holder.session) < item.begin:
            return None
        if "owner" in grant and lock.holder != (grant["owner"], grant.get("session")):
            return None
        return _with_token(lock, grant["token"]) if "token" in grant else lock

    def _others_wait(self, item: Operation) -> bool:
        return any(
            other.begin <= item.end and (other.outcome == "unknown" or item.begin <= other.end)
            for other in self._waits
        )

    def spontaneous(self, state: Lock) -> Iterable[tuple[int, Lock]]:
        return () if state.holder is None else ((state.until, Lock(state.last)),)

    def describe(self, state: Lock) -> str:
        if state.holder is None:
            return f"free after token {state.last}" if state.last else "free"
        owner, session = state.holder
        value = "" if state.simple_value is None else f", value {state.simple_value}"
        of_session = "" if session is None else f" of session {session}"
        token = f"token {state.token}" if state.token else "an unknown token"
        return f"held by {owner}{value}{of_session} with {token}"

    def level(self, state: Lock) -> int:
        return state.last

    def limit(self, item: Operation) -> int:
        for grant in shown_grants(item):
            return int(grant.get("token", FOREVER))
        needs_token = item.may_have_run and item.kind != "lock.check"
        return (token_of(item) if needs_token else None) or FOREVER

    def equivalence(self, item: Operation) -> Hashable:
        if item.kind != "lock.acquire":
            return None
        return holder_of(item), item.arguments.get("simple_value")


def _with_token(lock: Lock, token: int) -> Lock | None:
    """Return the lock with `token` as the current grant's token, or None if impossible."""
    if lock.holder is None:
        return None
    if lock.token == 0 and token > lock.last:
        return lock._replace(token=token, last=token)
    return lock if lock.token == token else None
