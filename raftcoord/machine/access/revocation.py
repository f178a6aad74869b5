"""Removal of waiters that have lost their permission for a lock, or their credential.

A wait outlasts the permission check of its command, so the permission is checked again before the
grant. Waiters that lose it are also removed within the next few entries, so that they do not block
the queue. For a multi-lock request, each waiter checks only its own lock: checking all of them from
each queue would take sixty times as long.
"""

from typing import Final

from raftcoord.commands import CREDENTIAL_LIFETIMES, lock_need
from raftcoord.commands.access import unknown_credential
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Forbidden, RaftcoordError, Unauthenticated
from raftcoord.machine.access.access import Access
from raftcoord.machine.locks.queue import Waiter
from raftcoord.machine.locks.scheduler import LockScheduler
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Store

_GONE: Final = refuse(Forbidden, reason="no-rule")
"""Error for one waiter of a multi-lock request when another of its locks is forbidden."""


MAX_WAITERS: Final = 2_048
"""Waiters scanned per entry, which takes a few milliseconds."""
MAX_LOCKS: Final = 16 * MAX_WAITERS
"""Locks scanned per entry. Most have no waiters."""


class Revocation:
    """Permission checks on the waiters of all locks."""

    def __init__(
        self,
        store: Store,
        deadlines: Deadlines,
        access: Access,
        sessions: Sessions,
        locks: LockScheduler,
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._access = access
        self._sessions = sessions
        self._locks = locks
        self._queues = locks.queues
        locks.queues.refusal = self.refusal
        locks.credentials.is_valid = access.is_valid
        deadlines.on("rights", self.scan, survives_restore=False)

    def refusal(self, waiter: Waiter) -> RaftcoordError | None:
        """Return why a waiter may not get its lock, or None if it may."""
        if not self._access.begun:
            return None
        revoked = self._locks.credentials.revoked(waiter)
        if revoked and len(revoked) == self._waiting(waiter):
            return unknown_credential()
        holder = waiter.holder
        identity = holder.identity
        if holder.session is not None:
            session = self._sessions.live(holder.session)
            if session is None:
                return None
            if not session.identity:  # it predates access control, so only a credential can end
                is_left_over = not self._queues.names(waiter) and self._waiting(waiter)
                return _GONE if is_left_over and self._store.level >= CREDENTIAL_LIFETIMES else None
            identity = session.identity
        if not identity:
            return refuse(Unauthenticated, reason="missing", waiting=True)
        if not self._queues.names(waiter):
            # Another waiter of this request was removed: it was forbidden, or timed out.
            return _GONE if self._waiting(waiter) else None
        try:
            self._access.require(identity, lock_need("write", waiter.name))
        except Forbidden as error:
            return error.with_traceback(None)
        return None

    def _waiting(self, waiter: Waiter) -> int:
        """Return the number of the waiter's requests that have not timed out."""
        return sum(asked.ends > self._store.clock for asked in waiter.asked)

    def start_scan(self) -> None:
        """Start expiring the waits that have lost their permission."""
        self.scan("")

    def scan_soon(self) -> None:
        """Schedule a scan for waits that have lost their credential. Many can expire at once."""
        if self._locks.credentials.table.rows:
            self._deadlines.arm(("rights", ""), self._store.clock)

    def scan(self, after: str) -> None:
        """Scan the locks after this name. Later entries continue if there are too many."""
        self._deadlines.disarm(("rights", after))
        assert self._locks.table.order is not None
        places = 0
        for count, name in enumerate(self._locks.table.order.after(after), 1):
            lock = self._locks.table.get(name)
            sequence = 0 if lock is None else lock.head
            while sequence:
                waiter = self._queues.waiters.rows[sequence]
                if self.refusal(waiter) is not None or self._locks.credentials.revoked(waiter):
                    self._deadlines.arm(("wait", sequence), self._store.clock)
                sequence = waiter.next
                places += 1
            if places >= MAX_WAITERS or count >= MAX_LOCKS:
                self._deadlines.arm(("rights", name), self._store.clock + 1)
                return
