"""Reference model of sessions and their expiry. The other models query it by session id."""

from __future__ import annotations

from chaos.simulation.judges.base import LEASES
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.violation import Violation
from raftcoord.commands import CloseSession, KeepAlive, KeptAlive, OpenSession, SessionOpened
from raftcoord.errors import SessionGone, UnknownSession
from raftcoord.machine.machine import Machine


class SessionModel(Model):
    """All sessions.

    Attributes:
        expires: id → expiry in cluster time, for the sessions that have not ended.
        just_ended: ids of those that ended with the last command.
    """

    def __init__(self, deadlines: DeadlineModel) -> None:
        self._deadlines = deadlines
        self.expires: dict[int, int] = {}
        self.just_ended: set[int] = set()
        self._ttl: dict[int, int] = {}
        self._newest = 0

    def start_from(self, machine: Machine) -> None:
        for number, session in machine.sessions.table.items():  # the stand-ins of handoff rings
            self._newest, self._ttl[number] = max(number, self._newest), session.ttl
            self.expires[number] = machine.clock + session.ttl
            self._deadlines.set(f"session {number}", self.expires[number])

    def is_gone(self, number: int | None) -> bool:
        """Return whether the session has ended or expired. None stands for no session."""
        return number is not None and self.expires.get(number, 0) <= self._deadlines.clock

    def read(self, entry: Entry) -> None:
        command, reply = entry.command, entry.reply
        self.just_ended.clear()
        for event in entry.events:
            if event.kind == "session.ended":
                self._end(entry, int(event.key), event.data.reason)
        if isinstance(reply, KeptAlive) and isinstance(command, KeepAlive):
            for number, left in zip(command.ids, reply.expires_in, strict=True):
                self._keep(entry, number, left)
        elif isinstance(reply, SessionOpened) and isinstance(command, OpenSession):
            if reply.id <= self._newest:
                raise Violation(LEASES, f"session {reply.id} is opened again")
            self._newest, self._ttl[reply.id] = reply.id, command.ttl
            self._renew(entry, reply.id)
        elif isinstance(reply, SessionGone | UnknownSession):
            gone = reply.fields.get("session", reply.fields.get("id"))
            if isinstance(gone, int) and not self.is_gone(gone):
                text = f"session {gone} is reported as gone at {entry.clock} ms"
                raise Violation(LEASES, f"{text}, but ends at {self.expires[gone]} ms")

    def _keep(self, entry: Entry, number: int | str, left: int | None) -> None:
        expected = None
        if isinstance(number, int) and not self.is_gone(number):
            expected = self._ttl[number]
            self._renew(entry, number)
        if left != expected:
            raise Violation(LEASES, f"session {number} is renewed for {left} ms, not {expected}")

    def _renew(self, entry: Entry, number: int) -> None:
        self.expires[number] = max(self.expires.get(number, 0), entry.now + self._ttl[number])
        self._deadlines.set(f"session {number}", self.expires[number])

    def _end(self, entry: Entry, number: int, reason: str) -> None:
        if self.expires.pop(number, None) is None:
            raise Violation(LEASES, f"session {number} ends but is not open")
        if reason == "expired":
            self._deadlines.fire(f"session {number}")
        elif not isinstance(entry.command, CloseSession) or entry.command.id != number:
            raise Violation(LEASES, f"session {number} ends ({reason}) without a request")
        self._deadlines.drop(f"session {number}")
        self.just_ended.add(number)
