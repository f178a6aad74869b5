"""Once: a named slot that goes to exactly one claimant."""

from typing import Final

from raftcoord.commands.base import Command, Meta, Reply

RETENTION: Final = 86_400_000
"""Milliseconds that a slot is retained by default."""


class ClaimSlot(Command, frozen=True, tag="once.claim"):
    """Command to claim a run-once slot. The first claimant keeps it until it expires.

    Args:
        name: the job, such as `report`.
        slot: the occurrence of the job, such as `2026-11-24T08:00`.
        owner: the claimant. A repeated claim by the same owner gets the original reply.
        retention: milliseconds until the slot expires.

    Errors: slot-taken, limit-reached, malformed.
    """

    name: str
    slot: str
    owner: str
    retention: int = RETENTION
    meta: Meta | None = None


class SlotClaimed(Reply, frozen=True, tag="once.claimed"):
    """Confirmation that the owner has the slot. `retention` is that of the first claim."""

    name: str
    slot: str
    owner: str
    retention: int
