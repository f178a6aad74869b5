"""How a lock is wanted and held.

One rule for all kinds: a lock has permits, a grant takes some of them, and there is room for
another while enough are left. A semaphore has as many as its first holder or waiter said. Any
other lock has `WHOLE`, of which a shared holder takes one and an exclusive one all.
"""

from typing import Final

from raftcoord.commands import AcquireLock, bounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed
from raftcoord.machine.store.tables import Record

WHOLE: Final = 1 << 20


class LockOptions(Record, frozen=True):
    """What a grant takes, and for how long beyond its lease; times in ms.

    Args:
        permits: how many it takes.
        delay: how long they stay taken after their holder was lost.
        at_least: how long they stay taken, counted from the grant, also when given back earlier.
        at_most: how long it is held, however often it is refreshed; 0 where there is no end.
    """

    permits: int
    delay: int
    at_least: int
    at_most: int


PLAIN: Final = LockOptions(WHOLE, 0, 0, 0)


def mode(permits: int, limit: int) -> str:
    """The word for who takes so many of so many."""
    if limit != WHOLE:
        return "semaphore"
    return "exclusive" if permits == WHOLE else "shared"


def wanted(command: AcquireLock) -> tuple[LockOptions, int]:
    """The terms of an acquire, and how many permits it says there are.

    Raises:
        Malformed: it contradicts itself, or goes beyond a bound.
    """
    permits, limit, shared = command.permits, command.limit, command.mode == "shared"
    if limit is not None:
        permits = 1 if permits is None else permits
        if shared:
            raise refuse(Malformed, field="mode", reason="shared-semaphore")
        if not 0 < limit <= bounds.SEMAPHORE:
            raise _beyond("limit", bounds.SEMAPHORE)
        if not 0 < permits <= limit:
            raise _beyond("permits", limit)
    elif permits is not None:
        raise refuse(Malformed, field="limit", reason="permits-alone")
    else:
        permits, limit = 1 if shared else WHOLE, WHOLE
    delay, at_least, at_most = command.delay, command.hold_at_least, command.max_hold or 0
    if not (delay or at_least or at_most) and permits == WHOLE:
        return PLAIN, WHOLE
    return (
        LockOptions(
            permits,
            min(max(delay, 0), bounds.LOCK_DELAY),
            min(max(at_least, 0), bounds.LOCK_DELAY),
            min(max(at_most, 0), bounds.LOCK_TTL),
        ),
        limit,
    )


def _beyond(field: str, limit: int) -> Malformed:
    return refuse(Malformed, field=field, limit=limit, reason="permits")
