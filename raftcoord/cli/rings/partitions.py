"""Columns and fields of the `ring` commands for a ring with partitions."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from raftcoord.cli.shared.common import echo, getter, show, warn
from raftcoord.hashring.partitions import PartitionId, partition_ids, point_of

LIST_WIDTH: Final = 48
"""Characters of the partitions that one cell lists."""

_Record = dict[str, Any]


def ids_of(ring: _Record) -> Sequence[PartitionId]:
    """Return the numbers or names of a ring's partitions; none if it has no partitions."""
    return partition_ids(ring.get("partitions", 0))


def abridged(partitions: Sequence[PartitionId]) -> list[str]:
    """Return the first partitions that fit into a cell, at least one, and how many follow."""
    listed: list[str] = []
    for partition in map(str, partitions):
        if listed and len(", ".join([*listed, partition])) > LIST_WIDTH:
            return [*listed, f"and {len(partitions) - len(listed)} more"]
        listed.append(partition)
    return listed


_LISTING: Final = {
    "count": lambda record: len(record["partitions"]),
    "partitions": lambda record: abridged(record["partitions"]),
}


def show_members(
    members: list[_Record],
    moving: list[_Record],
    as_json: bool,
    *,
    first: Mapping[str, Callable[[Any], object]],
    last: Mapping[str, Callable[[Any], object]],
) -> None:
    """Print the members with their partitions, and the partitions that are moving.

    Args:
        moving: the field `moving.partitions` of the ring's shares.
        first: the columns before those of the partitions.
        last: the columns after them.
    """
    if as_json:
        _add_moves(members, moving)
    show(members, as_json, {**first, **_LISTING, **last})
    if moving and not as_json:
        by_ends: defaultdict[tuple[str, str | None], list[PartitionId]] = defaultdict(list)
        for move in moving:
            by_ends[move["from"], move["to"]].append(move["id"])
        rows = [{"from": old, "to": new, "partitions": ids} for (old, new), ids in by_ends.items()]
        echo("")
        show(rows, False, {"moving from": getter("from"), "to": getter("to"), **_LISTING})


def _add_moves(members: list[_Record], moving: list[_Record]) -> None:
    """Give each member the field `moving`, with the partitions that move from it or to it."""
    moves_of = {member["id"]: member.setdefault("moving", []) for member in members}
    unlisted = 0
    for move in moving:
        ends = [end for end in {move["from"], move["to"]} if end in moves_of]
        for end in ends:
            moves_of[end].append(move)
        unlisted += not ends
    if unlisted:
        warn(f"partitions that wait for a member that has left: {unlisted}; the table lists them")


def add_to_ranges(ranges: list[_Record], ids: Sequence[PartitionId]) -> None:
    """Give each range of a plan the field `partitions`: the partitions with a point in it."""
    at_point = {point_of(partition, len(ids)).hex(): partition for partition in ids}
    points = sorted(at_point)
    for moved in ranges:
        inside = points[bisect_left(points, moved["first"]) : bisect_right(points, moved["last"])]
        moved["partitions"] = sorted(at_point[point] for point in inside)
