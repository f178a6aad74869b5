"""The tokens of the ranges that a member has lost, until it acknowledges the loss.

A task writes its last checkpoint after its partition has begun to move, so the guard on a partition
must accept the former owner's token. A moving segment has only the new token. The former one cannot
be derived from the versions in which the former owner joined and lost the segment: other members,
and earlier tasks of the same member, may have had tokens between those two.

While a token is listed here, no other member may serve its range: the segment either waits for this
member's acknowledgement, or has returned to this member.
"""

from collections.abc import Callable, Sequence
from typing import Final

from raftcoord.commands import RingBounds
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.tables import Record, Store, Table

MAX_LOSSES: Final = 4 * RingBounds.HANDOFF_POINTS
"""Losses per incarnation. A member with a hanging task never acknowledges, but can gain and lose
ranges without end. Its tasks have the oldest tokens, so later losses are not recorded."""
LOSS_BYTES: Final = 200
"""Memory of a `Loss`, besides its MessagePack."""


class Loss(Record, frozen=True):
    """The positions `first` to `last`, which a member could serve with `token` until `version`."""

    first: bytes
    last: bytes
    token: int
    version: int


class FormerTokens:
    """Table of the unacknowledged losses of each incarnation, in rings with partitions.

    Args:
        payer: returns the identity that is charged for a ring.
    """

    def __init__(self, store: Store, payer: Callable[[str], str]) -> None:
        self._store = store
        self.table: Table[tuple[str, int], tuple[Loss, ...]] = Table(
            store,
            "former-tokens",
            tuple[str, int],
            tuple[Loss, ...],
            survives_restore=False,
            cost=Cost(
                "rings",
                200,
                owner=lambda key, _: key[0],
                extra=lambda it: LOSS_BYTES * len(it),
                identity=lambda key, _: payer(key[0]),
            ),
        )

    def has(self, name: str, born: int, position: bytes, token: int) -> bool:
        """Return whether an incarnation had this token for a position, and has not released it."""
        losses = self.table.get((name, born)) or ()
        return any(loss.token == token and loss.first <= position <= loss.last for loss in losses)

    def add(self, name: str, born: int, losses: Sequence[Loss]) -> None:
        """Record what an incarnation has lost in a new version."""
        before = self.table.get((name, born)) or ()
        if len(before) < MAX_LOSSES:
            self._store.put(self.table, (name, born), (*before, *losses)[:MAX_LOSSES])

    def release(self, name: str, born: int, version: int) -> None:
        """Delete an incarnation's losses up to a version."""
        before = self.table.get((name, born)) or ()
        kept = tuple([loss for loss in before if loss.version > version])
        if not kept:
            self.forget(name, born)
        elif len(kept) < len(before):
            self._store.put(self.table, (name, born), kept)

    def forget(self, name: str, born: int) -> None:
        """Delete all losses of an incarnation."""
        if self.table.get((name, born)) is not None:
            self._store.delete(self.table, (name, born))
