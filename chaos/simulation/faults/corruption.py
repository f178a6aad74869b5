"""Data corruption and loss, on one member at a time and never on a majority."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.data_loss import may_lose, restart_damaged
from chaos.simulation.faults.processes import restart_after
from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.records import Kind

FAULTS = FaultRegistry()

ByteRange = tuple[str, int, int]
"""Byte range in a file: path, start, end."""

JOURNAL, SNAPSHOTS = "data/journal", "data/snapshots"


@FAULTS.register(2)
def wipe(ctx: FaultContext) -> bool:
    """Delete one member's data directory; the member rejoins as a learner."""
    name, world = ctx.member(), ctx.world
    if not may_lose(world, name):
        return False
    world.wipe(name)
    ctx.note(name)
    restart_after(ctx, name, ctx.rng.uniform(0.05, 1.5))
    return True


@FAULTS.register(2)
def flip_entry(ctx: FaultContext) -> bool:
    """Flip a bit of a log entry in one member's journal."""
    return _flip(ctx, lambda disk: record_ranges(disk, Kind.ENTRY))


@FAULTS.register(2)
def flip_vote(ctx: FaultContext) -> bool:
    """Flip a bit of a term-and-vote record, or of a segment header, which repeats both."""
    return _flip(ctx, lambda disk: record_ranges(disk, Kind.VOTE, Kind.HEADER))


@FAULTS.register(1)
def flip_journal(ctx: FaultContext) -> bool:
    """Flip a bit anywhere in one member's journal, including unused space."""
    return _flip(ctx, lambda disk: [(path, 0, end) for path, end in _files(disk, JOURNAL)])


@FAULTS.register(2)
def flip_snapshot(ctx: FaultContext) -> bool:
    """Flip a bit in one of a member's snapshots."""
    return _flip(ctx, lambda disk: [(path, 0, end) for path, end in _files(disk, SNAPSHOTS)])


def _flip(ctx: FaultContext, ranges_of: Callable[[SimDisk], list[ByteRange]]) -> bool:
    world, rng, name = ctx.world, ctx.rng, ctx.member()
    member = world.hosts[name]
    ranges = ranges_of(member.disk)
    if not ranges or member.damaged or not may_lose(world, name):
        return False
    path, begin, end = rng.choice(ranges)
    offset, bit = rng.randrange(begin, end), rng.randrange(8)
    seconds = rng.choice((0.0, rng.uniform(0.0, 4.0)))
    # Report first, so that observers can still read the intact data.
    ctx.note(f"{name}, bit {bit} of byte {offset} of {path}, seen in {seconds:.2f} s")
    member.damaged = True
    member.disk.flip(path, offset, bit)
    restart_damaged(ctx, name, seconds)
    return True


def _files(disk: SimDisk, folder: str) -> list[tuple[str, int]]:
    """Return path and size of each non-empty file in a directory."""
    if not disk.exists(folder):
        return []
    paths = [f"{folder}/{name}" for name in disk.list(folder)]
    return [(path, size) for path in paths if (size := len(disk.content(path))) > 0]


def record_ranges(disk: SimDisk, *kinds: Kind) -> list[ByteRange]:
    """Return the byte ranges of the valid journal records of these kinds."""
    return [
        place
        for path, _ in _files(disk, JOURNAL)
        for kind, place in segment_ranges(disk, path)
        if kind in kinds
    ]


def segment_ranges(disk: SimDisk, path: str) -> Iterator[tuple[int, ByteRange]]:
    """Yield kind and byte range of a journal segment's header and of its valid records."""
    number = segments.number_of(path.rpartition("/")[2])
    data = disk.content(path)
    found = None if number is None else segments.decode_header(data, number, path)
    if number is None or found is None:
        return
    header, offset = found
    yield Kind.HEADER, (path, 0, offset)
    start = records.seed(header.cluster, header.node, number)
    while (record := records.decode(data, offset, start)) is not None:
        end = offset + records.OVERHEAD + len(record[1])
        yield record[0], (path, offset, end)
        offset = end
