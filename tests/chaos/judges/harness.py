"""Harness that feeds hand-made events to the judges.

`Log` applies commands to a real state machine. A `tamper` function can alter a result before the
judges see it, which imitates a bug in the machine.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import pytest
from msgspec import structs

from chaos.simulation.cluster.sizes import Sizes
from chaos.simulation.judges.assembly import all_judges
from chaos.simulation.observer import Observers
from chaos.simulation.profiles import PROFILES
from chaos.simulation.violation import JUDGES, Violation
from raftcoord.commands import AdvanceClock, Envelope, Part, encode, encode_batch, encode_part
from raftcoord.machine.machine import Applied, Machine

T = TypeVar("T")
Tamper = Callable[[Applied], Applied]


class Host:
    """Stub of a simulated host."""

    def __init__(self) -> None:
        self.disk = Disk()
        self.paused = False
        self.stopping = False
        self.node: Any = None


class Disk:
    """Stub of an empty disk."""

    def __init__(self) -> None:
        self.capacity: int | None = None
        self._durable_names: dict[str, Any] = {}


class World:
    """Stub of a simulated world."""

    def __init__(self, *names: str) -> None:
        self.hosts = {name: Host() for name in names}
        self.members = self.hosts
        self.clocks_honest = True
        self.profile = PROFILES["three"]
        self.sizes = Sizes()


class Log:
    """A state machine that reports every applied entry to all judges."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.all = all_judges()
        self.judges = Observers(self.all)
        self.judges.began(World())  # type: ignore[arg-type]
        self.index = 0
        self.term = 1
        self.time = 0
        self.seq = 0

    def apply(
        self,
        command: Any,
        *,
        after: int = 1,
        seq: int | None = None,
        gateway: str = "n1",
        caller: tuple[str, str] = ("", ""),
        tamper: Tamper = lambda applied: applied,
    ) -> Applied:
        """Apply a command.

        Args:
            after: ms of cluster time since the previous entry.
            seq: request number; by default a new one.
            caller: identity and public part of the credential.
            tamper: alters the result before the judges see it.
        """
        if seq is None:
            self.seq += 1
            seq = self.seq
        self.time += after
        self.index += 1
        payload = encode(Envelope(gateway, 1, seq, 1, caller[0], command, credential=caller[1]))
        applied = tamper(self.machine.apply(self.index, self.term, self.time, payload))
        self.report(payload, applied, self.machine)
        return applied

    def apply_batch(
        self,
        *commands: Any,
        after: int = 1,
        seq: int | None = None,
        tamper: Tamper = lambda applied: applied,
    ) -> Applied:
        """Apply several commands as one entry.

        Args:
            after, tamper: see `apply`.
            seq: request number of the first command; the batch's own follows the last command's.
        """
        if seq is None:
            seq = self.seq + 1
            self.seq += len(commands) + 1
        self.time += after
        self.index += 1
        payload = batch_of(*commands, seq=seq)
        applied = tamper(self.machine.apply(self.index, self.term, self.time, payload))
        self.report(payload, applied, self.machine)
        return applied

    def idle(self, time: int) -> None:
        """Advance cluster time by `time` ms with two entries per second, as a leader would."""
        while time > 0:
            step = min(time, 500)
            self.apply(AdvanceClock(self.term), after=step, seq=0, gateway="")
            time -= step

    def judge(self, kind: type[T]) -> T:
        """Return the judge of this type."""
        return next(item for item in self.all if isinstance(item, kind))

    def report(self, payload: bytes, applied: Applied, machine: Any, member: str = "n1") -> None:
        """Report an applied entry to the judges."""
        self.judges.applied(
            self.time / 1000,
            member,
            self.index,
            self.term,
            self.time,
            payload,
            applied,
            machine,
        )


def batch_of(*commands: Any, seq: int) -> bytes:
    """Encode a batch from n1 as `Log.apply_batch` does."""
    parts = [encode_part(Part(seq + place, command)) for place, command in enumerate(commands)]
    return encode_batch("n1", 1, seq + len(commands), 1, parts)


def expect_violation(judge: str, words: str) -> Any:
    """Expect a violation from this judge that matches the pattern `words`."""
    assert judge in JUDGES
    return pytest.raises(Violation, match=f"^{judge}: .*{words}")


def with_events(applied: Applied, *events: Any) -> Applied:
    return structs.replace(applied, events=events)


def with_reply(applied: Applied, reply: Any) -> Applied:
    return structs.replace(applied, reply=reply)


def with_result(applied: Applied, reply: Any, *events: Any) -> Applied:
    """Return a copy with this reply and these events."""
    return structs.replace(applied, reply=reply, events=events)
