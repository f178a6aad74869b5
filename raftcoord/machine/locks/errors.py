"""Constructors for lock errors, with the details that a caller needs to proceed."""

from typing import Any

from raftcoord.commands import LockBounds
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
"""Longest suggested retry delay in ms. Most locks are released long before their lease expires."""


def held(
    name: str, holders: list[HolderView], waiting: int, *, queued: bool, opens_in: int | None = None
) -> LockHeld:
    """Return the error for a lock that is unavailable.

    Args:
        holders: some of the current holders.
        waiting: number of other waiters.
        queued: other waiters are ahead of the caller.
        opens_in: milliseconds until a closed lock without holders reopens; otherwise None.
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
    """Describe a holder. The token is left out: only the grant and reads of the lock show it."""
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
    """Return the error for a holder that already holds or awaits the lock in another mode."""
    return refuse(
        ModeConflict,
        name=name,
        mode=mode(permits, limit),
        permits=None if limit == WHOLE else permits,
        limit=None if limit == WHOLE else limit,
        owner=owner,
    )


def other_kind(name: str, limit: int, wanted: int) -> ModeConflict | LimitMismatch:
    """Return the error for a lock that is in use with a different semaphore limit, or none."""
    if limit == WHOLE:
        return refuse(ModeConflict, name=name, mode=None, limit=None)
    if wanted == WHOLE:
        return refuse(ModeConflict, name=name, mode="semaphore", limit=limit)
    return refuse(LimitMismatch, name=name, limit=limit, wanted=wanted)


def already_held(name: str, holder: HolderView) -> AlreadyHeld:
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
    return refuse(NotHolder, name=name, token=token, owner=owner)


def forced(name: str, owner: str, token: int, by: str) -> NotHolder:
    """Return the error for a grant that identity `by` (possibly empty) released by force."""
    more = {"by": by} if by else {}
    return refuse(NotHolder, name=name, token=token, owner=owner, reason="forced", **more)


def session_gone(session: int) -> SessionGone:
    return refuse(SessionGone, session=session)


def queue_full(name: str) -> LimitReached:
    return refuse(LimitReached, field="queue", limit=LockBounds.QUEUE, reason="queue", name=name)


def too_many_joined(name: str) -> LimitReached:
    """Return the error for too many waiting requests of one holder."""
    limit = LockBounds.JOINED_REQUESTS
    return refuse(LimitReached, field="requests", limit=limit, reason="joined", name=name)


def too_many_reentries(name: str) -> LimitReached:
    limit = LockBounds.REENTRIES
    return refuse(LimitReached, field="reentrant", limit=limit, reason="reentrant", name=name)
