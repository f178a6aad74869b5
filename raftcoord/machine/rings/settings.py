"""Rules for the settings of a ring."""

from itertools import pairwise

from raftcoord.commands import PutRing, RingBounds
from raftcoord.commands.refusals import refuse
from raftcoord.commands.versions import EMPTY_PARTITIONS
from raftcoord.errors import Malformed
from raftcoord.hashring import ALGORITHMS, point_count
from raftcoord.hashring.partitions import PARTITIONS_HASH, Partitions
from raftcoord.machine.rings.records import Settings


def parse_settings(command: PutRing, level: int) -> tuple[Settings, Partitions | None]:
    """Return the settings and partitions that a command asks for. Raises Malformed."""
    nodes = command.virtual_nodes
    if nodes is not None and not 1 <= nodes <= RingBounds.VIRTUAL_NODES:
        raise refuse(Malformed, field="virtual_nodes", reason="virtual-nodes")
    if not 1 <= command.replicas <= RingBounds.MEMBERS:
        raise refuse(Malformed, field="replicas", reason="replicas")
    if command.partitions is None:
        nodes = nodes or ALGORITHMS[command.hash].virtual_nodes
        return Settings(nodes, command.replicas, command.hash, command.handoff), None
    defaults = PutRing(command.name)
    for field in "virtual_nodes", "replicas", "hash":
        if getattr(command, field) != getattr(defaults, field):
            raise refuse(Malformed, field=field, reason="partition-settings")
    settings = Settings(virtual_nodes=0, replicas=1, hash=PARTITIONS_HASH, handoff=command.handoff)
    return settings, _parse_partitions(command, command.partitions, level)


def _parse_partitions(command: PutRing, partitions: Partitions, level: int) -> Partitions:
    if partitions == () and level >= EMPTY_PARTITIONS:
        return ()
    count = partitions if isinstance(partitions, int) else len(partitions)
    limit = RingBounds.HANDOFF_POINTS if command.handoff else RingBounds.PARTITIONS
    if not 1 <= count <= limit:
        raise refuse(
            Malformed,
            field="partitions",
            limit=limit,
            reason="partition-count",
            ring=command.name,
            partitions=count,
        )
    if isinstance(partitions, int):
        return partitions
    names = tuple(sorted(partitions))
    for name, following in pairwise(names):
        if name == following:
            raise refuse(Malformed, field="partitions", reason="partition-repeated", partition=name)
    return names


def resets_handoff(before: Settings, settings: Settings) -> bool:
    """Return whether new settings toggle handoff, or move keys of a handoff ring."""
    return (before.handoff or settings.handoff) and before != Settings(
        settings.virtual_nodes, before.replicas, settings.hash, settings.handoff
    )


def fixed_differences(
    command: PutRing, present: Settings, partitions: Partitions | None
) -> dict[str, tuple[object, object]]:
    """Return name → (present, requested) for the differing settings that members keep fixed.

    Args:
        present, partitions: those that the ring has.
    """
    values: dict[str, tuple[object, object]] = {"handoff": (present.handoff, command.handoff)}
    if partitions is None and command.partitions is None:
        if present.handoff or command.handoff:
            nodes = command.virtual_nodes or ALGORITHMS[command.hash].virtual_nodes
            values["hash"] = present.hash, command.hash
            values["virtual_nodes"] = present.virtual_nodes, nodes
    elif not (isinstance(partitions, tuple) and isinstance(command.partitions, tuple)):
        values["partitions"] = partitions, command.partitions
    return {name: pair for name, pair in values.items() if pair[0] != pair[1]}


def member_points(settings: Settings, weight: float) -> int:
    """Return the points that a member counts towards the limit.

    A ketama ring has `virtual_nodes` points per member in total, regardless of the weights. A ring
    with partitions has none.
    """
    if settings.has_partitions or settings.algorithm.relative:
        return settings.virtual_nodes
    return point_count(settings.virtual_nodes, weight)
