"""Scripts of commands for the judges' tests.

A script runs on a real state machine. Its last step forges a result, as a bug in the machine would.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec import structs

from chaos.simulation.judges.models.log import Models
from chaos.simulation.violation import Violation
from raftcoord.commands import Envelope, Part, encode, encode_batch, encode_part, keyed
from raftcoord.machine.events import Event
from raftcoord.machine.machine import Machine


@dataclass
class Step:
    """One entry of a script.

    Args:
        command: a command, a list of them for a batch, or None for an entry without one.
        reply, events: replace those of the result.
        drop: leave out the events of this kind.
        damage: changes the machine after the entry.
        after: ms of cluster time since the previous entry.
        seq: request number; by default the entry's index.
        caller: identity, which is also the public part of its credential.
        key: idempotency key.
        version: of the command; a saga needs 2.
    """

    command: Any
    reply: Any = None
    events: Sequence[Event] | None = None
    drop: str = ""
    damage: Callable[[Machine], object] | None = None
    after: int = 1
    seq: int = 0
    caller: str = ""
    key: str = ""
    version: int = 1

    def payload(self, index: int) -> bytes:
        command, seq = self.command, self.seq or index
        if command is None:
            return b""
        if isinstance(command, list):
            parts = [encode_part(Part(seq + at, part)) for at, part in enumerate(command)]
            return encode_batch("n1", 1, seq + len(parts), 1, parts)
        key = keyed(self.key, command) if self.key else None
        return encode(
            Envelope("n1", 1, seq, 1, self.caller, command, self.version, key, self.caller)
        )


class Log:
    """A state machine with the models that check it."""

    def __init__(self) -> None:
        self.machine, self.models = Machine(), Models()
        self.stamp = 0

    def play(self, *script: Any) -> None:
        """Apply steps, or bare commands, and pass each result to the models."""
        for item in script:
            step = item if isinstance(item, Step) else Step(item)
            self.stamp += step.after
            index = self.machine.applied + 1
            entry = (index, 1, self.stamp, step.payload(index))
            real = self.machine.apply(*entry)
            events = real.events if step.events is None else step.events
            events = tuple(event for event in events if event.kind != step.drop)
            forged = structs.replace(real, reply=step.reply or real.reply, events=events)
            if step.damage is not None:
                step.damage(self.machine)
            self.models.check(*entry, forged, self.machine, time=self.stamp / 1000)


def expect_violation(judge: str, words: str) -> Any:
    """Expect a violation from this judge. `words` tell its rules apart."""
    return pytest.raises(Violation, match=f"^{judge}: .*{words}")


def check_script(script: Sequence[Any], judge: str, words: str) -> None:
    """Check that the last step of a script, and no earlier one, is a violation."""
    log = Log()
    log.play(*script[:-1])
    with expect_violation(judge, words):
        log.play(script[-1])


def cases(table: dict[str, Any]) -> Any:
    """Run a test once for each value of the table, as its argument `case`."""
    return pytest.mark.parametrize("case", table.values(), ids=table)
