"""The credential of each waiting request, so that its wait ends with the credential.

Requests that share a place in a queue can have different credentials. A client therefore keeps its
place during a rotation if it repeats the acquire before the old credential ends.
"""

from collections.abc import Callable

from raftcoord.commands import CREDENTIAL_LIFETIMES, Envelope
from raftcoord.machine.events import RequestId
from raftcoord.machine.locks.queue import Waiter
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.tables import Store, Table


class WaitCredentials:
    """Table of request → public part of its credential, from feature level 5 on.

    Attributes:
        is_valid: returns whether a credential is neither revoked nor expired.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.table: Table[RequestId, str] = Table(
            store, "wait-credentials", RequestId, str, survives_restore=False, cost=Cost("locks")
        )
        self.is_valid: Callable[[str], bool] = lambda credential: True

    def add(self, envelope: Envelope) -> None:
        """Record the credential of a request that has begun to wait."""
        if envelope.credential and envelope.seq and self._store.level >= CREDENTIAL_LIFETIMES:
            request = RequestId(envelope.gateway, envelope.boot, envelope.seq)
            self._store.put(self.table, request, envelope.credential)

    def remove(self, requests: tuple[RequestId, ...]) -> None:
        """Forget requests whose wait has ended."""
        for request in requests if self.table.rows else ():
            if self.table.get(request) is not None:
                self._store.delete(self.table, request)

    def revoked(self, waiter: Waiter) -> tuple[RequestId, ...]:
        """Return the waiter's requests whose credential has ended before their timeout."""
        if not self.table.rows:
            return ()
        return tuple(
            pending.request
            for pending in waiter.asked
            if (credential := self.table.get(pending.request)) is not None
            and pending.ends > self._store.clock
            and not self.is_valid(credential)
        )
