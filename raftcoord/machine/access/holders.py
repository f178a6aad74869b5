"""Commands that need no rule, because the caller only gives up its own holdings.

Keepalives need no rule. A client that has lost its roles could otherwise renew a lock for ever, and
never release it.

No response may reveal the holdings of other identities. If the caller's own session does not hold a
lock, its release fails in the same way for a free and a held lock, so a retry can get its usual
error. Responses about a ring show its version, so they are only for its members. A session from
before access control, and a ring member without a session, belong to no identity.
"""

from raftcoord.commands import (
    AcknowledgeRing,
    CancelWait,
    Command,
    LeaveRing,
    ReleaseLock,
    ReleaseLocks,
    SimpleUnlock,
)
from raftcoord.machine.locks.locks import Locks, holder_of
from raftcoord.machine.rings.rings import Rings
from raftcoord.machine.sessions import Sessions


class Holders:
    """Check of whether a command gives up only the caller's own holdings."""

    def __init__(self, sessions: Sessions, locks: Locks, rings: Rings) -> None:
        self._sessions = sessions
        self._locks = locks
        self._rings = rings

    def gives_up(self, command: Command, identity: str) -> bool:
        """Return whether the command can end nothing but the identity's own holdings."""
        match command:
            case ReleaseLock() | ReleaseLocks() | CancelWait() if command.session is not None:
                session = self._sessions.live(command.session)
                return session is None or session.identity == identity  # None: session-gone
            case ReleaseLock():
                return self._holds(command.name, identity, command.owner)
            case ReleaseLocks():
                return all(self._holds(name, identity, command.owner) for name in command.tokens)
            case CancelWait():
                place = self._locks.queues.place(
                    command.name, holder_of(None, identity, command.owner)
                )
                return place is not None or self._holds(command.name, identity, command.owner)
            case SimpleUnlock():
                return self._holds(command.key, identity, command.value)
            case LeaveRing():
                member = self._rings.members.get((command.ring, command.member))
                return member is not None and self._owns(member.session, identity)
            case AcknowledgeRing():
                return self._owns(command.session, identity) and self._takes_part(command)
        return False

    def _holds(self, name: str, identity: str, owner: str) -> bool:
        return self._locks.held_by(name, holder_of(None, identity, owner)) is not None

    def _owns(self, number: int | None, identity: str) -> bool:
        session = None if number is None else self._sessions.live(number)
        return session is not None and session.identity == identity

    def _takes_part(self, command: AcknowledgeRing) -> bool:
        """Return whether the member is in a handoff ring, or has left it and owes a handoff."""
        ring = self._rings.table.get(command.ring)
        if ring is None or not ring.settings.handoff:
            return False
        known = self._rings.handoff.known_as(command.ring, command.member, command.session)
        return known is not None
