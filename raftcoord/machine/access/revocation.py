"""Who waits for a lock that he may not have any more.

A right is looked at when a command is applied, and a wait goes on after that. So it is looked at
once more when it is somebody's turn; and whoever lost his right is told in one of the next entries,
so that nobody waits behind him in vain. Of several locks that are wanted at once, each place looks
at its own: to look at all of them from each would take sixty times as long.
"""

from typing import Final

from raftcoord.commands.refusals import refuse
from raftcoord.errors import Forbidden, RaftcoordError, Unauthenticated
from raftcoord.machine.access.access import Access
from raftcoord.machine.access.rights import of_lock
from raftcoord.machine.locks.queue import Waiter
from raftcoord.machine.locks.scheduler import LockScheduler
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Store

_GONE: Final = refuse(Forbidden, reason="no-rule")
"""The answer at one place of a request for several locks when another of them is forbidden."""


PLACES: Final = 2_048
"""Places in queues that are looked at in one entry, which takes some milliseconds."""
LOCKS: Final = 16 * PLACES
"""Locks, most of which nobody waits for."""


class EndedRights:
    """Looks at the queues of all locks for the tables of access."""

    def __init__(
        self,
        ledger: Store,
        deadlines: Deadlines,
        access: Access,
        sessions: Sessions,
        locks: LockScheduler,
    ) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self._access = access
        self._sessions = sessions
        self._locks = locks
        self._queues = locks.queues

    def refusal(self, waiter: Waiter) -> RaftcoordError | None:
        """Why a waiter must not have the lock of his place; None where he may."""
        if not self._access.begun:
            return None
        holder = waiter.holder
        identity = holder.identity
        if holder.session is not None:
            session = self._sessions.live(holder.session)
            if session is None or not session.identity:
                return None  # it is over, or everybody's
            identity = session.identity
        if not identity:
            return refuse(Unauthenticated, reason="missing", waiting=True)
        if not self._queues.names(waiter):
            # One of its places went first: for want of a right, or just because the time is over.
            waits = any(asked.ends > self._ledger.clock for asked in waiter.asked)
            return _GONE if waits else None
        try:
            self._access.require(identity, of_lock("write", waiter.name))
        except Forbidden as error:
            return error.with_traceback(None)
        return None

    def look(self) -> None:
        """Rights are others now: let those waits be due that lost theirs."""
        self.go_on("")

    def go_on(self, after: str) -> None:
        """The same for the locks behind this name, as far as one entry may; the next ones do the
        rest."""
        self._deadlines.disarm(("rights", after))
        assert self._locks.table.order is not None
        places = 0
        for count, name in enumerate(self._locks.table.order.after(after), 1):
            lock = self._locks.table.get(name)
            sequence = 0 if lock is None else lock.head
            while sequence:
                waiter = self._queues.waiters.rows[sequence]
                if self.refusal(waiter) is not None:
                    self._deadlines.arm(("wait", sequence), self._ledger.clock)
                sequence = waiter.next
                places += 1
            if places >= PLACES or count >= LOCKS:
                self._deadlines.arm(("rights", name), self._ledger.clock + 1)
                return
