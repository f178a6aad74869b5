"""Taking snapshots, compacting the log, and sending and installing the leader's snapshot."""

import logging
from collections.abc import Callable, Iterator
from itertools import chain, islice
from os import strerror
from typing import Any, Final

from raftcoord.consensus import messages as msg
from raftcoord.consensus.environment import FAILED
from raftcoord.consensus.raft.core import LEADER, Core
from raftcoord.consensus.raft.elections import Elections
from raftcoord.consensus.raft.interfaces import StateMachine
from raftcoord.consensus.raft.proposals import Proposals
from raftcoord.consensus.raft.snapshot_transfer import SnapshotReceiver, SnapshotSender
from raftcoord.consensus.rules.membership import encode_configuration
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import SnapshotMeta, Snapshots
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.errors import UnknownFormat

_log = logging.getLogger("raftcoord.consensus")

REPLAYED = 200_000
"""Commands after which a snapshot is due, however large the state is. A restart replays this many
in 5 to 10 seconds.
"""
REPLAY_SECONDS = 1.0
"""Seconds spent applying entries after which the next snapshot is due: a restart applies them
again. Bytes do not show it: an entry that takes 64 locks has 900 bytes and costs as much as 16."""
LOADED_PER_SECOND = 50_000_000
"""Bytes of a snapshot that a restart loads per second. Replay may take as long as loading, so that
large snapshots are written less often: with a million locks after 2 seconds of applying."""
KEPT_BYTES = 64 << 20
"""Maximum bytes of entries kept before the last snapshot, for lagging members."""
SLICE: Final = 0.005
"""Maximum seconds of installation work per turn."""
STEPS: Final = 32
"""Maximum installation steps per turn. Ends the turn even if the clock stands still."""


class Installation:
    """Incremental loading of a verified, durable snapshot from the leader.

    Loading 100,000 locks in one go blocks the loop for 0.4 s, longer than others wait for a leader.
    So the new state is built on the side, one slice per turn. Meanwhile the node follows its
    leader, votes, applies entries and responds from the old state. Nothing durable records the
    installation: a node that is killed during it receives the snapshot again.

    Raises the errors of `Snapshots.load`.

    Args:
        done: called when the snapshot is installed or has become unnecessary.
    """

    def __init__(
        self,
        marker: SnapshotMarker,
        snapshots: Snapshots,
        machine: StateMachine,
        done: Callable[[], None],
    ) -> None:
        self.marker = marker
        self.done = done
        self.meta, self._chunks = snapshots.load(marker)
        self._steps = machine.prepare(self._chunks)

    def go_on(self, now: Callable[[], float]) -> Any:
        """Run one slice. Return the argument for `StateMachine.become`, or None if unfinished."""
        return next((made for made in slice_of(self._steps, now) if made is not None), None)

    def close(self) -> None:
        """Close the file."""
        self._chunks.close()


def slice_of(steps: Iterator[Any], now: Callable[[], float]) -> Iterator[Any]:
    """Yield the results of as many steps as fit into one turn."""
    until = now() + SLICE
    for step in islice(steps, STEPS):
        yield step
        if now() >= until:
            return


