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
from raftcoord.consensus.raft.retention import Retention
from raftcoord.consensus.raft.snapshot_transfer import SnapshotReceiver, SnapshotSender
from raftcoord.consensus.rules.membership import encode_configuration
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import SnapshotMeta, Snapshots
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.errors import UnknownFormat

_log = logging.getLogger("raftcoord.consensus")

MAX_REPLAY_COMMANDS = 200_000
"""Commands after which a snapshot is due, however large the state is. A restart replays this many
in 5 to 10 seconds.
"""
REPLAY_SECONDS = 1.0
"""Seconds spent applying entries after which the next snapshot is due: a restart applies them
again. Bytes do not show it: an entry that takes 64 locks has 900 bytes and costs as much as 16."""
LOADED_PER_SECOND = 50_000_000
"""Bytes of a snapshot that a restart loads per second. Replay may take as long as loading, so that
large snapshots are written less often: with a million locks after 2 seconds of applying."""
APPLY_PER_SNAPSHOT = 2.0
"""Replay may also take this multiple of the time that the previous snapshot took. Otherwise a slow
node with a large state would spend more time on snapshots than on applying entries."""
MEASURE_INTERVAL: Final = 2.0
"""Seconds between measurements of the free disk space."""
SLICE: Final = 0.005
"""Maximum seconds of installation work per turn."""
MAX_YIELDS: Final = 32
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
        self._work = machine.prepare(self._chunks)

    def advance(self, now: Callable[[], float]) -> Any:
        """Run one slice. Return the argument for `StateMachine.become`, or None if unfinished."""
        return next((made for made in slice_of(self._work, now) if made is not None), None)

    def close(self) -> None:
        """Close the file."""
        self._chunks.close()


def slice_of(work: Iterator[Any], now: Callable[[], float]) -> Iterator[Any]:
    """Yield the results of as many steps as fit into one turn."""
    until = now() + SLICE
    for result in islice(work, MAX_YIELDS):
        yield result
        if now() >= until:
            return


