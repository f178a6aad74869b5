"""Reference model of slots: a claim holds for exactly its retention."""

from __future__ import annotations

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.deadlines import LEASES
from chaos.simulation.violation import Violation
from raftcoord.commands import ClaimSlot, SlotClaimed
from raftcoord.errors import SlotTaken


class SlotModel:
    """Owner and end (cluster time in ms) of each slot."""

    def __init__(self) -> None:
        self._claims: dict[tuple[str, str], tuple[str, int]] = {}

    def read(self, entry: Entry) -> None:
        command = entry.envelope.command if entry.envelope and entry.fresh else None
        if not isinstance(command, ClaimSlot):
            return
        key = (command.name, command.slot)
        owner, ends = self._claims.get(key, ("", 0))
        is_taken = ends > entry.clock and owner != command.owner
        if isinstance(entry.reply, SlotTaken if not is_taken else SlotClaimed):
            text = f"entry {entry.number} answers {entry.reply!r} at {entry.clock} ms"
            raise Violation(LEASES, f"{text}; the claim of {owner!r} ends at {ends} ms")
        if isinstance(entry.reply, SlotClaimed) and ends <= entry.clock:
            self._claims[key] = (command.owner, entry.now + command.retention)
