"""All members apply the same entries with the same effect, and report their proposals truthfully.

Source: Raft paper, figure 3, State Machine Safety.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import Any, NamedTuple
from zlib import crc32

from chaos.simulation.judges.base import ANSWERS, DURABILITY, ONCE, SAFETY, Judge
from chaos.simulation.judges.models.log import Models
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.violation import Violation
from raftcoord.machine.machine import Machine


class _Fingerprint(NamedTuple):
    term: int
    stamp: int
    payload: int
    digest: int
    clock: int


@dataclass
class _Proposal:
    """The attempts to append one payload. Only one is in flight at a time.

    Attributes:
        copies: number of applied entries that hold it.
        unknown: number of attempts with an unknown outcome.
        process: member and process number of the last report, if any.
    """

    copies: int = 0
    unknown: int = 0
    is_acknowledged: bool = False
    process: tuple[str, int] = ("", 0)


class AppliedLog(Judge):
    """The applied log, compared across members and passed to the models once, in order.

    Attributes:
        first: index of the state that the cluster begins with; 0 unless that is from a backup.
        terms: the term of each applied entry from `first` on, whose own term is 0.
    """

    def __init__(self, models: Models) -> None:
        self.first = 0
        self.terms = [0]
        self._models = models
        self._seen = {0: _Fingerprint(0, 0, 0, 0, 0)}
        self._at: dict[str, int] = {}
        self._lives: dict[str, int] = {}
        self._acknowledged = 0
        self._proposals = defaultdict[bytes, _Proposal](_Proposal)

    def started(self, time: float, member: str, life: int) -> None:
        self._at[member], self._lives[member] = 0, life

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._at.pop(member, None)
        self._lives.pop(member, None)

    def applied(self, entry: AppliedEntry) -> None:
        member, index, term, machine = entry.member, entry.index, entry.term, entry.machine
        stamp, payload = entry.stamp, entry.payload
        # This check and that of `restored` also rule out a gap in `_seen`.
        if index != (before := self._at.get(member, 0)) + 1:
            raise Violation(SAFETY, f"{member} applies entry {index} after entry {before}")
        self._at[member] = index
        seen = _Fingerprint(term, stamp, crc32(payload), machine.digest(), machine.clock)
        if index in self._seen:
            if seen != self._seen[index]:
                text = f"{member} applies entry {index} as {seen}"
                raise Violation(SAFETY, f"{text}, another member as {self._seen[index]}")
            return
        if term < self.terms[-1]:
            raise Violation(SAFETY, f"entry {index} has term {term}, after {self.terms[-1]}")
        self._seen[index] = seen
        self.terms.append(term)
        envelope = entry.result.envelope
        if envelope is not None and envelope.seq:
            proposal = self._proposals[payload]
            proposal.copies += 1
            if proposal.copies > proposal.unknown + 1:  # a refused attempt never commits
                text = f"entry {index} is copy {proposal.copies} of a request of {envelope.gateway}"
                raise Violation(ONCE, f"{text}, after {proposal.unknown} unknown outcomes")
        self._models.check(index, term, stamp, payload, entry.result, machine, entry.time, member)

    def restored(self, time: float, member: str, machine: Machine) -> None:
        index = machine.applied
        if len(self._seen) == 1 and self.world.profile.start == "restore":
            self.first = index
            self._seen[index] = _Fingerprint(0, 0, 0, machine.digest(), machine.clock)
            self._models.start_from(machine)
        text = f"{member} restores a snapshot of entry {index}"
        if index < self._at.get(member, 0):
            raise Violation(SAFETY, f"{text} after applying entry {self._at[member]}")
        if index not in self._seen:
            raise Violation(SAFETY, f"{text}, which no member applied")
        has = (machine.clock, machine.digest())
        had = (self._seen[index].clock, self._seen[index].digest)
        if index and has != had:
            raise Violation(SAFETY, f"{text} with clock and digest {has}; expected {had}")
        self._at[member] = index

    def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        proposal, text = self._proposals[payload], f"{member} reports a proposal as {kind}"
        if kind == "applied":
            if index > self._at.get(member, 0) or crc32(payload) != self._seen[index].payload:
                raise Violation(SAFETY, f"{text} in entry {index}, but did not apply it there")
            self._acknowledged = max(self._acknowledged, index)
        if proposal.is_acknowledged:
            raise Violation(ANSWERS, f"{text}, after reporting it as applied")
        if kind == "applied" and not proposal.copies:
            raise Violation(ONCE, f"{text} in entry {index}, but it has no request id")
        proposal.process = (member, self._lives.get(member, 0))
        proposal.is_acknowledged = kind == "applied"
        proposal.unknown += kind == "unknown"

    def ended(self, time: float, world: Any) -> None:
        """Check that every member has all acknowledged entries, and no refused attempt."""
        for member, index in sorted(self._at.items()):
            if index < self._acknowledged:
                text = f"{member} ends at entry {index}, {self._acknowledged} was acknowledged"
                raise Violation(DURABILITY, text)
        for proposal in self._proposals.values():
            most = proposal.unknown + proposal.is_acknowledged
            # If the process has stopped, an unreported attempt may have died with it.
            if proposal.copies > most and proposal.process in self._lives.items():
                text = f"a request of {proposal.process} is {proposal.copies} times in the log"
                raise Violation(ONCE, f"{text}, but all attempts except {most} were refused")
