"""Data corruption and loss, on one member at a time and never on a majority."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from chaos.simulation.cluster.health import can_repair
from chaos.simulation.cluster.probe import wrap
from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.data_loss import may_lose, restart_damaged
from chaos.simulation.faults.processes import restart_after
from chaos.simulation.judges.base import DURABILITY, LIVENESS
from chaos.simulation.runtime.disk import SimDisk
from chaos.simulation.violation import Violation
from raftcoord.consensus.node import Node
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.records import Kind

FAULTS = FaultRegistry()

ByteRange = tuple[str, int, int]
"""Byte range in a file: path, start, end."""

JOURNAL, SNAPSHOTS = "data/journal", "data/snapshots"

REPAIR_TIME = 8.0
"""Seconds without other faults within which a running member must replace a damaged file. It may
first wait 5 s after a snapshot that has failed."""
_SHORT_PAUSE = 0.5
"""Seconds between a victim's verifications. Most runs would end before the usual pause does."""
_POLL = 0.1
_NEVER = 86_400.0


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


@FAULTS.register(0)
def flip_running(ctx: FaultContext) -> bool:
    """Flip a bit in the journal or snapshot of a running member, which must replace the file."""
    name, rng = ctx.running(), ctx.rng
    if name is None or (node := intact_node(ctx, name)) is None:
        return False
    kind = rng.choice((Kind.ENTRY, Kind.ENTRY, Kind.VOTE, Kind.HEADER))
    ranges = record_ranges(ctx.world.hosts[name].disk, kind)
    if (marker := node.core.log.snapshot) is not None and rng.random() < 0.4:
        ranges = [(f"{SNAPSHOTS}/{marker.name}", 0, marker.size)]
    if not ranges:
        return False
    verify_often(node)
    _Damage(ctx, node, rng.choice(ranges[-3:] if rng.random() < 0.5 else ranges))
    return True


@FAULTS.register(0)
def flip_needed_snapshot(ctx: FaultContext) -> bool:
    """Flip a bit in the leader's snapshot when a returning follower needs it."""
    world, leader = ctx.world, ctx.world.leader()
    followers = [name for name in sorted(world.alive()) if name != leader]
    if leader is None or len(followers) < 2 or (node := intact_node(ctx, leader)) is None:
        return False
    follower = ctx.rng.choice(followers)
    last = node.core.log.last_index
    world.kill(follower)
    ctx.note(f"{follower} falls behind")
    restart_after(ctx, follower, away := 4.0)
    until = world.loop.time() + away

    def flip_once_needed() -> None:
        if intact_node(ctx, leader) is not node or world.loop.time() >= until:
            return
        log = node.core.log
        if log.snapshot is not None and log.first_index > last + 1:
            _Damage(ctx, node, (f"{SNAPSHOTS}/{log.snapshot.name}", 0, log.snapshot.size), follower)
            world.start_again(follower)
            return
        if log.last_index - last > world.sizes.keep:
            with world.loop.host(leader):
                world.loop.call_soon(node.raft.snapshotter.take_snapshot)
        ctx.after(3 * _POLL, flip_once_needed)

    flip_once_needed()
    return True


def intact_node(ctx: FaultContext, name: str) -> Node | None:
    """Return the member's node if it runs, and the cluster could do without its data."""
    world = ctx.world
    is_eligible = name in world.alive() and not world.hosts[name].damaged and may_lose(world, name)
    return world.hosts[name].node if is_eligible else None


def is_calm(ctx: FaultContext, name: str) -> bool:
    """Return whether no other fault can delay a repair on this member."""
    env = ctx.world.hosts[name].env
    assert env is not None
    is_delayed = env.is_stalled or env.forks_wait or env.rate < 0.9
    return can_repair(ctx.world) and not is_delayed


def verify_often(node: Node) -> None:
    """Shorten the pause between a member's background verifications."""
    node.raft.repair.verifier.pause = _SHORT_PAUSE


class _Damage:
    """A flipped bit in a running member's file, and the check that the member replaces the file.

    The member takes no regular snapshot meanwhile, which would replace the file by accident. If its
    process ends first, the damage is treated like that of a stopped member.

    Args:
        follower: a member that needs this file, a snapshot. Its rejection must cause the repair.
    """

    def __init__(
        self, ctx: FaultContext, node: Node, place: ByteRange, follower: str | None = None
    ) -> None:
        self._ctx, self._node, self._follower = ctx, node, follower
        self._member = member = ctx.world.hosts[node.settings.id]
        self._disk, self._marker = member.disk, node.core.log.snapshot
        self._path, begin, end = place
        self._calm_since = ctx.world.loop.time()
        self._is_over = False
        offset, bit = ctx.rng.randrange(begin, end), ctx.rng.randrange(8)
        ctx.note(f"{member.name}, bit {bit} of byte {offset} of {self._path}")
        member.damaged = True
        member.disk.flip(self._path, offset, bit, hidden=not follower and ctx.rng.random() < 0.5)
        wrap(node.raft.snapshotter, "take_snapshot_if_due", lambda: None)
        ctx.until(_NEVER, self._end)
        ctx.after(_POLL, self._poll)

    def _poll(self) -> None:
        ctx, world, name = self._ctx, self._ctx.world, self._member.name
        if self._member.node is not self._node or self._is_replaced():
            self._end()
            return
        if self._follower is not None and not self._is_needed_by(self._follower):
            self._follower, self._calm_since = None, world.loop.time()
            verify_often(self._node)
        if not is_calm(ctx, name):
            self._calm_since = world.loop.time()
        elif world.loop.time() - self._calm_since > REPAIR_TIME:
            if self._follower is not None:
                text = f"{self._follower} stays out, because {self._path} of {name} is damaged"
                raise Violation(LIVENESS, text)
            raise Violation(DURABILITY, f"{name} keeps {self._path}, and would refuse to restart")
        ctx.after(_POLL, self._poll)

    def _is_needed_by(self, follower: str) -> bool:
        world = self._ctx.world
        if world.leader() != self._member.name or follower not in world.members:
            return False
        node = world.hosts[follower].node
        return node is None or node.core.log.last_index < self._node.core.log.first_index

    def _is_replaced(self) -> bool:
        """Return whether a restart would no longer read the file. A snapshot's removal may fail."""
        log = self._node.core.log
        is_superseded = log.snapshot != self._marker and log.synced >= log.position
        return not self._disk.exists(self._path) or (is_superseded and SNAPSHOTS in self._path)

    def _end(self) -> None:
        ctx, member = self._ctx, self._member
        if self._is_over or member.disk is not self._disk:
            return
        self._is_over = True
        vars(self._node.raft.snapshotter).pop("take_snapshot_if_due")
        if member.node is not self._node or not self._is_replaced():
            restart_damaged(ctx, member.name, 0.0)
            return
        member.damaged = False
        ctx.note(f"{member.name} has replaced {self._path}")
        if ctx.rng.random() < 0.5:  # it must start on the replacement
            ctx.world.kill(member.name, power=ctx.rng.random() < 0.5)
            restart_after(ctx, member.name, ctx.rng.uniform(0.05, 0.5))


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
