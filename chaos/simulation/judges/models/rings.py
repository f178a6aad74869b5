"""Reference model of rings: versions are consecutive, and members leave with their session."""

from __future__ import annotations

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import DeleteRing, JoinRing, LeaveRing, RingChanged, RingDeleted

RINGS = "one holder"
"""Ring violations are reported under this name, because a session holds its ring members."""


class RingModel:
    """Ring → version, and (ring, member) → session."""

    def __init__(self, sessions: SessionModel) -> None:
        self._sessions = sessions
        self._versions: dict[str, int] = {}
        self._members: dict[tuple[str, str], int | None] = {}
        self._gone: set[tuple[str, str]] = set()
        self._joined: set[tuple[str, str]] = set()

    def version(self, name: str) -> int | None:
        """Return the ring's version, or None if it does not exist."""
        return self._versions.get(name)

    def read(self, entry: Entry) -> None:
        ended = self._sessions.ended
        gone = [key for key, session in self._members.items() if session in ended] if ended else []
        for key in gone:
            del self._members[key]
            self._gone.add(key)
        for event in entry.events:
            if event.kind == "ring.changed":
                before = self._versions.get(event.key)
                if before is not None and event.data != before + 1:
                    text = f"entry {entry.number} makes version {event.data} of ring {event.key}"
                    raise Violation(RINGS, f"{text} directly after version {before}")
                self._versions[event.key] = event.data
            elif event.kind == "ring.deleted":
                self._versions.pop(event.key, None)
        if entry.envelope is not None and entry.fresh:
            self._command(entry)
        if entry.last and (self._gone or self._joined):
            self._compare(entry)

    def _command(self, entry: Entry) -> None:
        assert entry.envelope is not None
        command, reply = entry.envelope.command, entry.reply
        if isinstance(reply, RingDeleted) and isinstance(command, DeleteRing):
            for key in [key for key in self._members if key[0] == command.name]:
                del self._members[key]
        if not isinstance(reply, RingChanged):
            return
        if reply.version != self._versions.get(reply.name):
            text = f"entry {entry.number} answers version {reply.version} of ring {reply.name}"
            raise Violation(RINGS, f"{text}; it is {self._versions.get(reply.name)}")
        if isinstance(command, JoinRing):
            self._members[command.ring, command.member] = command.session
            self._joined.add((command.ring, command.member))
            self._check_session(entry, command)
        elif isinstance(command, LeaveRing):
            self._members.pop((command.ring, command.member), None)

    def _check_session(self, entry: Entry, command: JoinRing) -> None:
        session = command.session
        if session is not None and not self._sessions.lives(session, entry.clock):
            text = f"entry {entry.number} puts {command.member} on ring {command.ring} for session"
            raise Violation(RINGS, f"{text} {session}, which is gone")

    def _compare(self, entry: Entry) -> None:
        """Compare the machine's tables with the members that the entry changed."""
        rows = entry.machine.rings.members
        for ring, member in self._gone:
            if (ring, member) not in self._members and rows.get((ring, member)) is not None:
                text = f"after entry {entry.number} {member} is on ring {ring}; its session is gone"
                raise Violation(RINGS, text)
        for key in self._joined & self._members.keys():
            row = rows.get(key)
            if row is None or row.session != self._members[key]:
                text = f"after entry {entry.number} {key[1]} is not on ring {key[0]}"
                raise Violation(RINGS, text)
        self._gone.clear()
        self._joined.clear()
