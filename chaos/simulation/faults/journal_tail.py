"""Corruption of a journal's tail: the records after its last sync marker.

Recovery drops a corrupted tail instead of refusing to start, although the tail may have been
acknowledged. The member must therefore not vote until it again holds all entries that its leader
has committed.
"""

from __future__ import annotations

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.corruption import JOURNAL, ByteRange, segment_ranges
from chaos.simulation.faults.data_loss import may_lose, restart_damaged
from chaos.simulation.faults.links import cut_off
from chaos.simulation.faults.processes import restart_after
from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.storage import segments
from raftcoord.consensus.storage.records import Kind

FAULTS = FaultRegistry()

_POLL = 0.005
_SEGMENT_WAIT = 2.0
"""Seconds to wait for a new journal segment."""


@FAULTS.register(2)
def flip_tail(ctx: FaultContext) -> bool:
    """Kill a member, flip a bit in its journal's tail and restart it.

    If a power cut leaves no tail, the member simply restarts.
    """
    name = ctx.member()
    if not _may_flip(ctx, name):
        return False
    ctx.world.kill(name, power=ctx.rng.random() < 0.3)
    if not _flip(ctx, name):
        restart_after(ctx, name, ctx.rng.uniform(0.0, 1.0))
        return False
    restart_damaged(ctx, name, ctx.rng.uniform(0.0, 1.0))
    return True


@FAULTS.register(3)
def flip_needed_tail(ctx: FaultContext) -> bool:
    """Corrupt a tail that only a bare majority holds, then make the leader unavailable.

    The remaining members form a majority but lack acknowledged entries, so they must wait for the
    leader.
    """
    world, names = ctx.world, sorted(ctx.world.members)
    leader = world.leader()
    others = [name for name in names if name != leader and name in world.alive()]
    if leader is None or len(others) < len(names) - 1 or len(others) < 2:
        return False
    needed = _NeededTail(ctx, leader, ctx.rng.sample(others, len(others)))
    if not _may_flip(ctx, needed.victim):
        return False
    needed.begin()
    return True


class _NeededTail:
    """The steps of `flip_needed_tail`. `others` are the followers; the first is the victim."""

    def __init__(self, ctx: FaultContext, leader: str, others: list[str]) -> None:
        rng = ctx.rng
        self.victim = others[0]
        self._ctx = ctx
        self._leader = leader
        self._others = others
        self._member = ctx.world.hosts[self.victim]
        self._disk = self._member.disk
        self._newest = _newest(self._disk)
        self._away = rng.uniform(1.0, 4.0)
        self._at_begin = rng.random() < 0.4
        # A long partition leaves the others many entries behind, a short one about one entry.
        most = _SEGMENT_WAIT if self._at_begin else rng.uniform(0.01, rng.choice((0.06, 0.6)))
        self._until = ctx.world.loop.time() + most

    def begin(self) -> None:
        """Partition the leader so that it reaches only a bare majority."""
        ctx, without = self._ctx, self._others[1:][: len(self._others) // 2]
        time = ctx.world.loop.time()
        cut_off(ctx, self._leader, without, self._until - time + self._away)
        if self._at_begin:
            self._wait()
        else:
            ctx.after(self._until - time, self._corrupt)

    def _wait(self) -> None:
        """Wait until the journal starts a new segment and its content is acknowledged."""
        ctx = self._ctx
        begun = self._member.disk is self._disk and _newest(self._disk) != self._newest
        if begun or ctx.world.loop.time() > self._until:
            ctx.after(ctx.rng.uniform(0.002, 0.006), self._corrupt)
        else:
            ctx.after(_POLL, self._wait)

    def _corrupt(self) -> None:
        ctx, world, rng = self._ctx, self._ctx.world, self._ctx.rng
        if not _may_flip(ctx, self.victim):
            return
        world.kill(self.victim)
        _flip(ctx, self.victim)
        if rng.random() < 0.3:
            far = rng.uniform(0.01, 0.05)
            world.loop.net.slow(self._leader, self.victim, far, both=True)
            ctx.until(1.0, world.loop.net.slow, self._leader, self.victim, 0.0)
            ctx.until(1.0, world.loop.net.slow, self.victim, self._leader, 0.0)
            self._leave_when_heard(world.loop.time() + 1.0)
        else:
            self._leave()
        restart_damaged(ctx, self.victim, rng.uniform(0.0, 0.2))
        if rng.random() < 0.5:
            ctx.after(rng.uniform(0.3, 0.6), self._again)

    def _leave_when_heard(self, until: float) -> None:
        """Cut off the leader after the victim hears from it, before the response arrives."""
        node = self._member.node
        if (node is not None and node.core.leader) or self._ctx.world.loop.time() > until:
            self._leave()
        else:
            self._ctx.after(_POLL, self._leave_when_heard, until)

    def _leave(self) -> None:
        if self._ctx.rng.random() < 0.5:
            self._ctx.world.kill(self._leader)
            restart_after(self._ctx, self._leader, self._away)
        else:
            cut_off(self._ctx, self._leader, self._others, self._away)

    def _again(self) -> None:
        world = self._ctx.world
        if self._member.disk is self._disk and self.victim in world.alive():
            world.kill(self.victim, power=self._ctx.rng.random() < 0.5)
            restart_after(self._ctx, self.victim, 0.05)


def tail_ranges(disk: SimDisk) -> list[ByteRange]:
    """Return the byte ranges of the records after the last sync marker.

    The last segment's header is included until that segment contains a marker.
    """
    number = _newest(disk)
    path = f"{JOURNAL}/{segments.name(number)}"
    data = disk.content(path) if number else b""
    found = segments.decode_header(data, number, path)
    if found is None:
        return []
    has_previous = disk.exists(f"{JOURNAL}/{segments.name(found[0].previous)}")
    ranges: list[ByteRange] = []
    for kind, place in segment_ranges(disk, path):
        if kind == Kind.SYNCED:
            ranges.clear()
        elif kind != Kind.HEADER or has_previous:
            ranges.append(place)
    return ranges


def _newest(disk: SimDisk) -> int:
    """Return the number of the last segment with a valid header, or 0."""
    files = disk.list(JOURNAL) if disk.exists(JOURNAL) else []
    numbers = sorted(n for file in files if (n := segments.number_of(file)) is not None)
    for number in reversed(numbers):
        path = f"{JOURNAL}/{segments.name(number)}"
        if segments.decode_header(disk.content(path), number, path) is not None:
            return number
    return 0


def _may_flip(ctx: FaultContext, name: str) -> bool:
    world = ctx.world
    member = world.hosts[name]
    if name not in world.members or member.damaged or not may_lose(world, name):
        return False
    return bool(tail_ranges(member.disk))


def _flip(ctx: FaultContext, name: str) -> bool:
    """Flip a bit in a stopped member's tail. Return False if there is no tail."""
    member, rng = ctx.world.hosts[name], ctx.rng
    ranges = tail_ranges(member.disk)
    if not ranges:
        return False
    path, begin, end = ranges[0] if rng.random() < 0.7 else rng.choice(ranges)
    offset, bit = rng.randrange(begin, end), rng.randrange(8)
    ctx.note(f"{name}, bit {bit} of byte {offset} of {path}")
    member.damaged = True
    member.disk.flip(path, offset, bit)
    return True