class Snapshotter:
    """Scheduler of one member's snapshot work.

    Attributes:
        damaged: the last snapshot whose file was found to be damaged.
    """

    def __init__(self, core: Core, elections: Elections, proposals: Proposals) -> None:
        self._core = core
        self._elections = elections
        self._proposals = proposals
        self.damaged: SnapshotMarker | None = None
        self._writing = False
        self._retry_at = 0.0
        self.apply_time = 0.0
        self._write_time = 0.0
        self._marked: tuple[int, SnapshotMarker] | None = None
        self._requests: list[tuple[int, Callable[[SnapshotMarker | None], None]]] = []
        self._installation: Installation | None = None
        self._old_state: Iterator[None] | None = None
        self.sender = SnapshotSender(core.environment, core.snapshots, self._send_chunk)
        self.retention = Retention(core, self.sender)
        self._measure_at = 0.0
        self._receiver = SnapshotReceiver(core.environment, core.snapshots)

    def maintain(self) -> None:
        """Compact the log, continue an installation, and serve requests for a snapshot."""
        core = self._core
        if self._marked is not None and self._marked[0] <= core.log.synced:
            marker = self._marked[1]
            self._marked = None
            self._compact(marker)
        if self._installation is not None:
            self._continue_install(self._installation)
        elif self._old_state is not None:
            self._free_old_state(self._old_state)
        if self._requests:
            self._serve_requests()
        if self._writing:
            core.crowding = self.retention.crowding()

    def take_snapshot_if_due(self) -> None:
        """Take a snapshot if the log has grown long. Call this after entries were applied."""
        core = self._core
        if (
            (core.bytes_since_snapshot >= core.settings.snapshot_bytes and self._is_log_large())
            or (self.apply_time >= REPLAY_SECONDS and self._is_replay_slow())
            or core.machine.revision - core.last_snapshot[1] >= MAX_REPLAY_COMMANDS
        ):
            self.take_snapshot()

    def _is_log_large(self) -> bool:
        """Return whether the log has outgrown the last snapshot, or its share of the limit."""
        allowed = min(self.retention.last_snapshot_size(), self.retention.limit // 4)
        return self._core.bytes_since_snapshot >= allowed

    def _is_replay_slow(self) -> bool:
        """Return whether replaying the log would cost more than a snapshot does."""
        core = self._core
        loading = self.retention.last_snapshot_size() / LOADED_PER_SECOND
        caught_up = core.applied == core.commit  # do not interrupt the replay after a restart
        return caught_up and self.apply_time >= max(loading, APPLY_PER_SNAPSHOT * self._write_time)

    def _compact(self, marker: SnapshotMarker) -> None:
        """Remove the entries and snapshots that a durably marked snapshot has replaced."""
        core = self._core
        kept_from = self.retention.kept_from(marker.index)
        if kept_from > core.log[0][1]:
            core.log.forget(kept_from)
        core.history.forget(core.log[0][1])
        keep = {marker.name, *self.sender.in_use()}
        core.environment.run(lambda: core.snapshots.sweep(keep), self._swept, lane="bulk")

    def check_space(self) -> None:
        """Follow the free disk space and the budget. The driver calls this periodically."""
        core = self._core
        core.log.retry_allocation()
        if self._writing or self._marked is not None:
            return  # a measurement would count the new snapshot twice: as a file and as reserve
        if core.now() >= self._measure_at:
            self._measure_at = core.now() + MEASURE_INTERVAL
            core.log.measure_disk()
        self.retention.update()
        if core.log.snapshot is not None and self.retention.keeps_too_much():
            self._compact(core.log.snapshot)
        if core.log.full:
            self.take_snapshot()
        self.take_snapshot_if_due()  # an idle node may have failed to write the last one

    def snapshot_with(self, index: int, done: Callable[[SnapshotMarker | None], None]) -> None:
        """Call `done` with a snapshot that includes the applied `index`; None if writing fails."""
        self._requests.append((index, done))
        self._core.host.wake()

    def _serve_requests(self, *, failed: bool = False) -> None:
        marker, requests = self._intact_snapshot(), self._requests
        has = 0 if marker is None else marker.index
        self._requests = [one for one in requests if one[0] > has and not failed]
        for index, done in requests:
            if index <= has:
                done(marker)
            elif failed:
                done(None)
        if self._requests:
            self.take_snapshot()

    def _intact_snapshot(self) -> SnapshotMarker | None:
        """Return the marked snapshot, unless it is known to be damaged."""
        marker = self._core.log.snapshot
        return None if marker == self.damaged else marker

    def _swept(self, _: object, error: BaseException | None) -> None:
        if error is not None:
            _log.warning("%s: old snapshots could not be removed: %s", self._core.me, error)
        self._core.log.measure_disk()

    def take_snapshot(self) -> None:
        """Write a snapshot in a forked child, so that the loop keeps running."""
        if self._writing:
            return
        core = self._core
        marker = self._intact_snapshot()
        fresh = marker is None or marker.index < core.applied
        if not fresh or core.now() < self._retry_at or core.applied == 0:
            return
        term = core.term_at(core.applied)
        if term is None:
            return
        self._writing = True
        behind, apply_time = core.bytes_since_snapshot, self.apply_time
        revision, began = core.machine.revision, core.now()
        meta = SnapshotMeta(
            cluster=core.log.cluster,
            index=core.applied,
            term=term,
            configuration=encode_configuration(core.history.at(core.applied)),
            clock=core.applied_time,
        )
        name = Snapshots.name(meta.index, meta.term, core.log.snapshot)

        def written(status: int) -> None:
            if status != 0:
                known = 0 < status < FAILED
                why = strerror(status) if known else f"the child process exited with {status}"
                described(None, OSError(status, why))
                return
            core.environment.run(lambda: core.snapshots.describe(name), described, lane="bulk")

        def described(marker: SnapshotMarker | None, error: BaseException | None) -> None:
            with core.stop_on_error():
                finish(marker, error)

        def finish(marker: SnapshotMarker | None, error: BaseException | None) -> None:
            self._writing, core.crowding = False, None
            if error is not None or marker is None:
                self._retry_at = core.now() + 5.0
                _log.warning("%s: no snapshot was written: %s", core.me, error)
                self._serve_requests(failed=True)
                return
            core.bytes_since_snapshot = max(core.bytes_since_snapshot - behind, 0)
            self.apply_time = max(self.apply_time - apply_time, 0.0)
            self._write_time = core.now() - began
            core.counters["snapshots"] += 1
            self._mark(marker, revision)
            self._serve_requests()  # a journal's replacement takes the marker before it is written

        try:
            core.environment.fork(lambda: self._write(meta, name), written)
        except OSError as error:
            described(None, error)

    def _write(self, meta: SnapshotMeta, name: str) -> None:
        self._core.snapshots.write(meta, self._core.machine.pack(), name)

    def _mark(self, marker: SnapshotMarker, revision: int) -> None:
        core = self._core
        known = core.log.snapshot
        if known is not None and known.index > marker.index:
            return  # the leader's snapshot was installed meanwhile
        core.last_snapshot = (marker.index, revision)
        core.log.mark_snapshot(marker)
        core.required_sync = core.log.position
        self._marked = (core.log.position, marker)
        core.host.wake()

    def send_snapshot(self, node: PeerNode) -> None:
        """Start a transfer unless one is running. Appends pause meanwhile.

        If there is no snapshot, write one for a later call.
        """
        marker = self._core.log.snapshot
        if marker is None:
            self.take_snapshot()
            return
        follower = self._core.followers[node.id]
        follower.progressed_at = follower.heard_at  # it acknowledges nothing while it installs
        if not self.sender.sends_to(node.id):
            follower.catches_up_from = marker.index
            self.sender.start(node.id, marker)

    def _send_chunk(self, member: str, marker: SnapshotMarker, offset: int, data: bytes) -> None:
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
        """Receive a chunk. Skip a snapshot of entries already committed here."""
        core = self._core
        if not self._elections.accept_leader(node, m.term):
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

        def on_complete(finished: SnapshotMarker) -> None:
            with core.stop_on_error():
                self._close_install()
                self._installation = Installation(finished, core.snapshots, core.machine, installed)
                core.host.wake()

        def on_unknown_format(error: UnknownFormat) -> None:
            core.stop_process(error)

        self._receiver.chunk(marker, m.offset, m.data, answer, on_complete, on_unknown_format)

    def _answer_snapshot(self, node: PeerNode, index: int, offset: int, *, done: bool) -> None:
        answer = msg.SnapshotAnswer(
            term=self._core.term, round=0, index=index, offset=offset, done=done
        )
        self._core.send_durable(node, answer)

    def _continue_install(self, installation: Installation) -> None:
        """Load one slice of the leader's snapshot, and install it after the last slice."""
        core = self._core
        core.host.wake()
        # A node that cannot load the leader's state must not keep running as if it were current.
        with core.stop_on_error():
            # The snapshot is unnecessary if its entries have arrived meanwhile.
            if installation.marker.index > core.commit and core.role != LEADER:
                prepared = installation.advance(core.now)
                if prepared is None:
                    return
                self._install(installation.marker, installation.meta, prepared)
            self._close_install()
            installation.done()

    def _free_old_state(self, old_state: Iterator[None]) -> None:
        """Free one slice of the state that a snapshot has replaced."""
        if sum(1 for _ in slice_of(old_state, self._core.now)):
            self._core.host.wake()
        else:
            self._old_state = None

    def _close_install(self) -> None:
        if self._installation is not None:
            self._installation.close()
            self._installation = None

    def _install(self, marker: SnapshotMarker, meta: SnapshotMeta, prepared: Any) -> None:
        """Switch to a verified, durable snapshot; keep matching later entries."""
        core = self._core
        assert marker.index > core.applied, "a snapshot never rolls the state back (§7)"
        self._old_state = chain(self._old_state or (), core.machine.become(prepared))
        keep = core.term_at(marker.index) == marker.term
        core.log.mark_snapshot(marker)
        core.log.reset(marker.index, marker.term, keep)
        core.required_sync = core.log.position
        self._marked = (core.log.position, marker)
        core.applied = marker.index
        core.applied_time = max(core.applied_time, meta.clock)
        core.last_snapshot = (marker.index, core.machine.revision)
        core.set_commit(marker.index)
        core.bytes_since_snapshot, self.apply_time = 0, 0.0
        core.restore_history(marker.index, meta.configuration, keep=keep)
        core.counters["installs"] += 1
        self._proposals.snapshot_installed(marker.index)
        core.host.installed()

    def on_snapshot_answer(self, node: PeerNode, m: msg.SnapshotAnswer) -> None:
        """Continue the transfer, or resume appends if the follower has installed the snapshot."""
        core = self._core
        follower = core.followers.get(node.id)
        if m.term != core.term or core.role != LEADER or follower is None:
            return
        if core.same_incarnation(node):
            follower.heard_at = core.now()
        self.sender.acknowledge(node.id, m.index, m.offset, done=m.done)
        if m.done:
            follower.next_index = max(follower.next_index, m.index + 1)
            follower.check(core.log.last_index)
