"""Every applied entry, and the votes for every leader, are durable on a majority of voters.

The leader applies an entry first, in the loop iteration in which it commits it. At that moment the
entry must be durable on the members that the leader counted. A vote is on stable storage before it
is sent (Raft paper, figure 2), and is never forgotten within its term. A member removes no file
that it would need after a power cut.

Journals of earlier processes count too: an acknowledgement was correct even if a wipe or corruption
later destroyed the data.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any

from chaos.simulation.judges.base import DURABILITY, ELECTIONS, SAFETY, Judge
from chaos.simulation.judges.models.model import Entry
from chaos.simulation.judges.safety.durable_journal import DurableJournal, Votes
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.violation import Violation

PROCESSES_KEPT = 4
"""Number of processes per member for which journals are kept."""
ENTRIES_KEPT = 256
"""Number of entries kept before the newest applied one; older ones are never queried."""


class Durability(Judge):
    """The durable journals of all members. `logs` must receive each event before this judge."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs
        self._all: dict[str, deque[DurableJournal]] = {}
        self._running: dict[str, DurableJournal] = {}
        self._votes = defaultdict[str, Votes](dict)

    def started(self, time: float, member: str, life: int) -> None:
        journal = DurableJournal(self.world.hosts[member].disk, self._votes[member])
        self._running[member] = journal
        self._all.setdefault(member, deque(maxlen=PROCESSES_KEPT)).appendleft(journal)

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        if log:
            self.appended(time, member, *log[-1])

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        if journal := self._running.get(member):
            journal.newest_entry = max(journal.newest_entry, (term, index))

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        if member in self._running:
            self._running[member].changed(operation)
            if (node := self.world.hosts[member].node) is not None:
                # A follower can send its vote before the next turn reports the new term.
                self._running[member].newest_term = node.core.term
            if operation == "remove" and self._running[member].needs(path):
                text = f"{member} removes {path} before its replacement is durable"
                raise Violation(DURABILITY, text)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        """Read the process's journal once more; a power cut may have persisted more records."""
        if journal := self._running.pop(member, None):
            journal.changed("sync_dir")
            journal.refresh()

    def fault(self, time: float, name: str, detail: str) -> None:
        """Read the durable records before the fault can corrupt them."""
        self._refresh()

    def tick(self, time: float, world: Any) -> None:
        """Check the votes in memory, from which a member writes the header of each new file."""
        self._refresh()
        for member, journal in self._running.items():
            if (node := self.world.hosts[member].node) is not None:
                log, place = node.core.log, f"the memory of {member}"
                journal.check_remembers(log.getCurrentTerm(), log.getVotedForNodeId(), place)

    def _refresh(self) -> None:
        for journal in self._running.values():
            journal.refresh()

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if journal := self._running.get(member):
            journal.newest_term = term
        if role != "leader":
            return
        if few := self._minority(self._logs.last(member), lambda it: it.voted(term, member)):
            raise Violation(ELECTIONS, f"{member} leads term {term} by the durable votes of {few}")

    def read(self, entry: Entry) -> None:
        """Check an entry when it is first applied."""
        index, term = entry.number, entry.term
        if not entry.last:
            return
        if few := self._minority(index, lambda journal: journal.holds(index, term)):
            raise Violation(DURABILITY, f"it is applied in term {term}, but durable only on {few}")
        # Older entries commit only with the leader's own first entry (Raft paper, §5.4.2).
        own = self._logs.first_led(entry.member)
        if own and own[1] > term and (few := self._minority(own[0], lambda it: it.holds(*own))):
            text = f"{entry.member} leads term {own[1]} and applies an entry of term {term}, but"
            raise Violation(SAFETY, f"{text} its own first one, {own[0]}, is durable only on {few}")
        if index % ENTRIES_KEPT == 0:
            for journals in self._all.values():
                for journal in journals:
                    journal.forget(index - ENTRIES_KEPT)

    def _minority(self, index: int, holds: Callable[[DurableJournal], bool]) -> str | None:
        """Return None if a majority satisfies `holds`; otherwise describe the minority that does.

        The majority may be that of the configuration applied up to `index`, or of any later one
        (Ongaro's dissertation, §4.1).
        """
        self._refresh()
        newest, minority = self._logs.applied_configuration(index) or (0, 0), None
        for at, configuration in self._logs.configurations.items():
            if at != newest and at[0] <= newest[0]:
                continue
            have = [
                name
                for name, member in configuration.members.items()
                if member.voter
                and any(
                    # The incarnation is unknown if even the header is unreadable.
                    journal.incarnation in (member.incarnation, None) and holds(journal)
                    for journal in self._all.get(name, ())
                )
            ]
            if 2 * len(have) > len(configuration.voters):
                return None
            minority = f"{sorted(have)} of the voters {sorted(configuration.voters)}"
        return minority
