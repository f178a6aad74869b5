"""Text trace of a simulated run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from chaos.simulation.observer import AppliedEntry, Observer

if TYPE_CHECKING:
    from chaos.history import Invoke, Result
    from chaos.simulation.cluster.world import World
    from raftcoord.machine.machine import Machine


class Recording(Observer):
    """Observer that records one line per event: virtual seconds since the start, host, text.

    Attributes:
        trace: all lines.
        overview: only the faults, restarts, role changes, truncations and snapshots.
    """

    world: World

    def __init__(self) -> None:
        self.trace: list[str] = []
        self.overview: list[str] = []

    def _add(self, time: float, host: str, text: str, *, major: bool = False) -> None:
        line = f"{time - self.world.began:11.6f}  {host:8} {text}".rstrip()
        self.trace.append(line)
        if major:
            self.overview.append(line)

    def began(self, world: World) -> None:
        self.world = world

    def fault(self, time: float, name: str, detail: str) -> None:
        self._add(time, "nemesis", f"{name}: {detail}", major=True)

    def started(self, time: float, member: str, life: int) -> None:
        self._add(time, member, f"process {life} starts", major=True)

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        entries = f"entries {log[0][0]} to {log[-1][0]}" if log else "no entries"
        self._add(time, member, f"recovers {entries}", major=True)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._add(time, member, f"process {life} ends: {why}", major=True)

    def role(self, time: float, member: str, role: str, term: int) -> None:
        self._add(time, member, f"is {role} in term {term}", major=True)

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        self._add(time, member, f"disk {operation} {path}" + (f", {size} bytes" if size else ""))

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        self._add(time, member, f"appends entry {index} of term {term}")

    def cut(self, time: float, member: str, index: int) -> None:
        self._add(time, member, f"truncates its log from entry {index}", major=True)

    def reset(self, time: float, member: str, index: int, term: int, kept: bool) -> None:
        text = f"resets its log to entry {index} of term {term}"
        self._add(time, member, text + (", keeping later entries" if kept else ""), major=True)

    def applied(self, entry: AppliedEntry) -> None:
        text = f"applies entry {entry.index} of term {entry.term} at {entry.stamp} ms"
        if (envelope := entry.result.envelope) is not None:
            fields = _format(msgspec.structs.asdict(envelope.command))
            text += f": {type(envelope.command).__name__} {fields}"
            if envelope.seq:
                text += f" (request {envelope.seq} of {envelope.gateway})"
        self._add(entry.time, entry.member, text)

    def restored(self, time: float, member: str, machine: Machine) -> None:
        self._add(time, member, f"restores a snapshot of entry {machine.applied}", major=True)

    def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        self._add(time, member, f"proposal {kind}" + (f", entry {index}" if index else ""))

    def barrier(self, time: float, member: str, asked: float, index: int | None) -> None:
        result = "fails" if index is None else f"passes at entry {index}"
        self._add(time, member, f"read barrier {result} after {(time - asked) * 1e3:.1f} ms")

    def noted(self, time: float, program: str, text: str) -> None:
        self._add(time, "client", f"{program} {text}")

    def invoked(self, time: float, line: Invoke) -> None:
        text = f"{line.id} invokes {line.kind} at {line.node}: {_format(line.arguments)}"
        self._add(time, "client", text)

    def completed(self, time: float, line: Result) -> None:
        detail = line.slug or line.why or _format(line.answer)
        self._add(time, "client", f"{line.id} {line.outcome}: {detail}")


def _format(fields: Mapping[str, Any]) -> str:
    return " ".join(f"{key}={value}" for key, value in fields.items() if value is not None)
