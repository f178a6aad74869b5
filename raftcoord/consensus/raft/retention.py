"""How much of its log a node keeps.

The log is in memory and on disk, so its limit is the lower of two: half of the memory budget, and
the disk space that is left besides two snapshots. A node writes a snapshot before it deletes the
previous one and the log that it replaces. It therefore never gives the journal the space for that
snapshot: it could not free any space again.

- A snapshot is due, at the latest, when the log has grown by a quarter of the limit.
- An eighth may stay from before the snapshot, for members that return after a short absence.
- A leader uses the whole limit for a follower that is catching up. Otherwise the entries after a
  snapshot would be gone when its transfer ends, and the follower would need the next one.
- If the log nears the limit while a snapshot is written, the node is *crowded*. The leader
  rejects new work while it or a majority is. A follower that reaches the limit pauses.
"""

import logging
from operator import itemgetter
from typing import Final, Literal, NamedTuple

from raftcoord.consensus.raft.core import LEADER, Core, Crowding
from raftcoord.consensus.raft.progress import Progress
from raftcoord.consensus.raft.snapshot_transfer import SnapshotSender

_log = logging.getLogger("raftcoord.consensus")

KEPT_BYTES = 64 << 20
"""Maximum bytes of entries kept before the last snapshot, unless a follower is catching up."""
ENTRY_COST: Final = 150
"""Bytes that an entry takes in memory besides its command: a tuple, two integers and headers."""
SILENCE: Final = 10.0
"""Seconds without progress after which a follower no longer counts as catching up."""


class DiskUse(NamedTuple):
    """A node's disk space in bytes.

    Attributes:
        free: the unused space of the file system.
        usable: `free`, plus the node's journal and last snapshot.
        needed: the part of `usable` that compaction cannot free: two snapshots and two journal
            files.
    """

    free: int
    usable: int
    needed: int


class Retention:
    """The limit of one member's log, and its division.

    Attributes:
        limit: bytes of log that the node can afford, as of the last `update`.
    """

    def __init__(self, core: Core, sender: SnapshotSender) -> None:
        self._core = core
        self._sender = sender
        self._replayed_at = core.commit
        self._limited_by: Literal["memory", "disk"] = "memory"
        self._kept_bytes = 0  # before the last snapshot
        self._is_holding = False
        self.limit = 0
        core.log.reserve_disk(self._next_snapshot_size)
        self.update()

    def last_snapshot_size(self) -> int:
        """Return the bytes of the last snapshot; 0 if there is none."""
        marker = self._core.log.snapshot
        return 0 if marker is None else marker.size

    def _next_snapshot_size(self) -> int:
        """Return the lower of two generous estimates. A value is stored in the history too."""
        core = self._core
        grown = self.last_snapshot_size() + 2 * core.bytes_since_snapshot
        if core.applied < self._replayed_at:
            return grown  # the state is incomplete after a restart
        return min(grown, core.machine.packed_size() * 11 // 10)

    def disk_use(self) -> DiskUse:
        """Return the use of the disk, as last measured."""
        journal, last = self._core.log, self.last_snapshot_size()
        return DiskUse(
            free=journal.free_disk,
            usable=journal.free_disk + journal.file_bytes + last,
            needed=last + self._next_snapshot_size() + 2 * journal.segment_bytes,
        )

    def update(self) -> None:
        """Recompute `limit`. It leaves space for a journal file and for `snapshot_bytes`."""
        core, use = self._core, self.disk_use()
        memory, disk = core.machine.memory() // 2, use.usable - use.needed
        self._limited_by = "disk" if disk < memory else "memory"
        self.limit = max(
            min(memory, disk), core.log.segment_bytes, 2 * core.settings.snapshot_bytes
        )
        for follower in core.followers.values():
            if follower.outrun and follower.match_index >= core.last_snapshot[0]:
                follower.outrun = None

    def keeps_too_much(self) -> bool:
        """Return whether entries that the last compaction kept can or must go now."""
        core = self._core
        if core.log.full:
            return core.log.first_index < min(core.last_snapshot[0], core.log.first_in_file)
        if not self._is_holding:
            return self._kept_bytes > self.limit // 8
        is_over = self._kept_bytes + self._bytes_since_snapshot() > self.limit
        return is_over or not self._lagging(core.last_snapshot[0])

    def _bytes_since_snapshot(self) -> int:
        core = self._core
        return core.bytes_since_snapshot + ENTRY_COST * (
            core.log.last_index - core.last_snapshot[0]
        )

    def crowding(self) -> Crowding:
        """Return how far the log has outgrown its limit, for a node that writes a snapshot."""
        size = self._bytes_since_snapshot()
        if size <= self.limit * 3 // 4:
            return None
        return "paused" if size > self.limit else "crowded"

    def kept_from(self, index: int) -> int:
        """Return the first index to keep when compacting for a snapshot at `index`."""
        core = self._core
        first = self._trailing(index)
        floor = 0
        if core.log.full:  # only whole files are freed, and the present one stays
            floor = min(index, core.log.first_in_file)
        kept = first = max(first, floor)
        for needed, follower in self._lagging(first):
            if needed >= floor and self._bytes(needed + 1, core.log.last_index) <= self.limit:
                kept = min(kept, needed)
            else:
                self._give_up(follower)
        self._is_holding = kept < first
        self._kept_bytes = self._bytes(kept + 1, index)
        return kept

    def _trailing(self, index: int) -> int:
        """Return the first index to keep for members that are absent."""
        core = self._core
        first = max(index - core.settings.trailing_entries, core.log.first_index)
        left = min(KEPT_BYTES, self.limit // 8)
        for at in range(index, first, -1):
            entry = core.entry_at(at)
            left -= 0 if entry is None else len(entry[0]) + ENTRY_COST
            if left < 0:
                return at
        return first

    def _lagging(self, index: int) -> list[tuple[int, Progress]]:
        """Return the followers that are catching up from before `index`, each with that index."""
        core = self._core
        if core.role != LEADER:
            return []
        first, since = core.log.first_index, core.now() - SILENCE
        return [
            (needed, follower)
            for follower in core.followers.values()
            if follower.catches_up_from and follower.progressed_at > since and not follower.full
            if first <= (needed := max(follower.catches_up_from, follower.match_index)) < index
        ]

    def _bytes(self, first: int, last: int) -> int:
        """Return the size of the entries from `first` to `last`."""
        start = self._core.log.first_index
        entries = self._core.entries[first - start : last + 1 - start]
        return sum(map(len, map(itemgetter(0), entries))) + ENTRY_COST * len(entries)

    def _give_up(self, follower: Progress) -> None:
        core = self._core
        follower.outrun = "disk" if core.log.full else self._limited_by
        _log.warning(
            "%s: %s catches up too slowly and needs another snapshot: the %s of this node has no"
            " space for the entries that it lacks",
            *(core.me, follower.node.id, follower.outrun),
        )
        if core.log.full:
            self._sender.stop(follower.node.id)  # the transfer keeps an old snapshot on the disk
