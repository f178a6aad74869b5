"""Leader Append-Only, Log Matching and Leader Completeness (Raft paper, figure 3).

Commands are compared by checksum.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise
from typing import NamedTuple
from zlib import crc32

from chaos.simulation.judges.base import APPEND_ONLY, MATCHING, SAFETY, Judge
from chaos.simulation.judges.safety.applied_log import AppliedLog
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import CONFIGURATION, HEADER
from raftcoord.consensus.rules.membership import Configuration, decode_configuration
from raftcoord.consensus.storage.contents import PLACEHOLDER

EntryId = tuple[int, int]
"""Index and term of an entry."""


class _Log(NamedTuple):
    """The terms of one member's entries, starting at index `first`."""

    first: int
    terms: list[int]

    @property
    def last(self) -> int:
        return self.first + len(self.terms) - 1

    def term_at(self, index: int) -> int | None:
        place = index - self.first
        return self.terms[place] if 0 <= place < len(self.terms) else None


class Logs(Judge):
    """Model of every member's log, and of every (index, term) that any log has held.

    Attributes:
        configurations: (index, term) → the configuration in that entry.
    """

    def __init__(self, applied_log: AppliedLog) -> None:
        self.configurations: dict[EntryId, Configuration] = {}
        self._applied_log = applied_log
        self._logs: dict[str, _Log] = {}
        self._leads: dict[str, int] = {}
        self._applied_at_election: dict[int, int] = {}  # term → length of the applied log
        self._known: dict[EntryId, tuple[int, int]] = {}

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        if not log:
            self._logs.pop(member, None)
            return
        self._note_configuration(*log[0])
        for (previous, before, _), (index, term, command) in pairwise(log):
            if index != previous + 1:
                raise Violation(MATCHING, f"{member} opens a log with {index} out of place")
            self._match(member, index, term, command, before)
        self._logs[member] = _Log(log[0][0], [term for _, term, _ in log])

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._logs.pop(member, None)
        self._leads.pop(member, None)

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        leads = self._leads.get(member)
        if leads is not None and term != leads:
            text = f"{member} leads term {leads} and appends entry {index} of term {term}"
            raise Violation(APPEND_ONLY, text)
        log = self._logs.get(member)
        if log is None:
            self._logs[member] = _Log(index, [term])
            return
        if index != log.first + len(log.terms):
            text = f"{member} appends entry {index} to a log that ends at {log.last}"
            raise Violation(MATCHING, text)
        before = log.terms[-1]
        if term < before:
            text = f"{member} appends entry {index} of term {term} after one of term {before}"
            raise Violation(MATCHING, text)
        self._match(member, index, term, command, before)
        log.terms.append(term)

    def _match(self, member: str, index: int, term: int, command: bytes, before: int) -> None:
        mine, known = (crc32(command), before), self._known.get((index, term))
        if known is None:
            self._known[index, term] = mine
            self._note_configuration(index, term, command)
        elif known != mine:
            what = "command" if known[0] != mine[0] else "previous term"
            text = f"entry {index} of term {term} has a different {what} in the log of {member}"
            raise Violation(MATCHING, text)

    def _note_configuration(self, index: int, term: int, command: bytes) -> None:
        if command != PLACEHOLDER and command[:1] == CONFIGURATION:
            self.configurations[index, term] = decode_configuration(command[HEADER:])

    def cut(self, time: float, member: str, index: int) -> None:
        leads = self._leads.get(member)
        if leads is not None:
            text = f"{member} leads term {leads} and truncates its log at entry {index}"
            raise Violation(APPEND_ONLY, text)
        log = self._logs.get(member)
        if log is None:
            return
        term = log.term_at(index)
        if term is not None and self.is_applied(index, term):
            text = f"{member} truncates entry {index} of term {term}, which was applied"
            raise Violation(SAFETY, text)
        if index <= log.first:
            del self._logs[member]
        else:
            del log.terms[index - log.first :]

    def reset(self, time: float, member: str, index: int, term: int, kept: bool) -> None:
        if not self.is_applied(index, term):
            text = f"{member} resets its log to unapplied entry {index} of term {term}"
            raise Violation(SAFETY, text)
        log = self._logs.get(member)
        if log is None or log.term_at(index) != term:
            self._logs[member] = _Log(index, [term])
        elif not kept and log.last > index:
            text = f"{member} loses its entries up to {log.last} at a matching snapshot of {index}"
            raise Violation(MATCHING, text)

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if role != "leader":
            self._leads.pop(member, None)
            return
        if self._leads.get(member) == term:
            return
        self._leads[member] = term
        first, applied = self._applied_log.first, self._applied_log.terms
        if first and not self.configurations:  # a restored cluster has it only in its snapshot
            self.configurations[first, 0] = self.world.hosts[member].node.core.history.at(first)
        self._applied_at_election.setdefault(term, len(applied))
        log = self._logs.get(member)
        if log is None:
            return
        # Delayed votes can elect a leader when a newer one exists. It need not have the entries
        # that the newer one has committed, even if they are of an earlier term (Raft §5.4.3).
        end = min(count for later, count in self._applied_at_election.items() if later >= term)
        for place in range(max(log.first - first, 0), min(end, bisect_left(applied, term))):
            if log.term_at(index := first + place) != applied[place]:
                text = f"{member} leads term {term} without entry {index} of term {applied[place]},"
                raise Violation(SAFETY, f"{text} which was applied (leader completeness)")

    def last(self, member: str) -> int:
        """Return the last index of a member's log, or 0."""
        log = self._logs.get(member)
        return 0 if log is None else log.last

    def first_led(self, member: str) -> EntryId | None:
        """Return (index, term) of a leader's first entry in its current term."""
        term, log = self._leads.get(member), self._logs.get(member)
        if term is None or log is None:
            return None
        place = bisect_left(log.terms, term)
        return (log.first + place, term) if place < len(log.terms) else None

    def applied_configuration(self, index: int) -> EntryId | None:
        """Return the last applied configuration entry up to this index."""
        applied = [at for at in self.configurations if at[0] <= index and self.is_applied(*at)]
        return max(applied, default=None)

    def configuration_before(self, member: str, index: int) -> EntryId | None:
        """Return the last configuration entry before `index` in a member's log or snapshot."""
        log = self._logs[member]
        held = [at for at in self.configurations if at[0] < index and log.term_at(at[0]) == at[1]]
        return max(held, default=None) or self.applied_configuration(log.first)

    def is_applied(self, index: int, term: int) -> bool:
        """Return whether any member has applied this entry."""
        place, applied = index - self._applied_log.first, self._applied_log.terms
        return 0 <= place < len(applied) and applied[place] == term
