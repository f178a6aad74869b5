"""Every applied entry, and so every acknowledged one, is durable on a majority of voters.

The leader applies an entry first, in the loop iteration in which it commits it. At that moment the
entry must be durable on the members that the leader counted.
"""

from __future__ import annotations

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.quorums import DurableJournals
from chaos.simulation.violation import Violation

DURABILITY = "durability"
SAFETY = "state machine safety"


class Durability:
    """Reader that checks each entry when it is first applied."""

    def __init__(self, logs: Logs, journals: DurableJournals) -> None:
        self._logs = logs
        self._journals = journals

    def read(self, entry: Entry) -> None:
        index, term = entry.number, entry.term
        if not entry.last or not self._journals.refresh():
            return
        lacking = self._journals.lacking(index, lambda durable: durable.holds(index, term))
        if lacking is not None:
            text = f"entry {index} of term {term} is applied but durable on {lacking} only"
            raise Violation(DURABILITY, text)
        own = self._logs.first_led(entry.member)
        if own is not None and own[1] > term:
            self._check_own(entry, own)
        self._journals.passed(index)

    def _check_own(self, entry: Entry, own: tuple[int, int]) -> None:
        """Check that older entries commit only with the leader's own first entry (Raft, §5.4.2)."""
        lacking = self._journals.lacking(own[0], lambda durable: durable.holds(*own))
        if lacking is not None:
            text = (
                f"{entry.member} leads term {own[1]} and applies entry {entry.number} of term"
                f" {entry.term} before its own first entry, {own[0]}, is durable on more than"
                f" {lacking}"
            )
            raise Violation(SAFETY, text)
