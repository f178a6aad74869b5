"""Who waits for a lock at a node is in the cluster's queue, and who went away is in none.

The product promises: an acquire whose connection closes before its answer gives back its place, or
what it is granted. It is held of callers whose node lives on, has heard of it, and has nothing more
under way: nobody else would give it back then. A grant of before may have been answered.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import Any

from chaos.history import Invoke, Result
from chaos.simulation.judges.calm import is_reachable
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.machine.events import RequestId
from raftcoord.machine.locks.locks import holder_of
from raftcoord.machine.locks.queue import Holder
from raftcoord.machine.machine import Applied, Machine

ANSWERS = "answers"
HEARD = 2.0
"""Virtual seconds in which a node that can be reached hears that a connection was closed."""
TOLD = 5.0
"""Virtual seconds after which a node says that nobody knows. One that stood still when its caller
went may say so before it reads that; what is granted still later ends with its lease."""


@dataclass
class _Gone:
    """A caller that hung up: when it had asked, and when it went; on which life of its node; when
    that could not be reached last, and since when it knows surely."""

    asked: float
    time: float
    line: Invoke
    life: int
    cut: float = 0.0
    known: float | None = None
    was_frozen: bool = False


class Waits(Observer):
    """Acquires of callers that hung up.

    Attributes:
        left: how many were looked after until nothing of them was left.
    """

    def __init__(self) -> None:
        self.left = 0
        self._open: dict[str, tuple[float, Invoke]] = {}
        self._owners = Counter[str]()
        self._lives: dict[str, int] = {}
        self._gone: list[_Gone] = []
        self._granted: dict[tuple[str, str], float] = {}

    def started(self, time: float, member: str, life: int) -> None:
        self._lives[member] = life

    def fault(self, time: float, name: str, detail: str) -> None:
        if name == "late_bytes":
            self._gone.clear()  # the end of a connection is among them, perhaps

    def invoked(self, time: float, line: Invoke) -> None:
        if line.kind == "lock.acquire":
            self._open[line.id] = time, line
            self._owners[str(line.arguments["owner"])] += 1

    def answered(self, time: float, line: Result) -> None:
        found = self._open.pop(line.id, None)
        if found is not None and (line.why or "").startswith("no answer within"):
            since, asked = found
            self._gone.append(_Gone(since, time, asked, self._lives.get(asked.node, 0)))

    def applied(
        self,
        time: float,
        member: str,
        index: int,
        term: int,
        stamp: int,
        payload: bytes,
        applied: Applied,
        machine: Machine,
    ) -> None:
        for event in applied.events:
            if event.kind == "lock.granted":
                reply = event.data.reply
                owner = getattr(reply, "owner", None)
                if owner is not None:
                    self._granted.setdefault((reply.name, owner), time)

    def looked(self, time: float, world: Any) -> None:
        for name, member in world.members.items():
            if member.gateway is not None and member.gateway.is_open:
                self._check_queued(name, member)
        self._gone = [gone for gone in self._gone if not self._is_over(time, world, gone)]

    def ended(self, time: float, world: Any) -> None:
        self.looked(time, world)

    def _check_queued(self, name: str, member: Any) -> None:
        gateway, queues = member.gateway, member.machine.locks.queues
        for wait in gateway.acquires._waits.values():
            if not wait.queued or wait.taken_back or wait.ended is not None:
                continue
            command = wait.command
            request = RequestId(gateway.submissions.gateway, gateway.submissions.boot, wait.seq)
            holder = holder_of(command.session, wait.caller.identity, command.owner)
            for lock in getattr(command, "names", None) or (command.name,):
                place = queues.place(lock, holder)
                if place is None or request not in place[1].requests():
                    text = f"{name} lets {command.owner} wait for {lock}, who is in no queue"
                    raise Violation(ANSWERS, text)

    def _is_over(self, time: float, world: Any, gone: _Gone) -> bool:
        """Whether nothing more is to be looked after."""
        line, member = gone.line, world.members.get(gone.line.node)
        owner = str(line.arguments["owner"])
        if member is None or self._lives.get(line.node) != gone.life or self._owners[owner] > 1:
            return True
        host = world.loop._hosts.get(line.node)
        gone.was_frozen |= host is not None and host.blocked
        if not is_reachable(world, line.node):
            gone.cut = time
        if time - max(gone.time, gone.cut) < HEARD:
            return False
        gone.known = gone.known or time
        gateway = member.gateway
        if not gateway.is_open or len(gateway.submissions) or gateway.acquires.giving_back:
            return False
        name, session = str(line.arguments["name"]), line.arguments.get("session")
        what = _has(member.machine, name, Holder(session, "", owner))
        granted = self._granted.get((name, owner), 0.0)
        at_once = not line.arguments.get("wait")
        is_late = gone.was_frozen and at_once and granted > gone.asked + TOLD
        if what == "holds" and (granted < gone.known or is_late):
            return True
        if what is not None:
            text = f"{owner} {what} {name} at {line.node}, and went away at {gone.time:.3f}"
            raise Violation(ANSWERS, text)
        self.left += 1
        return True


def _has(machine: Machine, name: str, holder: Holder) -> str | None:
    """Whether a caller holds the lock or waits for it, in the words of a violation."""
    locks = machine.locks
    if locks.queues.place(name, holder) is not None:
        return "waits for"
    return "holds" if locks.held_by(name, holder) is not None else None
