"""Slots that go to exactly one claimant each: a report that is to be written once.

The rules:

- The first claimant has the slot until its retention is over; nobody gives it back.
- Who it is (identity and owner) may ask again and is answered as the first time. Others are told.
- A slot is never forgotten early: where `bounds.SLOTS` are kept, new ones are refused.
"""

from itertools import islice

from msgspec import Struct

from raftcoord.commands import ClaimSlot, Envelope, Meta, SlotClaimed, bounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import LimitReached, Malformed, SlotTaken
from raftcoord.machine.events import Claimed
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table

BETWEEN = "\t"
"""Stands between name and slot in a key; neither has control characters."""


class Slot(Record, frozen=True):
    """A slot that was claimed at `at` (cluster time) and is kept for `retention` ms."""

    identity: str
    owner: str
    meta: Meta | None
    at: int
    retention: int


class SlotView(Struct, frozen=True, gc=False):
    """A slot as callers see it; durations in ms."""

    slot: str
    owner: str
    meta: Meta | None
    claimed_ago: int
    expires_in: int


class Once:
    """The table of slots."""

    def __init__(self, ledger: Store, deadlines: Deadlines) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self.table: Table[str, Slot] = Table("slots", str, Slot, ordered=True)

    # Reads.

    def get(self, name: str, slot: str) -> SlotView | None:
        """The slot; None while nobody has it."""
        return self._view(_key(name, slot))

    def page(self, name: str, after: str | None = None, limit: int = 100) -> list[SlotView]:
        """The slots of a name, behind `after`, by their names."""
        last = None if after is None else _key(name, after)
        views = map(self._view, self.table.named(name + BETWEEN, last))
        return list(islice((view for view in views if view is not None), limit))

    def under(self, prefix: str, limit: int) -> list[tuple[str, SlotView]]:
        """The first slots of all names that begin so, each with its name."""
        found = ((key, self._view(key)) for key in self.table.named(prefix, None))
        named = ((key.partition(BETWEEN)[0], view) for key, view in found if view is not None)
        return list(islice(named, limit))

    def known(self, command: ClaimSlot, identity: str) -> SlotClaimed | SlotTaken | None:
        """What a claim of a slot that is taken is answered; None where it is free."""
        name, slot = command.name, command.slot
        record = self._live(_key(name, slot))
        if record is None:
            return None
        if (record.identity, record.owner) == (identity, command.owner):
            return SlotClaimed(name, slot, record.owner, record.retention)
        return refuse(SlotTaken, name=name, slot=slot, owner=record.owner, meta=record.meta)

    # Commands.

    def claim(self, command: ClaimSlot, envelope: Envelope) -> SlotClaimed:
        """Give the slot to whom asks first."""
        known = self.known(command, envelope.identity)
        if isinstance(known, SlotTaken):
            raise known
        if known is not None:
            return known
        if not 0 < command.retention <= bounds.SLOT_RETENTION:
            raise refuse(Malformed, field="retention", reason="slot-retention")
        name, slot, owner = command.name, command.slot, command.owner
        key, ledger = _key(name, slot), self._ledger
        if len(self.table) >= bounds.SLOTS and self.table.get(key) is None:
            raise refuse(LimitReached, field="slots", limit=bounds.SLOTS, reason="slots")
        record = Slot(envelope.identity, owner, command.meta, ledger.time, command.retention)
        ledger.put(self.table, key, record)
        self._deadlines.arm(("slot", key), ledger.time + command.retention)
        ledger.emit("once.claimed", name, Claimed(slot, owner, command.meta))
        return SlotClaimed(name, slot, owner, command.retention)

    def expire(self, key: str) -> None:
        """Forget a slot whose retention is over."""
        self._ledger.delete(self.table, key)
        self._deadlines.disarm(("slot", key))

    # The parts.

    def _live(self, key: str) -> Slot | None:
        record = self.table.get(key)
        if record is None or record.at + record.retention <= self._ledger.clock:
            return None
        return record

    def _view(self, key: str) -> SlotView | None:
        record, now = self._live(key), self._ledger.time
        if record is None:
            return None
        slot, ends = key.partition(BETWEEN)[2], record.at + record.retention
        return SlotView(slot, record.owner, record.meta, now - record.at, max(ends - now, 0))


def _key(name: str, slot: str) -> str:
    return f"{name}{BETWEEN}{slot}"
