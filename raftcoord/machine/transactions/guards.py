"""Guards: conditions on locks, rings and sessions that a commit depends on.

Guards are evaluated in the entry that decides the commit, so nothing can change between the check
and the decision. An expired lease or session fails its guard even before it is collected.

A guard that already fails when the transaction begins is rejected: an outdated token or version
never returns, and one that never existed is a mistake.
"""

from functools import partial
from typing import Any

from msgspec.structs import asdict

from raftcoord.commands import (
    BeginTransaction,
    CommitTransaction,
    Envelope,
    Guard,
    Reply,
    TransactionBounds,
    VoteTransaction,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import GuardFailed, Malformed
from raftcoord.machine.locks.locks import Locks
from raftcoord.machine.resource import Handler, then
from raftcoord.machine.rings.rings import Rings
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Table
from raftcoord.machine.transactions.records import Transaction
from raftcoord.shared.incremental import Incremental

MAX_LISTED = 10
"""Holders of a lock listed in an error."""


class Guards:
    """Evaluator of guards."""

    def __init__(self, locks: Locks, rings: Rings, sessions: Sessions) -> None:
        self._locks = locks
        self._rings = rings
        self._sessions = sessions

    def with_preparation(
        self, handlers: dict[type, Handler], table: Table[int, Transaction]
    ) -> dict[type, Handler]:
        """Make the commands that evaluate guards first load the points of the rings, in steps."""

        def prepared(
            handler: Handler, command: Any, envelope: Envelope
        ) -> Reply | Incremental[Reply]:
            if isinstance(command, BeginTransaction):
                guards = command.guards
            else:
                record = table.get(command.id)
                guards = () if record is None or record.decision else record.guards
            if guards:
                return then(self.prepare(guards), lambda _: handler(command, envelope))
            return handler(command, envelope)

        guarded = (BeginTransaction, VoteTransaction, CommitTransaction)
        return handlers | {kind: partial(prepared, handlers[kind]) for kind in guarded}

    def prepare(self, guards: tuple[Guard, ...]) -> Incremental[None]:
        """Load the points of the rings that the guards look up, in steps."""
        if 0 < len(rings := _rings_with_keys(guards)) <= TransactionBounds.GUARDED_RINGS:
            yield from self._rings.prepare_settled(rings)

    def require(self, guards: tuple[Guard, ...]) -> None:
        """Validate the guards of a new transaction or of a commit of keys.

        Raises:
            Malformed: there are too many guards, or one is incomplete.
            GuardFailed: a guard does not hold.
        """
        if not guards:
            return
        if len(guards) > TransactionBounds.GUARDS:
            raise refuse(Malformed, field="guards", limit=TransactionBounds.GUARDS, reason="guards")
        for guard in guards:
            if not guard.complete:
                raise refuse(Malformed, field="guards", reason="guard")
        rings = _rings_with_keys(guards)
        if len(rings) > TransactionBounds.GUARDED_RINGS:
            raise refuse(
                Malformed,
                field="guards",
                limit=TransactionBounds.GUARDED_RINGS,
                reason="guarded-rings",
                rings=len(rings),
            )
        failed = self.failed(guards)
        if failed is not None:
            raise refuse(GuardFailed, guard=failed.api_fields(), present=self._present(failed))

    def failed(self, guards: tuple[Guard, ...]) -> Guard | None:
        """Return the first guard that fails now, or None."""
        return next((guard for guard in guards if not self._holds(guard)), None)

    def _holds(self, guard: Guard) -> bool:
        if guard.lock is not None and guard.token is not None:
            return self._locks.check(guard.lock, guard.token) is not None
        if guard.ring is not None and guard.token is not None:
            partition = guard.guarded_partition()
            assert partition is not None, "the guard is complete"
            return self._rings.has_token(guard.ring, partition, guard.token)
        if guard.ring is not None and guard.key is not None:
            return self._rings.settled(guard.ring, guard.key) == guard.member
        if guard.ring is not None:
            return self._version(guard.ring) == guard.version
        return guard.session is not None and self._sessions.live(guard.session) is not None

    def _version(self, name: str) -> int | None:
        ring = self._rings.table.get(name)
        return None if ring is None else ring.version

    def _present(self, guard: Guard) -> dict[str, Any]:
        """Return the actual state of the guarded resource."""
        if guard.lock is not None:
            holders = self._locks.get(guard.lock).holders[:MAX_LISTED]
            return {
                "holders": [
                    {
                        **asdict(holder),
                        "expires_in": holder.expires_in / 1000,
                        "held_for": holder.held_for / 1000,
                    }
                    for holder in holders
                ]
            }
        if guard.ring is not None and guard.key is not None and guard.token is None:
            return {"member": self._rings.settled(guard.ring, guard.key)}
        if guard.ring is not None:
            return {"version": self._version(guard.ring)}
        return {"session": None}


def _rings_with_keys(guards: tuple[Guard, ...]) -> list[str]:
    """Return the distinct rings in which the guards look up a key."""
    rings = [
        guard.ring
        for guard in guards
        if guard.ring is not None and guard.key is not None and guard.token is None
    ]
    return list(dict.fromkeys(rings))
