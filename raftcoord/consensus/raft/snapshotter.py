"""Taking snapshots, compacting the log, and sending and installing the leader's snapshot."""

import logging
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain
from os import strerror
from typing import Any

from raftcoord.consensus import messages as msg
from raftcoord.consensus.environment import FAILED
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.raft.proposals import Serving
from raftcoord.consensus.raft.snapshot_install import Installation, slice_of
from raftcoord.consensus.raft.snapshot_transfer import SnapshotReceiver, SnapshotSender
from raftcoord.consensus.rules.membership import encode_configuration
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import SnapshotMeta, Snapshots
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.errors import NodeTooOld, UnknownFormat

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


class Packing(Serving):
    """Scheduler of one member's snapshot work."""

    def __init__(self, *args: object, **options: object) -> None:
        self._packing = False
        self._next_pack = 0.0
        self.apply_time = 0.0
        self._marked: tuple[int, SnapshotMarker] | None = None
        self._wanted: list[tuple[int, Callable[[SnapshotMarker | None], None]]] = []
        super().__init__(*args, **options)
        self._coming: Installation | None = None
        self._leaving: Iterator[None] | None = None
        self._sender = SnapshotSender(self.edges, self.snapshots, self._ship)
        self._receiver = SnapshotReceiver(self.edges, self.snapshots)

    @contextmanager
    def or_stop(self) -> Iterator[None]:
        """Stop the process if the block raises: Raft's state may be half updated."""
        try:
            yield
        except (NodeTooOld, UnknownFormat) as error:
            self.stop_process(error)
        except Exception:  # noqa: BLE001  # it ends the process, with the traceback
            self.stop_process(traceback.format_exc())

    def care_for_snapshots(self) -> None:
        """Compact the log, continue an installation, and take a snapshot if one is due."""
        if self._marked is not None and self._marked[0] <= self.log.synced:
            marker = self._marked[1]
            self._marked = None
            kept_from = self._kept_from(marker.index)
            if kept_from > self.log[0][1]:
                self.log.forget(kept_from)
            self.history.forget(self.log[0][1])
            keep = {marker.name, *self._sender.in_use()}
            self.edges.run(lambda: self.snapshots.sweep(keep), self._swept, lane="bulk")
        if self._coming is not None:
            self._go_on_installing(self._coming)
        elif self._leaving is not None:
            self._give_memory_back(self._leaving)
        size = 0 if self.log.snapshot is None else self.log.snapshot.size
        if self._wanted:
            self._serve_wanted()
        long = self.behind_snapshot >= max(self.settings.snapshot_bytes, size)
        behind = self.machine.revision - self.packed[1]
        slow = self.apply_time >= max(REPLAY_SECONDS, size / LOADED_PER_SECOND)
        caught_up = self.applied == self.commit  # do not interrupt the replay after a restart
        if long or (slow and caught_up) or behind >= REPLAYED:
            self.take_snapshot()

    def _kept_from(self, index: int) -> int:
        """Return the first index to keep when compacting for a snapshot at `index`."""
        first, size = max(index - self.settings.keep_behind, self.log[0][1]), 0
        for at in range(index, first, -1):
            entry = self.entry_at(at)
            size += 0 if entry is None else len(entry[0])
            if size > KEPT_BYTES:
                return at
        return first

    def snapshot_with(self, index: int, done: Callable[[SnapshotMarker | None], None]) -> None:
        """Call `done` with a snapshot that includes the applied `index`; None if writing fails."""
        self._wanted.append((index, done))
        self.host.wake()

    def _serve_wanted(self, *, failed: bool = False) -> None:
        marker, wanted = self.log.snapshot, self._wanted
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
            _log.warning("%s: old snapshots could not be removed: %s", self.me, error)

    def take_snapshot(self) -> None:
        """Write a snapshot in a forked child, so that the loop keeps running."""
        marker = self.log.snapshot
        fresh = marker is None or marker.index < self.applied
        if self._packing or not fresh or self.now() < self._next_pack or self.applied == 0:
            return
        term = self.term_at(self.applied)
        if term is None:
            return
        self._packing = True
        behind, apply_time = self.behind_snapshot, self.apply_time
        revision = self.machine.revision
        meta = SnapshotMeta(
            cluster=self.log.cluster,
            index=self.applied,
            term=term,
            configuration=encode_configuration(self.history.at(self.applied)),
            clock=self.machine.clock,
        )
        name = Snapshots.name(meta.index, meta.term)

        def written(status: int) -> None:
            if status != 0:
                known = 0 < status < FAILED
                why = strerror(status) if known else f"the packing child ended with {status}"
                described(None, OSError(status, why))
                return
            self.edges.run(lambda: self.snapshots.describe(name), described, lane="bulk")

        def described(marker: SnapshotMarker | None, error: BaseException | None) -> None:
            with self.or_stop():
                take_up(marker, error)

        def take_up(marker: SnapshotMarker | None, error: BaseException | None) -> None:
            self._packing = False
            if error is not None or marker is None:
                self._next_pack = self.now() + 5.0
                _log.warning("%s: no snapshot was written: %s", self.me, error)
                self._serve_wanted(failed=True)
                return
            self.behind_snapshot = max(self.behind_snapshot - behind, 0)
            self.apply_time = max(self.apply_time - apply_time, 0.0)
            self.counters["snapshots"] += 1
            self._mark(marker, revision)

        try:
            self.edges.fork(lambda: self._pack(meta), written)
        except OSError as error:
            described(None, error)

    def _pack(self, meta: SnapshotMeta) -> None:
        self.snapshots.write(meta, self.machine.pack())

    def _mark(self, marker: SnapshotMarker, revision: int) -> None:
        known = self.log.snapshot
        if known is not None and known.index >= marker.index:
            return  # the leader's snapshot was installed meanwhile
        self.packed = (marker.index, revision)
        self.log.mark_snapshot(marker)
        self.needs = self.log.position
        self._marked = (self.log.position, marker)
        self.host.wake()

    def send_snapshot(self, node: PeerNode) -> None:
        """Start a transfer unless one is running. Appends pause meanwhile (findings 4, 5)."""
        if self.log.snapshot is not None and not self._sender.sends_to(node.id):
            self._sender.start(node.id, self.log.snapshot)

    def _ship(self, member: str, marker: SnapshotMarker, offset: int, data: bytes) -> None:
        chunk = msg.SnapshotChunk(
            term=self.term,
            round=0,
            index=marker.index,
            index_term=marker.term,
            name=marker.name,
            size=marker.size,
            crc=marker.crc,
            offset=offset,
            data=data,
        )
        self.send(peer_node(member), chunk)
        self.host.wake()

    def on_snapshot_chunk(self, node: PeerNode, m: msg.SnapshotChunk) -> None:
        """Receive a chunk. Skip a snapshot of entries already committed here (finding 5)."""
        if not self.heed_leader(node, m.term):
            return
        if m.index <= self.commit:
            self._answer_snapshot(node, m.index, m.size, done=True)
            return
        marker = SnapshotMarker(m.index, m.index_term, m.name, m.size, m.crc)
        term = self.term

        def answer(offset: int) -> None:
            if self.term == term:
                self._answer_snapshot(node, m.index, offset, done=False)
                self.host.wake()

        def installed() -> None:
            if self.term == term:
                self._answer_snapshot(node, m.index, m.size, done=True)

        def whole(finished: SnapshotMarker) -> None:
            with self.or_stop():
                self._give_up_installing()
                self._coming = Installation(finished, self.snapshots, self.machine, installed)
                self.host.wake()

        def unknown(error: UnknownFormat) -> None:
            self.stop_process(error)

        self._receiver.chunk(marker, m.offset, m.data, answer, whole, unknown)

    def _answer_snapshot(self, node: PeerNode, index: int, offset: int, *, done: bool) -> None:
        answer = msg.SnapshotAnswer(term=self.term, round=0, index=index, offset=offset, done=done)
        self.send_durable(node, answer)

    def _go_on_installing(self, coming: Installation) -> None:
        """Load one slice of the leader's snapshot, and install it after the last slice."""
        self.host.wake()
        # A node that cannot load the leader's state must not keep running as if it were current.
        with self.or_stop():
            # The snapshot is unnecessary if its entries have arrived meanwhile.
            if coming.marker.index > self.commit and self.role != LEADER:
                prepared = coming.go_on(self.now)
                if prepared is None:
                    return
                self._install(coming.marker, coming.meta, prepared)
            self._give_up_installing()
            coming.done()

    def _give_memory_back(self, leaving: Iterator[None]) -> None:
        """Free one slice of the state that a snapshot has replaced."""
        if sum(1 for _ in slice_of(leaving, self.now)):
            self.host.wake()
        else:
            self._leaving = None

    def _give_up_installing(self) -> None:
        if self._coming is not None:
            self._coming.close()
            self._coming = None

    def _install(self, marker: SnapshotMarker, meta: SnapshotMeta, prepared: Any) -> None:
        """Switch to a verified, durable snapshot; keep matching later entries (findings 4-6)."""
        self._leaving = chain(self._leaving or (), self.machine.become(prepared))
        keep = self.term_at(marker.index) == marker.term
        self.log.mark_snapshot(marker)
        self.log.reset(marker.index, marker.term, keep)
        self.needs = self.log.position
        self._marked = (self.log.position, marker)
        self.applied = marker.index
        self.packed = (marker.index, self.machine.revision)
        self.set_commit(marker.index)
        self.behind_snapshot, self.apply_time = 0, 0.0
        self.restore_history(marker.index, meta.configuration, keep=keep)
        self.counters["installs"] += 1
        self.passed_over(marker.index)
        self.host.installed()

    def on_snapshot_answer(self, node: PeerNode, m: msg.SnapshotAnswer) -> None:
        """Continue the transfer, or resume appends if the follower has installed the snapshot."""
        if m.term != self.term or self.role != LEADER or node not in self.next_index:
            return
        if self.same_folder(node):
            self.heard[node] = self.now()
        self._sender.answered(node.id, m.index, m.offset, done=m.done)
        if m.done:
            self.next_index[node] = max(self.next_index[node], m.index + 1)
