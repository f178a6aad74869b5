"""Transfer of snapshot files from the leader to a follower (§7).

The file is sent unmodified, in bounded chunks with a few in flight. Reads and writes run in the
bulk lane. The receiver verifies the whole file before it confirms the snapshot, and discards a file
that fails verification (finding 6).
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import UnknownFormat

CHUNK = 128 << 10
WINDOW = 4
PAUSE = 0.5
"""Seconds before a failed transfer is retried."""


class Send(Protocol):
    """Callback that sends one chunk to a member."""

    def __call__(self, member: str, marker: SnapshotMarker, offset: int, data: bytes) -> None: ...


@dataclass
class _Shipment:
    marker: SnapshotMarker
    read: int = 0
    acknowledged: int = 0
    reading: bool = False


class SnapshotSender:
    """The leader's side: at most one transfer per member."""

    def __init__(self, edges: Environment, snapshots: Snapshots, send: Send) -> None:
        self._edges = edges
        self._snapshots = snapshots
        self._send = send
        self._shipments: dict[str, _Shipment] = {}
        self._not_before: dict[str, float] = {}

    def in_use(self) -> set[str]:
        """Return the names of the files being sent."""
        return {shipment.marker.name for shipment in self._shipments.values()}

    def sends_to(self, member: str) -> bool:
        """Return whether a transfer to the member is in progress."""
        return member in self._shipments

    def start(self, member: str, marker: SnapshotMarker) -> None:
        """Start a transfer, unless one to this member has just failed."""
        if self._edges.monotonic() < self._not_before.get(member, 0.0):
            return
        self._not_before.pop(member, None)
        shipment = _Shipment(marker)
        self._shipments[member] = shipment
        self._go_on(member, shipment)

    def stop(self, member: str) -> None:
        """Cancel the transfer to a member."""
        self._shipments.pop(member, None)
        self._not_before.pop(member, None)

    def stop_all(self) -> None:
        """Cancel all transfers."""
        self._shipments.clear()

    def answered(self, member: str, index: int, offset: int, *, done: bool) -> None:
        """Handle a member's response, which requests the file from `offset` on."""
        shipment = self._shipments.get(member)
        if shipment is None or shipment.marker.index != index:
            return
        if done:
            del self._shipments[member]
        elif offset <= shipment.acknowledged:
            # The follower lost the file or has no space for it: pause before retrying.
            del self._shipments[member]
            self._not_before[member] = self._edges.monotonic() + PAUSE
        else:
            shipment.acknowledged = offset
            self._go_on(member, shipment)

    def _go_on(self, member: str, shipment: _Shipment) -> None:
        ahead = shipment.read - shipment.acknowledged
        if shipment.reading or shipment.read >= shipment.marker.size or ahead >= WINDOW * CHUNK:
            return
        shipment.reading = True
        offset = shipment.read

        def done(data: Any, error: BaseException | None) -> None:
            shipment.reading = False
            if self._shipments.get(member) is not shipment:
                return
            if error is not None or not data:
                del self._shipments[member]
                return
            shipment.read = offset + len(data)
            self._send(member, shipment.marker, offset, data)
            self._go_on(member, shipment)

        self._edges.run(
            lambda: self._snapshots.read(shipment.marker, offset, CHUNK), done, lane="bulk"
        )


class SnapshotReceiver:
    """The follower's side: one file at a time."""

    def __init__(self, edges: Environment, snapshots: Snapshots) -> None:
        self._edges = edges
        self._snapshots = snapshots
        self._marker: SnapshotMarker | None = None
        self._expected = 0
        self._session = 0

    def chunk(
        self,
        marker: SnapshotMarker,
        offset: int,
        data: bytes,
        answer: Callable[[int], None],
        whole: Callable[[SnapshotMarker], None],
        unknown: Callable[[UnknownFormat], None],
    ) -> None:
        """Store a chunk.

        Args:
            answer: called with the offset to request next.
            whole: called when the file is verified and durable.
            unknown: called if this build cannot read the file's format, so a retry would not help.
        """
        if offset == 0:
            # Restart even for the same file: the sender starts over after a lost connection, and
            # another leader may hold an identical file.
            self._marker, self._expected = marker, 0
            self._session += 1
        elif marker != self._marker:
            answer(0)
            return
        if offset != self._expected:
            return  # duplicate or early chunk; the response to the right one is on its way
        self._expected += len(data)
        session = self._session
        last = self._expected >= marker.size

        def work() -> SnapshotMarker | None:
            if offset == 0:
                self._snapshots.abandon()
                self._snapshots.begin(marker)
            self._snapshots.put(offset, data)
            return self._snapshots.finish() if last else None

        def done(finished: Any, error: BaseException | None) -> None:
            if session != self._session:
                return
            if isinstance(error, UnknownFormat):
                unknown(error)
            elif error is not None:
                self.abandon()
                answer(0)
            elif last:
                self._marker = None
                whole(finished)
            else:
                answer(offset + len(data))

        self._edges.run(work, done, lane="bulk")

    def abandon(self) -> None:
        """Discard the transfer in progress."""
        self._marker, self._expected = None, 0
        self._session += 1
