"""Every operation completes, and a healthy node responds in time."""

from __future__ import annotations

from typing import Any

from chaos.history import Invoke, Result
from chaos.simulation.judges.service.liveness import is_reachable
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from chaos.workloads.driver.caller import REQUEST_TIMEOUT

ANSWERS = "answers"
MIN_WAIT = 0.95 * REQUEST_TIMEOUT
"""A client that disconnects sooner than this has not given the node enough time."""
CONNECTING = 1.0
"""Extra virtual seconds allowed for connecting."""


class _Pending:
    __slots__ = ("at", "line", "undisturbed")

    def __init__(self, at: float, line: Invoke) -> None:
        self.at = at
        self.line = line
        self.undisturbed = True


class Responses(Observer):
    """Tracker of all pending client operations."""

    def __init__(self) -> None:
        self._open: dict[str, _Pending] = {}

    def invoked(self, time: float, line: Invoke) -> None:
        if line.id in self._open:
            raise Violation(ANSWERS, f"{line.id} is invoked twice")
        self._open[line.id] = _Pending(time, line)

    def completed(self, time: float, line: Result) -> None:
        pending = self._open.pop(line.id, None)
        if pending is None:
            raise Violation(ANSWERS, f"{line.id} completes as {line.outcome} but is not pending")
        took = time - pending.at
        wait = float(pending.line.arguments.get("wait", 0))
        most = 2 * (REQUEST_TIMEOUT + wait) + CONNECTING
        if took > most:
            text = f"{pending.line.kind} of {pending.line.client} took {took:.3f} s"
            raise Violation(ANSWERS, f"{text}, more than {most:.3f}")
        silent = line.outcome == "unknown" and line.status is None
        if silent and not wait and pending.undisturbed and took >= MIN_WAIT:
            request = pending.line
            text = f"{request.node} leaves {request.kind} of {request.client} unanswered"
            raise Violation(ANSWERS, f"{text} for {took:.3f} s, although it is healthy")

    def started(self, time: float, member: str, life: int) -> None:
        self._disturb(member)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._disturb(member)

    def fault(self, time: float, name: str, detail: str) -> None:
        """Account for faults that start and end between two ticks."""
        for pending in self._open.values():
            if time - pending.at > REQUEST_TIMEOUT - 2.0:
                pending.undisturbed = False

    def tick(self, time: float, world: Any) -> None:
        for name in world.hosts:
            if not is_reachable(world, name):
                self._disturb(name)

    def _disturb(self, member: str) -> None:
        for pending in self._open.values():
            if pending.line.node == member:
                pending.undisturbed = False

    def ended(self, time: float, world: Any) -> None:
        if self._open:
            names = ", ".join(sorted(self._open)[:5])
            raise Violation(ANSWERS, f"{len(self._open)} requests have no response: {names}")