class Snapshotter:
    """Scheduler of one member's snapshot work."""

    def __init__(self, core: Core, elections: Elections, proposals: Proposals) -> None:
        self._core = core
        self._elections = elections
        self._proposals = proposals
        self._packing = False
        self._next_pack = 0.0
        self.apply_time = 0.0
        self._marked: tuple[int, SnapshotMarker] | None = None
        self._wanted: list[tuple[int, Callable[[SnapshotMarker | None], None]]] = []
        self._coming: Installation | None = None
        self._leaving: Iterator[None] | None = None
        self.sender = SnapshotSender(core.edges, core.snapshots, self._ship)
        self._receiver = SnapshotReceiver(core.edges, core.snapshots)

    def care_for_snapshots(self) -> None:
        """Compact the log, continue an installation, and take a snapshot if one is due."""
        core = self._core
        if self._marked is not None and self._marked[0] <= core.log.synced:
            marker = self._marked[1]
            self._marked = None
            kept_from = self._kept_from(marker.index)
            if kept_from > core.log[0][1]:
                core.log.forget(kept_from)
            core.history.forget(core.log[0][1])
            keep = {marker.name, *self.sender.in_use()}
            core.edges.run(lambda: core.snapshots.sweep(keep), self._swept, lane="bulk")
        if self._coming is not None:
            self._go_on_installing(self._coming)
        elif self._leaving is not None:
            self._give_memory_back(self._leaving)
        size = 0 if core.log.snapshot is None else core.log.snapshot.size
        if self._wanted:
            self._serve_wanted()
        long = core.behind_snapshot >= max(core.settings.snapshot_bytes, size)
        behind = core.machine.revision - core.packed[1]
        slow = self.apply_time >= max(REPLAY_SECONDS, size / LOADED_PER_SECOND)
        caught_up = core.applied == core.commit  # do not interrupt the replay after a restart
        if long or (slow and caught_up) or behind >= REPLAYED:
            self.take_snapshot()

    def _kept_from(self, index: int) -> int:
        """Return the first index to keep when compacting for a snapshot at `index`."""
        core = self._core
        first, size = max(index - core.settings.keep_behind, core.log[0][1]), 0
        for at in range(index, first, -1):
            entry = core.entry_at(at)
            size += 0 if entry is None else len(entry[0])
            if size > KEPT_BYTES:
                return at
        return first

    def snapshot_with(self, index: int, done: Callable[[SnapshotMarker | None], None]) -> None:
        """Call `done` with a snapshot that includes the applied `index`; None if writing fails."""
        self._wanted.append((index, done))
        self._core.host.wake()

    def _serve_wanted(self, *, failed: bool = False) -> None:
        marker, wanted = self._core.log.snapshot, self._wanted
        has = 0 if marker is None else marker.index
        self._wanted = [one for one in wanted if one[0] > has and not failed]
        for index, done in wanted:
            if index <= has:
                done(marker)
            elif failed:
                done(None)
        if self._wanted:
            self.take_snapshot()

    def _swept(self, _: object, error: BaseException | None) -> None:
        if error is not None:
            _log.warning("%s: old snapshots could not be removed: %s", self._core.me, error)

    def take_snapshot(self) -> None:
        """Write a snapshot in a forked child, so that the loop keeps running."""
        core = self._core
        marker = core.log.snapshot
        fresh = marker is None or marker.index < core.applied
        if self._packing or not fresh or core.now() < self._next_pack or core.applied == 0:
            return
        term = core.term_at(core.applied)
        if term is None:
            return
        self._packing = True
        behind, apply_time = core.behind_snapshot, self.apply_time
        revision = core.machine.revision
        meta = SnapshotMeta(
            cluster=core.log.cluster,
            index=core.applied,
            term=term,
            configuration=encode_configuration(core.history.at(core.applied)),
            clock=core.machine.clock,
        )
        name = Snapshots.name(meta.index, meta.term)

        def written(status: int) -> None:
            if status != 0:
                known = 0 < status < FAILED
                why = strerror(status) if known else f"the packing child ended with {status}"
                described(None, OSError(status, why))
                return
            core.edges.run(lambda: core.snapshots.describe(name), described, lane="bulk")

        def described(marker: SnapshotMarker | None, error: BaseException | None) -> None:
            with core.or_stop():
                take_up(marker, error)

        def take_up(marker: SnapshotMarker | None, error: BaseException | None) -> None:
            self._packing = False
            if error is not None or marker is None:
                self._next_pack = core.now() + 5.0
                _log.warning("%s: no snapshot was written: %s", core.me, error)
                self._serve_wanted(failed=True)
                return
            core.behind_snapshot = max(core.behind_snapshot - behind, 0)
            self.apply_time = max(self.apply_time - apply_time, 0.0)
            core.counters["snapshots"] += 1
            self._mark(marker, revision)

        try:
            core.edges.fork(lambda: self._pack(meta), written)
        except OSError as error:
            described(None, error)

    def _pack(self, meta: SnapshotMeta) -> None:
        self._core.snapshots.write(meta, self._core.machine.pack())

    def _mark(self, marker: SnapshotMarker, revision: int) -> None:
        core = self._core
        known = core.log.snapshot
        if known is not None and known.index >= marker.index:
            return  # the leader's snapshot was installed meanwhile
        core.packed = (marker.index, revision)
        core.log.mark_snapshot(marker)
        core.needs = core.log.position
        self._marked = (core.log.position, marker)
        core.host.wake()

    def send_snapshot(self, node: PeerNode) -> None:
        """Start a transfer unless one is running. Appends pause meanwhile (findings 4, 5)."""
        if self._core.log.snapshot is not None and not self.sender.sends_to(node.id):
            self.sender.start(node.id, self._core.log.snapshot)

    def _ship(self, member: str, marker: SnapshotMarker, offset: int, data: bytes) -> None:
        core = self._core
        chunk = msg.SnapshotChunk(
            term=core.term,
            round=0,
            index=marker.index,
            index_term=marker.term,
            name=marker.name,
            size=marker.size,
            crc=marker.crc,
            offset=offset,
            data=data,
        )
        core.send(peer_node(member), chunk)
        core.host.wake()

    def on_snapshot_chunk(self, node: PeerNode, m: msg.SnapshotChunk) -> None:
        """Receive a chunk. Skip a snapshot of entries already committed here (finding 5)."""
        core = self._core
        if not self._elections.heed_leader(node, m.term):
            return
        if m.index <= core.commit:
            self._answer_snapshot(node, m.index, m.size, done=True)
            return
        marker = SnapshotMarker(m.index, m.index_term, m.name, m.size, m.crc)
        term = core.term

        def answer(offset: int) -> None:
            if core.term == term:
                self._answer_snapshot(node, m.index, offset, done=False)
                core.host.wake()

        def installed() -> None:
            if core.term == term:
                self._answer_snapshot(node, m.index, m.size, done=True)

        def whole(finished: SnapshotMarker) -> None:
            with core.or_stop():
                self._give_up_installing()
                self._coming = Installation(finished, core.snapshots, core.machine, installed)
                core.host.wake()

        def unknown(error: UnknownFormat) -> None:
            core.stop_process(error)

        self._receiver.chunk(marker, m.offset, m.data, answer, whole, unknown)

    def _answer_snapshot(self, node: PeerNode, index: int, offset: int, *, done: bool) -> None:
        answer = msg.SnapshotAnswer(
            term=self._core.term, round=0, index=index, offset=offset, done=done
        )
        self._core.send_durable(node, answer)

    def _go_on_installing(self, coming: Installation) -> None:
        """Load one slice of the leader's snapshot, and install it after the last slice."""
        core = self._core
        core.host.wake()
        # A node that cannot load the leader's state must not keep running as if it were current.
        with core.or_stop():
            # The snapshot is unnecessary if its entries have arrived meanwhile.
            if coming.marker.index > core.commit and core.role != LEADER:
                prepared = coming.go_on(core.now)
                if prepared is None:
                    return
                self._install(coming.marker, coming.meta, prepared)
            self._give_up_installing()
            coming.done()

    def _give_memory_back(self, leaving: Iterator[None]) -> None:
        """Free one slice of the state that a snapshot has replaced."""
        if sum(1 for _ in slice_of(leaving, self._core.now)):
            self._core.host.wake()
        else:
            self._leaving = None

    def _give_up_installing(self) -> None:
        if self._coming is not None:
            self._coming.close()
            self._coming = None

    def _install(self, marker: SnapshotMarker, meta: SnapshotMeta, prepared: Any) -> None:
        """Switch to a verified, durable snapshot; keep matching later entries (findings 4-6)."""
        core = self._core
        self._leaving = chain(self._leaving or (), core.machine.become(prepared))
        keep = core.term_at(marker.index) == marker.term
        core.log.mark_snapshot(marker)
        core.log.reset(marker.index, marker.term, keep)
        core.needs = core.log.position
        self._marked = (core.log.position, marker)
        core.applied = marker.index
        core.packed = (marker.index, core.machine.revision)
        core.set_commit(marker.index)
        core.behind_snapshot, self.apply_time = 0, 0.0
        core.restore_history(marker.index, meta.configuration, keep=keep)
        core.counters["installs"] += 1
        self._proposals.passed_over(marker.index)
        core.host.installed()

    def on_snapshot_answer(self, node: PeerNode, m: msg.SnapshotAnswer) -> None:
        """Continue the transfer, or resume appends if the follower has installed the snapshot."""
        core = self._core
        if m.term != core.term or core.role != LEADER or node not in core.next_index:
            return
        if core.same_folder(node):
            core.heard[node] = core.now()
        self.sender.answered(node.id, m.index, m.offset, done=m.done)
        if m.done:
            core.next_index[node] = max(core.next_index[node], m.index + 1)
