"""Reference model of slots: a claim holds for exactly its retention."""

from __future__ import annotations

from chaos.simulation.judges.base import LEASES
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.violation import Violation
from raftcoord.commands import ClaimSlot, SlotClaimed
from raftcoord.errors import SlotTaken


class SlotModel(Model):
    """Claimant (identity and owner) and end (cluster time in ms) of each slot."""

    def __init__(self) -> None:
        self._claims: dict[tuple[str, str], tuple[tuple[str, str], int]] = {}

    def read(self, entry: Entry) -> None:
        command = entry.command
        if not isinstance(command, ClaimSlot):
            return
        key, claimant = (command.name, command.slot), (entry.envelope.identity, command.owner)
        owner, ends = self._claims.get(key, (None, 0))
        is_taken = ends > entry.clock and owner != claimant
        if isinstance(entry.reply, SlotClaimed if is_taken else SlotTaken):
            text = f"the reply at {entry.clock} ms is {entry.reply!r}"
            raise Violation(LEASES, f"{text}; the claim of {owner!r} ends at {ends} ms")
        if isinstance(entry.reply, SlotClaimed) and ends <= entry.clock:
            self._claims[key] = (claimant, entry.now + command.retention)
