"""The locks of a restored or recovered cluster.

A restore ends all grants, but cannot tell their holders. A holder may have renewed its lease just
before the original cluster stopped, however little of it the data shows. Its grant therefore stays
closed for one full lease and its `delay`. Cluster time resumes only when the new cluster runs, so
the time between the restore and that start does not count.

A recovery also applies entries that may be uncommitted. If one of them takes a grant from its
holder, as an expiry does, the original cluster may have discarded it and renewed the grant instead.
Such a grant stays closed too. A release needs no such care, because the holder has sent it.

The result consists of ordinary closed grants, which every feature level knows.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from raftcoord.machine.locks.grants import Grant, Grants
from raftcoord.machine.locks.options import WHOLE
from raftcoord.machine.locks.queue import Lock
from raftcoord.machine.locks.scheduler import LockScheduler
from raftcoord.machine.store.tables import Store

_BY_HOLDER: Final = ("released", "cancelled")


class _Doubtful(NamedTuple):
    """Grant that an uncommitted entry has ended.

    Args:
        grant: its record, with the identity that pays for it.
        limit: total permits of its lock.
        duration: milliseconds for which it must stay closed.
    """

    grant: Grant
    limit: int
    duration: int


class RestoredLocks:
    """Conversion of a backup's locks into those of the new cluster."""

    def __init__(self, store: Store, scheduler: LockScheduler) -> None:
        self._store = store
        self._scheduler = scheduler
        self._locks = scheduler.table
        self._grants = scheduler.grants
        self._doubtful: dict[int, _Doubtful] = {}

    def doubt_later_entries(self) -> None:
        """Remember the grants that are taken from their holders from now on."""
        self._grants.on_loss = self._note_loss

    def _note_loss(self, token: int, grant: Grant, reason: str) -> None:
        if reason not in _BY_HOLDER:
            holder = replace(grant.holder, identity=self._grants.payer(token, grant))
            self._doubtful[token] = _Doubtful(
                grant=replace(grant, holder=holder),
                limit=self._locks.rows[grant.name].limit,
                duration=self._grants.longest_use(grant),
            )

    def convert(self, certain: Grants) -> None:
        """Drop the waiters, and close the grants.

        Args:
            certain: the grants without the possibly uncommitted entries.
        """
        self._grants.on_loss = None
        self._drop_queues()
        for token, grant in list(self._grants.table.items()):
            if not grant.closed:
                duration = self._grants.longest_use(grant)
                if (earlier := certain.table.get(token)) is not None and earlier.ttl != grant.ttl:
                    duration = max(duration, certain.longest_use(earlier))
                self._grants.close(token, grant, self._store.clock + duration, "expired")
        for token, doubtful in self._doubtful.items():
            self._revive(token, doubtful)

    def _drop_queues(self) -> None:
        for name, lock in list(self._locks.rows.items()):
            if not lock.taken:
                self._store.delete(self._locks, name)
            elif lock.head:
                self._store.put(self._locks, name, replace(lock, head=0, tail=0, waiting=0))

    def _revive(self, token: int, doubtful: _Doubtful) -> None:
        """Add a closed grant for one that may not have ended."""
        grant, limit, duration = doubtful
        name = grant.name
        until = self._store.clock + duration
        if self._grants.table.get(token) is not None:  # its `delay` has closed it
            self._scheduler.free(token, "forced")
        lock = self._locks.get(name) or Lock(0, 0, 0, 0, limit, 0)
        if lock.limit != limit or lock.taken + grant.options.permits > limit:
            # Later entries have granted its permits again, and a lock cannot exceed its limit. One
            # grant with all permits therefore replaces the others, for the longest of their times.
            for other in list(self._grants.tokens_of(name, lock)):
                until = max(until, self._grants.table[other].expires or 0)
                self._scheduler.free(other, "forced")
            grant = replace(grant, options=replace(grant.options, permits=lock.limit))
            lock = Lock(0, 0, 0, 0, lock.limit, 0)
        permits = grant.options.permits
        self._grants.add_closed(token, grant, until)
        exclusive = token if permits == WHOLE else 0
        self._store.put(
            self._locks, name, replace(lock, token=exclusive, taken=lock.taken + permits)
        )
