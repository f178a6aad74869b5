"""Corruption of a journal's tail: the records after its last sync marker.

Recovery drops a corrupted tail instead of refusing to start, although the tail may have been
acknowledged. The member must therefore not vote until it again holds all entries that its leader
has committed.
"""

from __future__ import annotations

from chaos.simulation.faults.context import Act, Catalogue
from chaos.simulation.faults.corruption import JOURNAL, Spot
from chaos.simulation.faults.data_loss import may_lose, restart_damaged
from chaos.simulation.faults.links import cut
from chaos.simulation.faults.processes import come_back
from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.records import Kind

FAULTS = Catalogue()

_GLANCE = 0.005
_PATIENCE = 2.0
"""Seconds to wait for a new journal segment."""


@FAULTS.of(2)
def flip_tail(act: Act) -> bool:
    """Kill a member, flip a bit in its journal's tail and restart it.

    If a power cut leaves no tail, the member simply restarts.
    """
    name = act.member()
    if not _may_flip(act, name):
        return False
    act.world.kill(name, power=act.rng.random() < 0.3)
    if not _flip(act, name):
        come_back(act, name, act.rng.uniform(0.0, 1.0))
        return False
    restart_damaged(act, name, act.rng.uniform(0.0, 1.0))
    return True


@FAULTS.of(3)
def flip_needed_tail(act: Act) -> bool:
    """Corrupt a tail that only a bare majority holds, then make the leader unavailable.

    The remaining members form a majority but lack acknowledged entries, so they must wait for the
    leader.
    """
    world, names = act.world, sorted(act.world.members)
    leader = world.leader()
    others = [name for name in names if name != leader and name in world.alive()]
    if leader is None or len(others) < len(names) - 1 or len(others) < 2:
        return False
    needed = _Needed(act, leader, act.rng.sample(others, len(others)))
    if not _may_flip(act, needed.victim):
        return False
    needed.begin()
    return True


class _Needed:
    """The steps of `flip_needed_tail`. `others` are the followers; the first is the victim."""

    def __init__(self, act: Act, leader: str, others: list[str]) -> None:
        rng = act.rng
        self.victim = others[0]
        self._act = act
        self._leader = leader
        self._others = others
        self._member = act.world.hosts[self.victim]
        self._disk = self._member.disk
        self._newest = _newest(self._disk)
        self._away = rng.uniform(1.0, 4.0)
        self._at_begin = rng.random() < 0.4
        # A long partition leaves the others many entries behind, a short one about one entry.
        most = _PATIENCE if self._at_begin else rng.uniform(0.01, rng.choice((0.06, 0.6)))
        self._until = act.world.loop.time() + most

    def begin(self) -> None:
        """Partition the leader so that it reaches only a bare majority."""
        act, without = self._act, self._others[1:][: len(self._others) // 2]
        time = act.world.loop.time()
        self._cut(without, self._until - time + self._away)
        if self._at_begin:
            self._wait()
        else:
            act.after(self._until - time, self._strike)

    def _wait(self) -> None:
        """Wait until the journal starts a new segment and its content is acknowledged."""
        act = self._act
        begun = self._member.disk is self._disk and _newest(self._disk) != self._newest
        if begun or act.world.loop.time() > self._until:
            act.after(act.rng.uniform(0.002, 0.006), self._strike)
        else:
            act.after(_GLANCE, self._wait)

    def _strike(self) -> None:
        act, world, rng = self._act, self._act.world, self._act.rng
        if not _may_flip(act, self.victim):
            return
        world.kill(self.victim)
        _flip(act, self.victim)
        if rng.random() < 0.3:
            far = rng.uniform(0.01, 0.05)
            world.loop.net.slow(self._leader, self.victim, far, both=True)
            act.until(1.0, world.loop.net.slow, self._leader, self.victim, 0.0)
            act.until(1.0, world.loop.net.slow, self.victim, self._leader, 0.0)
            self._leave_when_heard(world.loop.time() + 1.0)
        else:
            self._leave()
        restart_damaged(act, self.victim, rng.uniform(0.0, 0.2))
        if rng.random() < 0.5:
            act.after(rng.uniform(0.3, 0.6), self._again)

    def _leave_when_heard(self, until: float) -> None:
        """Cut off the leader after the victim hears from it, before the response arrives."""
        node = self._member.node
        if (node is not None and node.raft.leader) or self._act.world.loop.time() > until:
            self._leave()
        else:
            self._act.after(_GLANCE, self._leave_when_heard, until)

    def _leave(self) -> None:
        if self._act.rng.random() < 0.5:
            self._act.world.kill(self._leader)
            come_back(self._act, self._leader, self._away)
        else:
            self._cut(self._others, self._away)

    def _again(self) -> None:
        world = self._act.world
        if self._member.disk is self._disk and self.victim in world.alive():
            world.kill(self.victim, power=self._act.rng.random() < 0.5)
            come_back(self._act, self.victim, 0.05)

    def _cut(self, names: list[str], seconds: float) -> None:
        leader = self._leader
        cut(self._act, [way for name in names for way in ((leader, name), (name, leader))], seconds)


def tail_spots(disk: SimDisk) -> list[Spot]:
    """Return the byte ranges of the records after the last sync marker.

    The last segment's header is included until that segment contains a marker.
    """
    number = _newest(disk)
    path = f"{JOURNAL}/{segments.name(number)}"
    data = disk.content(path) if number else b""
    found = segments.decode_header(data, number, path)
    if found is None:
        return []
    header, offset = found
    begun = disk.exists(f"{JOURNAL}/{segments.name(header.previous)}")
    spots = [(path, 0, offset)] if begun else []
    start = records.seed(header.cluster, header.node, number)
    while (record := records.decode(data, offset, start)) is not None:
        end = offset + records.OVERHEAD + len(record[1])
        if record[0] == Kind.SYNCED:
            spots.clear()
        else:
            spots.append((path, offset, end))
        offset = end
    return spots


def _newest(disk: SimDisk) -> int:
    """Return the number of the last segment with a valid header, or 0."""
    files = disk.list(JOURNAL) if disk.exists(JOURNAL) else []
    numbers = sorted(n for file in files if (n := segments.number_of(file)) is not None)
    for number in reversed(numbers):
        path = f"{JOURNAL}/{segments.name(number)}"
        if segments.decode_header(disk.content(path), number, path) is not None:
            return number
    return 0


def _may_flip(act: Act, name: str) -> bool:
    world = act.world
    member = world.hosts[name]
    if name not in world.members or member.damaged or not may_lose(world, name):
        return False
    return bool(tail_spots(member.disk))


def _flip(act: Act, name: str) -> bool:
    """Flip a bit in a stopped member's tail. Return False if there is no tail."""
    member, rng = act.world.hosts[name], act.rng
    spots = tail_spots(member.disk)
    if not spots:
        return False
    path, begin, end = spots[0] if rng.random() < 0.7 else rng.choice(spots)
    offset, bit = rng.randrange(begin, end), rng.randrange(8)
    act.note(f"{name}, bit {bit} of byte {offset} of {path}")
    member.damaged = True
    member.disk.flip(path, offset, bit)
    return True
