"""The partitions of rings and their owners, from feature level 8 on.

An owner is stored as its rank among the sorted member ids of the same version, so a row's size does
not depend on those ids. Earlier versions are kept as undo records, as in `history`.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from struct import pack, unpack
from typing import Final

from raftcoord.hashring.partitions import Dealt, PartitionId, Partitions, partition_ids, point_of
from raftcoord.machine.rings.dealing import NO_MARK, deal
from raftcoord.machine.rings.history import active_members
from raftcoord.machine.rings.records import Member
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.shared.incremental import Incremental

# The server reaches hash rings only through the state machine.
__all__ = ["Dealt", "Layout", "Layouts", "PartitionId", "Partitions", "partition_ids", "point_of"]

NAME_BYTES: Final = 57
"""Memory of a partition's name, besides its text."""
DEALT_PER_CHANGE: Final = 8
"""Partitions and members whose dealing takes as long as the change of one row."""


class Layout(Record, frozen=True):
    """The partitions of one version of a ring.

    Args:
        owners: 2 bytes for each partition: its owner's rank, from 1; 0 if it has no owner.
        marks: 4 bytes for each partition; see `deal`. Only the current version has them.
    """

    partitions: Partitions
    owners: bytes
    marks: bytes = b""

    def owner_of(self, members: Iterable[str]) -> dict[PartitionId, str | None]:
        """Return partition → its owner, given the ids of all members of this version."""
        ranked = [None, *sorted(members)]
        ids = partition_ids(self.partitions)
        ranks = unpack(f">{len(ids)}H", self.owners)
        return dict(zip(ids, map(ranked.__getitem__, ranks), strict=True))

    def dealt(self, members: Iterable[str]) -> Dealt:
        """Return member → its partitions, given the ids of all members of this version."""
        found: dict[str, list[PartitionId]] = {member: [] for member in members}
        for partition, owner in self.owner_of(found).items():
            if owner is not None:
                found[owner].append(partition)
        return found


class LayoutChange(Record, frozen=True):
    """Undo record of one version.

    Args:
        number: the earlier number of partitions; 0 if they had names, or there were none.
        toggled: the names that the version has added or removed.
        owners: the earlier `Layout.owners`.
    """

    number: int
    toggled: tuple[str, ...]
    owners: bytes


_NO_LAYOUT: Final = Layout(0, b"")


class Layouts:
    """Tables of the current layouts and of their changes.

    Args:
        payer: returns the identity that is charged for a ring.
    """

    def __init__(self, store: Store, payer: Callable[[str], str]) -> None:
        self._store = store
        cost = partial(Cost, "rings", 250)
        self.current: Table[str, Layout] = Table(
            store,
            "layouts",
            str,
            Layout,
            survives_restore=True,
            cost=cost(
                owner=lambda key, _: key,
                extra=lambda it: NAME_BYTES * len(_names(it.partitions)),
                identity=lambda key, _: payer(key),
            ),
        )
        self.changes: Table[tuple[str, int], LayoutChange] = Table(
            store,
            "layout-changes",
            tuple[str, int],
            LayoutChange,
            survives_restore=False,
            cost=cost(
                owner=lambda key, _: key[0],
                extra=lambda it: NAME_BYTES * len(it.toggled),
                identity=lambda key, _: payer(key[0]),
            ),
        )

    def partitions(self, name: str) -> Partitions | None:
        """Return a ring's current partitions, or None if it has none."""
        layout = self.current.get(name)
        return None if layout is None else layout.partitions

    def at(self, name: str, *, newest: int, version: int) -> Layout:
        """Return the layout of a kept version, in which the ring must have had partitions."""
        layout = self.current.get(name) or _NO_LAYOUT
        later = (self.changes.get((name, number)) for number in range(version + 1, newest + 1))
        undone = [change for change in later if change is not None]
        if not undone:
            return layout
        names = set(_names(layout.partitions))
        for change in undone:
            names.symmetric_difference_update(change.toggled)
        return Layout(undone[0].number or tuple(sorted(names)), undone[0].owners)

    def deal(
        self,
        name: str,
        partitions: Partitions,
        *,
        before: Collection[str],
        members: Mapping[str, Member],
        changed: str | None = None,
    ) -> Incremental[Layout]:
        """Return the layout that follows the current one.

        Args:
            before: the ids of the members of the current layout.
            members: the members of the next layout.
            changed: the member that has joined or changed.
        """
        layout = self.current.get(name) or _NO_LAYOUT
        owner_of = layout.owner_of(before)
        mark_of = dict(zip(owner_of, unpack(f">{len(owner_of)}I", layout.marks), strict=True))
        ids = partition_ids(partitions)
        owners = list(map(owner_of.get, ids))
        marks = [mark_of.get(partition, NO_MARK) for partition in ids]
        weights, _ = active_members(members)
        yield from deal(owners, marks, weights, changed)
        self._store.add_work((len(ids) + len(members)) // DEALT_PER_CHANGE)
        rank = {member: rank for rank, member in enumerate([None, *sorted(members)])}
        return Layout(
            partitions=partitions,
            owners=pack(f">{len(ids)}H", *map(rank.get, owners)),
            marks=pack(f">{len(ids)}I", *marks),
        )

    def replace(self, name: str, layout: Layout | None, version: int | None = None) -> None:
        """Store a ring's layout; None removes it.

        Args:
            version: the ring's new version; None if no earlier version is kept.
        """
        before = self.current.get(name)
        if layout == before:
            return
        if version is not None:
            self._store.put(self.changes, (name, version), _change(before, layout))
        if layout is None:
            self._store.delete(self.current, name)
        else:
            self._store.put(self.current, name, layout)

    def forget(self, name: str, version: int) -> None:
        """Delete the undo record of a version, if it has one."""
        if self.changes.get((name, version)) is not None:
            self._store.delete(self.changes, (name, version))


def _names(partitions: Partitions) -> tuple[str, ...]:
    return () if isinstance(partitions, int) else partitions


def _change(before: Layout | None, after: Layout | None) -> LayoutChange:
    was = before or _NO_LAYOUT
    now = after or _NO_LAYOUT
    return LayoutChange(
        number=was.partitions if isinstance(was.partitions, int) else 0,
        toggled=tuple(sorted({*_names(was.partitions)} ^ {*_names(now.partitions)})),
        owners=was.owners,
    )
