"""How a lock says no: the errors of `locks`, with what a caller needs to go on."""

from typing import Any

from raftcoord.commands import bounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    AlreadyHeld,
    LimitMismatch,
    LimitReached,
    LockHeld,
    ModeConflict,
    NotHolder,
    SessionGone,
)
from raftcoord.machine.locks.grants import HolderView
from raftcoord.machine.locks.options import WHOLE, mode

RETRY_AFTER = 1_000
"""Milliseconds after which it is worth asking again, at most: most locks are released long
before their lease is over."""


def held(
    name: str, holders: list[HolderView], waiting: int, *, queued: bool, opens_in: int | None = None
) -> LockHeld:
    """Somebody has the lock, or others wait before the caller (`queued`).

    Args:
        holders: some of those who have it.
        waiting: the others who wait.
        opens_in: milliseconds it stays closed where nobody has it; None where it does not.
    """
    left = min([RETRY_AFTER, *[holder.expires_in for holder in holders]])
    reason, closed = "held", {}
    if not holders and opens_in is not None:
        reason, left, closed = "delayed", opens_in, {"opens_in": opens_in / 1000}
    return refuse(
        LockHeld,
        name=name,
        reason="queued" if queued else reason,
        holders=[_shown(holder) for holder in holders],
        queue=waiting,
        retry_after=left / 1000,
        **closed,
    )


def _shown(holder: HolderView) -> dict[str, Any]:
    """Without its token: that is for the holder, and for who asks for the lock itself."""
    shown = {
        "session": holder.session,
        "owner": holder.owner,
        "mode": holder.mode,
        "held_for": holder.held_for / 1000,
        "expires_in": holder.expires_in / 1000,
        "meta": holder.meta,
    }
    if holder.permits is not None:
        shown["permits"] = holder.permits
    return shown


def other_mode(name: str, owner: str, permits: int, limit: int) -> ModeConflict:
    """The holder has the lock, or waits for it, in another way than it asks for now."""
    return refuse(
        ModeConflict,
        name=name,
        mode=mode(permits, limit),
        permits=None if limit == WHOLE else permits,
        limit=None if limit == WHOLE else limit,
        owner=owner,
    )


def other_kind(name: str, limit: int, wanted: int) -> ModeConflict | LimitMismatch:
    """The lock is no semaphore, or another one, as long as it is held or waited for."""
    if limit == WHOLE:
        return refuse(ModeConflict, name=name, mode=None, limit=None)
    if wanted == WHOLE:
        return refuse(ModeConflict, name=name, mode="semaphore", limit=limit)
    return refuse(LimitMismatch, name=name, limit=limit, wanted=wanted)


def already_held(name: str, holder: HolderView) -> AlreadyHeld:
    """The caller has it."""
    return refuse(
        AlreadyHeld,
        name=name,
        grant={
            "session": holder.session,
            "owner": holder.owner,
            "token": holder.token,
            "expires_in": holder.expires_in / 1000,
        },
    )


def not_holder(name: str, owner: str, token: int) -> NotHolder:
    """The grant is over, or was another's."""
    return refuse(NotHolder, name=name, token=token, owner=owner)


def forced(name: str, owner: str, token: int, by: str) -> NotHolder:
    """The grant was released by force; by: the identity that did it, if it has one."""
    more = {"by": by} if by else {}
    return refuse(NotHolder, name=name, token=token, owner=owner, reason="forced", **more)


def session_gone(session: int) -> SessionGone:
    """The waiter's session has ended."""
    return refuse(SessionGone, session=session)


def queue_full(name: str) -> LimitReached:
    """As many wait as may wait."""
    return refuse(LimitReached, field="queue", limit=bounds.QUEUE, reason="queue", name=name)


def too_many_joined(name: str) -> LimitReached:
    """As many requests of one holder wait as may wait."""
    limit = bounds.JOINED_REQUESTS
    return refuse(LimitReached, field="requests", limit=limit, reason="joined", name=name)


def too_often(name: str) -> LimitReached:
    """A reentrant holder has it as often as it may."""
    limit = bounds.REENTRIES
    return refuse(LimitReached, field="reentrant", limit=limit, reason="reentrant", name=name)
