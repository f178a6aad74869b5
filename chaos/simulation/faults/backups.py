"""An operator who downloads a backup, slowly enough for other faults and snapshots to interfere."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import Any

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.violation import Violation
from raftcoord.consensus.node import Node
from raftcoord.consensus.storage.snapshot_file import Reader
from raftcoord.errors import DataDamaged, DataMissing, StorageFull
from raftcoord.machine.successor import Successor, without_history

FAULTS = FaultRegistry()

_READS = 4
"""Number of pieces in which the operator reads a backup."""


@FAULTS.register(0)
def back_up(ctx: FaultContext) -> bool:
    """Download a backup from one member. If that succeeds, the backup must be complete."""
    world, name = ctx.world, ctx.running()
    member = None if name is None else world.hosts[name]
    if member is None or member.node is None or member.machine is None or member.stopping:
        return False
    with world.loop.host(member.name):
        world.loop.create_task(_back_up(ctx, member.node, member.machine.revision))
    return True


async def _back_up(ctx: FaultContext, node: Node, revision: int) -> None:
    data = b""
    with suppress(StorageFull, DataMissing, DataDamaged, OSError):  # the operator sees these
        download = await node.snapshot(revision)
        size = await download.prepare(without_history)
        with closing(download):
            while piece := await download.read(size // _READS + 1):
                data += piece
                await asyncio.sleep(ctx.rng.uniform(0.0, 0.3))
        if len(data) != size or not revision <= download.revision == _revision_of(data):
            text = f"a backup of {node.core.me} at revision {revision} lacks a part of its state"
            raise Violation("durability", text)
        ctx.note(f"{node.core.me} at revision {download.revision}")


def _revision_of(backup: bytes) -> int | None:
    """Restore a backup, and return its revision; None if it is damaged."""
    file: Any = SimpleNamespace(
        read=lambda offset, length: backup[offset : offset + length], size=backup.__len__
    )
    reader, successor = Reader(lambda _: file, "backup"), Successor()
    try:
        reader.meta(None)
        successor.restore(reader.chunks())
    except DataDamaged:
        return None
    return successor.revision
