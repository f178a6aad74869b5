"""Guards: what a transaction's commit rests on, judged in the entry that decides it.

The rule: a commit is decided only where every guard holds in that very entry, by what the tables
say then: between the look and the decision nothing can happen. What is over and was not collected
yet (a lease, a session) does not hold.

A guard that does not hold when the transaction begins is refused there: a token or a version that
was passed never comes back, and one that never was is a mistake.
"""

from typing import Any

from msgspec import to_builtins
from msgspec.structs import asdict

from raftcoord.commands import Guard, bounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import GuardFailed, Malformed
from raftcoord.machine.locks.locks import Locks
from raftcoord.machine.rings.rings import Rings
from raftcoord.machine.sessions import Sessions

SHOWN = 10
"""Holders of a lock that a refusal names at most."""


class Guards:
    """Looks at locks, rings and sessions for the transactions."""

    def __init__(self, locks: Locks, rings: Rings, sessions: Sessions) -> None:
        self._locks = locks
        self._rings = rings
        self._sessions = sessions

    def require(self, guards: tuple[Guard, ...]) -> None:
        """Take guards for a new transaction.

        Raises:
            Malformed: too many, or one that guards nothing. GuardFailed: one does not hold.
        """
        if len(guards) > bounds.GUARDS:
            raise refuse(Malformed, field="guards", limit=bounds.GUARDS, reason="guards")
        for guard in guards:
            if not guard.complete:
                raise refuse(Malformed, field="guards", reason="guard")
        rings = {guard.ring for guard in guards if guard.key is not None}
        if len(rings) > bounds.GUARDED_RINGS:
            raise refuse(
                Malformed,
                field="guards",
                limit=bounds.GUARDED_RINGS,
                reason="guarded-rings",
                rings=len(rings),
            )
        failed = self.failed(guards)
        if failed is not None:
            raise refuse(GuardFailed, guard=to_builtins(failed), present=self._present(failed))

    def failed(self, guards: tuple[Guard, ...]) -> Guard | None:
        """The first that does not hold now; None where all do."""
        return next((guard for guard in guards if not self._holds(guard)), None)

    def _holds(self, guard: Guard) -> bool:
        if guard.lock is not None and guard.token is not None:
            return self._locks.check(guard.lock, guard.token) is not None
        if guard.ring is not None and guard.key is not None:
            return self._rings.settled(guard.ring, guard.key) == guard.member
        if guard.ring is not None:
            return self._version(guard.ring) == guard.version
        return guard.session is not None and self._sessions.live(guard.session) is not None

    def _version(self, name: str) -> int | None:
        ring = self._rings.table.get(name)
        return None if ring is None else ring.version

    def _present(self, guard: Guard) -> dict[str, Any]:
        """What stands there instead."""
        if guard.lock is not None:
            holders = self._locks.get(guard.lock).holders[:SHOWN]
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
        if guard.ring is not None and guard.key is not None:
            return {"member": self._rings.settled(guard.ring, guard.key)}
        if guard.ring is not None:
            return {"version": self._version(guard.ring)}
        return {"session": None}
