"""The memory budget.

- A command that frees space or finishes begun work is never rejected for space. From level 10
  on, only the locks' own limit rejects a claim, and sessions and locks have their reserve however
  large the rest is.
- New work is accepted only within the budget, the reserve, its feature's limit and its owner's
  share. It is rejected only close to one of them.
- With access control, from level 5 on, the owner is an identity, which is counted across features.
  A lock counts for the identity of its session.
- The running counts equal those of a node that restores a snapshot, and so counts from scratch.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from chaos.simulation.judges.base import BUDGET
from chaos.simulation.judges.models.deadlines import PRIORITY_COMMANDS
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    BUDGETED,
    IDENTITY_SHARES,
    OUTAGES,
    AcquireLock,
    AddToKey,
    BudgetBounds,
    BudgetSet,
    ClaimRun,
    ClaimSlot,
    ClusterFounded,
    CommitKeys,
    DeleteRing,
    ForgetTransaction,
    JoinRing,
    KeysCommitted,
    LeaveRing,
    NoteCallbacks,
    PutKey,
    PutRing,
    RetryCallbacks,
    RunClaimed,
    SetBudget,
)
from raftcoord.errors import LimitReached
from raftcoord.machine.budget import Usage
from raftcoord.machine.machine import Machine

ESSENTIAL = PRIORITY_COMMANDS | {
    DeleteRing,
    ForgetTransaction,
    LeaveRing,
    NoteCallbacks,
    RetryCallbacks,
    SetBudget,
}
CREATIONS = {
    "session.opened": "sessions",
    "transaction.begun": "transactions",
    "once.claimed": "slots",
}
"""Event → the feature that has grown."""
RESERVED_FOR = ("locks", "sessions")
UNRESERVED_PERCENT = 90
SHARE = 8
LARGEST_COMMAND = 6_000
"""Upper bound on the room that one command of the workloads needs, in bytes."""
LARGEST_JOIN = 12_000
"""The same for a join: its 8 points add up to 16 ranges of about 540 bytes to a handoff ring. The
owner's share grows too, which takes another eighth. A join or a put adds at most 13 ranges to a
ring with 12 partitions."""


class BudgetModel(Model):
    """Model of the limits.

    Attributes:
        shrinking_until: the last revision at which transactions could shrink.
    """

    def __init__(self) -> None:
        self.shrinking_until = 0
        self._limits: dict[str, int] = {}
        self._shrinks = False
        self._used: dict[int, int] = {}
        self._before: dict[str, Usage] | None = None

    def start_from(self, machine: Machine) -> None:
        if machine.budget.is_chosen:
            self._limits = {name: machine.budget.limit(name) or 0 for name in machine.budget.names}
        self._shrinks = machine.budget.shrinks

    def read(self, entry: Entry) -> None:
        self._used[entry.number] = entry.machine.budget.used
        # The commands of a duplicate batch have their original revisions.
        if self._shrinks or (entry.machine.level >= OUTAGES and self._may_have_exceeded(entry)):
            self.shrinking_until = max(self.shrinking_until, entry.revision)
        # The acquire of a claim follows as a part, which needs the use before the claim.
        if entry.events or not isinstance(entry.reply, RunClaimed):
            self._check(entry)

    def _check(self, entry: Entry) -> None:
        before, self._before = self._before, None
        if entry.last and _counts_identities(entry.machine):
            usages = _usage(entry.machine).items()
            self._before = {name: replace(it, owners=dict(it.owners)) for name, it in usages}
        command, reply = entry.command, entry.reply
        # A restored cluster has the budget of its backup, or none.
        if isinstance(reply, ClusterFounded) and not entry.machine.transactions.ancestors:
            self._limits["memory"] = BudgetBounds.MEMORY_LIMITS["memory"]
        elif isinstance(command, SetBudget) and isinstance(reply, BudgetSet):
            for name, limit in command.limits.items():
                self._limits[name] = (
                    BudgetBounds.MEMORY_LIMITS.get(name, 0) if limit is None else limit
                )
            self._shrinks = self._shrinks if command.shrink is None else command.shrink
        elif isinstance(reply, LimitReached) and reply.fields.get("reason") in ("memory", "share"):
            is_claim = _is_exempt_claim(entry) and reply.fields["name"] == "memory"
            if type(command) in ESSENTIAL or _only_deletes_keys(entry) or is_claim:
                raise Violation(BUDGET, f"{command} is rejected for space")
            # With shrinking, a rejection frees space, so the state no longer shows its cause.
            feature, owner = reply.fields["field"], reply.fields["owner"]
            is_visible = entry.last and not self._shrinks
            needed = LARGEST_JOIN if _may_add_ranges(command) else LARGEST_COMMAND
            if is_visible and self._room(entry, feature, owner) > needed:
                raise Violation(BUDGET, f"new {feature} are rejected despite free space")
        elif command is not None and entry.last and entry.machine.level >= BUDGETED:
            grown = [CREATIONS.get(event.kind) for event in entry.events]
            for feature in ["keys"] if _creates_key(entry) else grown:
                if feature and (room := self._room(entry, feature)) < 0:
                    raise Violation(BUDGET, f"new {feature} exceed a limit by {-room:.0f} bytes")
            if before is not None:
                self._check_payer(entry, before)

    def _check_payer(self, entry: Entry, before: dict[str, Usage]) -> None:
        """Check that a new lock or ring member is charged, given the use before it."""
        command, identity = entry.command, entry.envelope.identity
        kinds = [event.kind for event in entry.events]
        if isinstance(command, AcquireLock) and kinds == ["lock.granted"]:
            feature = "locks"
            if command.session is not None:
                identity = entry.machine.sessions.table[command.session].identity
            if not _is_exempt_claim(entry) and (room := self._room(entry, feature, identity)) < 0:
                raise Violation(BUDGET, f"new locks exceed a limit by {-room:.0f} bytes")
        elif isinstance(command, JoinRing) and kinds == ["ring.changed"]:
            feature = "rings"
        else:
            return
        old, new = before[feature], _usage(entry.machine)[feature]
        if identity and new.rows > old.rows and new.owners == old.owners:
            raise Violation(BUDGET, f"{command} is not charged to {identity}")

    def is_exceeded(self, entry: Entry) -> bool:
        """Return whether the state was larger than the budget before or after a log entry."""
        used = max(self._used.get(entry.number - 1, 0), entry.machine.budget.used)
        return 0 < self._limits.get("memory", 0) < used

    def _may_have_exceeded(self, entry: Entry) -> bool:
        """Return whether the state could exceed the budget during a log entry."""
        used = max(self._used.get(entry.number - 1, 0), entry.machine.budget.used)
        return 0 < self._limits.get("memory", 0) < used + LARGEST_JOIN

    def _room(self, entry: Entry, feature: str, identity: str | None = None) -> float:
        """Return the bytes that the sender of the entry's command may still add to a feature.

        Args:
            identity: replaces the sender, if shares go by identity.
        """
        command, usages = entry.command, _usage(entry.machine)
        usage = usages[feature]
        defaults = BudgetBounds.MEMORY_LIMITS if "memory" in self._limits else {}
        budget = self._limits.get("memory") or float("inf")
        own = self._limits.get(feature, defaults.get(feature)) or float("inf")
        usable = budget if feature in RESERVED_FOR else budget * UNRESERVED_PERCENT / 100
        reserve = float("-inf")
        if feature in RESERVED_FOR and entry.machine.level >= OUTAGES:
            taken = sum(usages[name].used for name in RESERVED_FOR)
            reserve = budget * (100 - UNRESERVED_PERCENT) / 100 - taken + 1  # it is rounded up
        if _counts_identities(entry.machine):
            identity = identity or entry.envelope.identity
            usable = min(usable + sum(usages[name].used for name in RESERVED_FOR), budget)
            in_all = sum(it.owners.get(identity, 0) for it in usages.values())
            in_reserve = sum(usages[name].owners.get(identity, 0) for name in RESERVED_FOR)
            in_budget = usable - entry.machine.budget.used - in_all / SHARE
            return min(
                max(in_budget, reserve - in_reserve / SHARE),
                own - usage.used - usage.owners.get(identity, 0) / SHARE,
            )
        held = usage.used  # an upper bound for the owners that the model does not know
        if feature in (*CREATIONS.values(), "keys"):
            owner = command.name if isinstance(command, ClaimSlot) else entry.envelope.identity
            held = usage.owners.get(owner, 0)
        in_budget = max(usable - entry.machine.budget.used, reserve)
        return min(in_budget, own - usage.used) - held / SHARE

    def restored(self, time: float, member: str, machine: Machine) -> None:
        used, counted = machine.budget.used, self._used.get(machine.applied)
        if counted not in (None, used):
            text = f"{member} restores entry {machine.applied} with {used} bytes, not {counted}"
            raise Violation(BUDGET, text)

    def ended(self, time: float, world: Any) -> None:
        machine, copy = world.members[world.leader()].machine, Machine()
        copy.restore(machine.pack())
        for counted, recounted in zip(machine.budget.usage(), copy.budget.usage(), strict=True):
            if counted != recounted:
                raise Violation(BUDGET, f"the leader counts {counted}, but has {recounted}")


def _usage(machine: Machine) -> dict[str, Usage]:
    return {usage.name: usage for usage in machine.budget.usage()}


def _counts_identities(machine: Machine) -> bool:
    return machine.access.begun and machine.level >= IDENTITY_SHARES


def _is_exempt_claim(entry: Entry) -> bool:
    """Return whether the command is a claim or a part of one, and the budget cannot reject it."""
    return isinstance(entry.envelope.command, ClaimRun) and entry.machine.level >= OUTAGES


def _may_add_ranges(command: object) -> bool:
    return isinstance(command, JoinRing) or (
        isinstance(command, PutRing) and command.partitions is not None
    )


def _written_keys(command: CommitKeys) -> list[bytes]:
    return [part.key for part in command.parts() if isinstance(part, PutKey | AddToKey)]


def _only_deletes_keys(entry: Entry) -> bool:
    """Return whether the command is a commit that writes no key, not even an idempotency key."""
    command = entry.command
    return isinstance(command, CommitKeys) and not (_written_keys(command) or entry.envelope.key)


def _creates_key(entry: Entry) -> bool:
    command, reply = entry.command, entry.reply
    if not (isinstance(command, CommitKeys) and isinstance(reply, KeysCommitted)):
        return False
    rows = map(entry.machine.key_store.get, _written_keys(command))
    return any(reply.counts) and any(row and row.created == reply.version for row in rows)
