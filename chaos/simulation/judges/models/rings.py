"""Reference model of rings: versions are consecutive, and members leave with their session.

Violations are reported as "one holder", because a session holds its ring members.
"""

from __future__ import annotations

from chaos.simulation.judges.base import ONE_HOLDER
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import JoinRing, LeaveRing, RingChanged, RingDeleted
from raftcoord.machine.machine import Machine


class RingModel(Model):
    """The session of each ring member. `versions` holds the version of each existing ring."""

    def __init__(self, sessions: SessionModel) -> None:
        self._sessions = sessions
        self.versions: dict[str, int] = {}
        self._members: dict[tuple[str, str], int | None] = {}
        self._gone: set[tuple[str, str]] = set()
        self._joined: set[tuple[str, str]] = set()
        self._inherited: set[str] = set()

    def start_from(self, machine: Machine) -> None:
        self._inherited = set(machine.rings.table.rows)

    def read(self, entry: Entry) -> None:
        if ended := self._sessions.just_ended:
            self._gone |= {key for key, session in self._members.items() if session in ended}
            self._members = {key: one for key, one in self._members.items() if one not in ended}
        for event in entry.events:
            if event.kind == "ring.changed":
                before = self.versions.get(event.key)
                if before is not None and event.data != before + 1:
                    text = f"ring {event.key} goes from version {before} to {event.data}"
                    raise Violation(ONE_HOLDER, text)
                self.versions[event.key] = event.data
            elif event.kind == "ring.deleted":
                self.versions.pop(event.key, None)
        if isinstance(reply := entry.reply, RingDeleted):
            self._members = {key: one for key, one in self._members.items() if key[0] != reply.name}
        elif isinstance(reply, RingChanged):
            self._change(entry.command, reply)
        if entry.last and (self._gone or self._joined):
            self._compare(entry)

    def _change(self, command: object, reply: RingChanged) -> None:
        if reply.name in self._inherited:  # the founding raises its version without an event
            self.versions.setdefault(reply.name, reply.version)
        if reply.version != (version := self.versions.get(reply.name)):
            text = f"the reply has version {reply.version} of ring {reply.name}, not {version}"
            raise Violation(ONE_HOLDER, text)
        if isinstance(command, JoinRing):
            if self._sessions.is_gone(command.session):
                text = f"{command.member} joins ring {command.ring} for a session that is gone"
                raise Violation(ONE_HOLDER, text)
            self._members[command.ring, command.member] = command.session
            self._joined.add((command.ring, command.member))
        elif isinstance(command, LeaveRing):
            self._members.pop((command.ring, command.member), None)

    def _compare(self, entry: Entry) -> None:
        """Compare the machine's tables with the members that the entry changed."""
        rows = entry.machine.rings.members
        for ring, member in sorted(self._gone - self._members.keys()):
            if rows.get((ring, member)) is not None:
                raise Violation(ONE_HOLDER, f"{member} is on ring {ring}; its session is gone")
        for ring, member in sorted(self._joined & self._members.keys()):
            row = rows.get((ring, member))
            if row is None or row.session != self._members[ring, member]:
                raise Violation(ONE_HOLDER, f"{member} is not on ring {ring}")
        self._gone.clear()
        self._joined.clear()
