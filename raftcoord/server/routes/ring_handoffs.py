"""The `moving` field of a ring's shares: the ranges that no member may serve, and the cause.

A segment's `owner` and `former` owner are *incarnations*: a member id with one session. Each is
identified by the ring's version in which it joined, which is its `Member.born`.
`machine.rings.handoff` explains the protocol.
"""

from collections import Counter
from collections.abc import Iterator

from raftcoord.machine.rings.layouts import partition_ids, point_of
from raftcoord.machine.rings.ranges import Range, merged
from raftcoord.machine.rings.segments import BUCKETS, NO_OWNER, SegmentEditor
from raftcoord.server.context import AppContext
from raftcoord.server.schemas import rings as schemas
from raftcoord.shared.incremental import Incremental, batches

LISTED = 100
"""Ranges in a response. `/ranges` lists all of them, member by member."""
PARTITIONS_PER_YIELD = 256


def moving(
    context: AppContext, name: str, size: int, samples: int
) -> Incremental[schemas.Moving] | None:
    """Capture the pending handoffs of an existing ring, and return steps that describe them.

    Args:
        size: number of positions on the ring, a power of 16.
        samples: number of evenly spaced positions that `around` refers to.

    Returns:
        None if no member owes an acknowledgement.
    """
    rings = context.machine.rings
    settings = rings.table.rows[name].settings
    handoff = rings.handoff
    if not settings.handoff or not (waited_for := handoff.waited_for(name)):
        return None
    # The keys of these three are incarnations, by `born`. A former owner owes an acknowledgement.
    former_owners = {born: handoff.incarnations.rows[name, born] for born in waited_for}
    ages = {born: context.gateway.handoff_ages.of(name, one) for born, one in former_owners.items()}
    member_ids = {member.born: key for key, member in rings.current_members(name).items()}
    segments = handoff.frozen(name)
    ids = partition_ids(rings.layouts.partitions(name) or 0)
    digits = len(f"{size - 1:x}")

    def move(first: int, last: int, former: int, owner: int) -> schemas.Move:
        return {
            "first": f"{first:0{digits}x}",
            "last": f"{last:0{digits}x}",
            "share": (last - first + 1) / size,
            "from": former_owners[former].member,
            "to": member_ids.get(owner),
        }

    def moving_partitions() -> Incremental[list[schemas.MovingPartition]]:
        found: list[schemas.MovingPartition] = []
        for batch in batches(ids, PARTITIONS_PER_YIELD):
            for partition in batch:
                part = segments.cleaned_at(point_of(partition, len(ids)))
                if part.former != NO_OWNER:
                    source = former_owners[part.former].member
                    target = member_ids.get(part.owner)
                    found.append({"id": partition, "from": source, "to": target})
            yield
        return found

    def describe() -> Incremental[schemas.Moving]:
        ranges, length = yield from merged(_moving_segments(segments))
        lengths = Counter[int]()
        around: list[int] = []
        for first, last, former, _ in ranges:
            lengths[former] += last - first + 1
            around.extend(range((first * samples + size - 1) // size, last * samples // size + 1))
            yield
        owed: list[schemas.OwedHandoff] = [
            {
                "member": one.member,
                "session": one.session,
                "version": one.lost,
                "share": lengths[born] / size,
                "owed_for": round(ages[born], 3),
            }
            for born, one in former_owners.items()
        ]
        view: schemas.Moving = {
            "share": length / size,
            "owed": owed,
            "count": len(ranges),
            "ranges": [move(*one) for one in ranges[:LISTED]],
            "around": around,
        }
        if settings.has_partitions:
            view["partitions"] = yield from moving_partitions()
        return view

    return describe()


def _moving_segments(segments: SegmentEditor) -> Iterator[Range | None]:
    """Yield (first, last, former owner, owner) for each moving segment; None ends a step."""
    first = 0
    for number in range(BUCKETS):
        for part in segments.bucket(number):
            last = int.from_bytes(part.last)
            if part.former != NO_OWNER:
                yield first, last, part.former, part.owner
            first = last + 1
        yield None
