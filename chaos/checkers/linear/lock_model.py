"""Model of a lock: at most one holder, increasing tokens, expiring leases.

The simple protocol uses the same locks, with the value as the owner.

A grant may expire spontaneously from `until` on. If its request has an unknown outcome, the gateway
may release it at any time. There is no latest expiry, because cluster time stops without a leader;
but a grant has ended once its session was observed to have ended.

The queue is not modelled, so a free lock may go to any waiter.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from chaos.checkers.common.clocks import Clocks
from chaos.checkers.common.responses import SIMPLE_OWNER, Holder
from chaos.checkers.linear.steps import Model

SIMPLE = SIMPLE_OWNER + "\0"
"""Prefix of the owner of a simple-protocol grant, followed by its value."""


class Lock(NamedTuple):
    """State of a lock.

    Args:
        last: highest token known to have been granted.
        owner: the holder, or None if the lock is free.
        session: the holder's session.
        token: the grant's token; 0 until a response reveals it.
        until: earliest expiry of the grant.
        ttl: seconds of the grant's own lease, if it has one.
        revocable: the request has an unknown outcome, so the grant may end at any time.
    """

    last: int
    owner: str | None = None
    session: int | None = None
    token: int = 0
    until: int = 0
    ttl: float | None = None
    revocable: bool = False


States = tuple[Lock, ...]
FREE = Lock(0)
IMPOSSIBLE: States = ()


def ends(lock: Lock) -> Iterable[tuple[int, Lock]]:
    """Return the expiry of the current grant."""
    return () if lock.owner is None else ((lock.until, Lock(lock.last)),)


def last_token(lock: Lock) -> int:
    """Return the model's level: tokens never decrease."""
    return lock.last


def describe(lock: Lock) -> str:
    if lock.owner is None:
        return f"free after token {lock.last}" if lock.last else "free"
    session = "" if lock.session is None else f" of session {lock.session}"
    token = f"token {lock.token}" if lock.token else "an unknown token"
    return f"held by {lock.owner.replace(chr(0), ', value ')}{session} with {token}"


MODEL: Model[Lock] = Model(FREE, ends, last_token, describe)


# Transitions. Each returns the possible next states, or none if the response is impossible.


def _known(lock: Lock, token: int) -> Lock | None:
    """Return the state with `token` as the current grant's token, or None if impossible."""
    if lock.owner is None:
        return None
    if lock.token == token:
        return lock
    if lock.token == 0 and token > lock.last:
        return lock._replace(token=token, last=token)
    return None


def granted(
    owner: str, session: int | None, token: int, until: int, ttl: float | None, lock: Lock
) -> States:
    """Apply a grant that lasts at least until `until`."""
    if lock.owner is None:
        return (
            (Lock(token, owner, session, token, until, ttl),) if token > lock.last else IMPOSSIBLE
        )
    # Concurrent waiting requests of one holder share a grant.
    same = (lock.owner, lock.session, lock.token) == (owner, session, token)
    return (lock,) if same else IMPOSSIBLE


def may_be_granted(owner: str, session: int | None, lock: Lock) -> States:
    """Apply an acquire with an unknown outcome."""
    if lock.owner is not None:
        return IMPOSSIBLE
    return (Lock(lock.last, owner, session, revocable=True),)


def released(owner: str, session: int | None, token: int, lock: Lock) -> States:
    """Apply a release by the holder."""
    held = _known(lock, token)
    if held is None or (held.owner, held.session) != (owner, session):
        return IMPOSSIBLE
    return (Lock(held.last),)


def unlocked(owner: str, lock: Lock) -> States:
    """Apply an unlock of the simple protocol."""
    return (Lock(lock.last),) if lock.owner == owner else IMPOSSIBLE


def not_unlocked(owner: str, lock: Lock) -> States:
    """Apply a rejected unlock of the simple protocol."""
    return IMPOSSIBLE if lock.owner == owner else (lock,)


class Lease(NamedTuple):
    """The lease requested by a refresh.

    Args:
        ttl: seconds; None repeats the previous length.
        shown: remaining seconds in the response, if any.
        session_ends: earliest end of the grant's session.
    """

    clocks: Clocks
    begin: int
    ttl: float | None
    shown: float | None
    session_ends: int


def _extended(lease: Lease, lock: Lock) -> Lock:
    if lock.revocable:
        return lock
    ttl = lock.ttl if lease.ttl is None else lease.ttl
    if ttl is not None and lease.shown is not None:
        # The response may report the session's shorter remaining time.
        ttl = min(ttl, max(lease.shown, 0.0))
    until = lease.session_ends
    if ttl is not None:
        until = min(until, lease.clocks.earliest_expiry(lease.begin, ttl))
    return lock._replace(until=until, ttl=ttl)


def refreshed(owner: str, session: int | None, token: int, lease: Lease, lock: Lock) -> States:
    """Apply an acknowledged refresh."""
    held = _known(lock, token)
    if held is None or (held.owner, held.session) != (owner, session):
        return IMPOSSIBLE
    return (_extended(lease, held),)


def may_be_refreshed(
    owner: str, session: int | None, token: int, lease: Lease, lock: Lock
) -> States:
    """Apply a refresh with an unknown outcome."""
    held = _known(lock, token)
    if held is None or (held.owner, held.session) != (owner, session):
        return IMPOSSIBLE
    after = _extended(lease, held)
    # A longer lease allows no additional histories, so only a shorter one matters.
    return (after,) if after.until < held.until else IMPOSSIBLE


def not_holder(owner: str, session: int | None, token: int, lock: Lock) -> States:
    """Apply a `not-holder` rejection."""
    held = (lock.owner, lock.session, lock.token) == (owner, session, token)
    return IMPOSSIBLE if held else (lock,)


def session_gone(session: int | None, lock: Lock) -> States:
    """Apply a `session-gone` rejection."""
    return IMPOSSIBLE if lock.owner is not None and lock.session == session else (lock,)


def held(token: int, lock: Lock) -> States:
    """Require that the token is valid."""
    known = _known(lock, token)
    return IMPOSSIBLE if known is None else (known,)


def not_held(token: int, lock: Lock) -> States:
    """Require that the token is not valid."""
    return IMPOSSIBLE if lock.owner is not None and lock.token == token else (lock,)


def _is(lock: Lock, holder: Holder) -> bool:
    owner = lock.owner
    if owner is not None and owner.startswith(SIMPLE):
        owner = SIMPLE_OWNER
    return (owner, lock.session) == (holder.owner, holder.session)


def shown(holder: Holder, lock: Lock) -> States:
    """Require this holder."""
    if not _is(lock, holder):
        return IMPOSSIBLE
    if holder.token is None:
        return (lock,)
    return held(holder.token, lock)


def shown_free(lock: Lock) -> States:
    """Require that the lock is free."""
    return (lock,) if lock.owner is None else IMPOSSIBLE


def never(lock: Lock) -> States:
    """Reject a response that is impossible in any state."""
    return IMPOSSIBLE
