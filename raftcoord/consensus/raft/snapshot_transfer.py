"""Transfer of snapshot files from the leader to a follower (§7).

The file is sent unmodified, in bounded chunks with a few in flight. Reads and writes run in the
bulk lane. The receiver verifies the whole file before it confirms the snapshot, and discards a file
that fails verification. The sender then verifies its own copy.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import UnknownFormat

_log = logging.getLogger("raftcoord.consensus")

CHUNK = 128 << 10
WINDOW = 4
RETRY_DELAY = 0.5
"""Seconds before a failed transfer is retried."""


class Send(Protocol):
    """Callback that sends one chunk to a member."""

    def __call__(self, member: str, marker: SnapshotMarker, offset: int, data: bytes) -> None: ...


@dataclass
class _Transfer:
    marker: SnapshotMarker
    read: int = 0
    acknowledged: int = 0
    reading: bool = False


class SnapshotSender:
    """The leader's side: at most one transfer per member.

    Attributes:
        suspect: called with a snapshot whose file may be the reason why a transfer has failed.
    """

    def __init__(self, environment: Environment, snapshots: Snapshots, send: Send) -> None:
        self._environment = environment
        self._snapshots = snapshots
        self._send = send
        self.suspect: Callable[[SnapshotMarker], None] = lambda _: None
        self._transfers: dict[str, _Transfer] = {}
        self._not_before: dict[str, float] = {}

    def in_use(self) -> set[str]:
        """Return the names of the files being sent."""
        return {transfer.marker.name for transfer in self._transfers.values()}

    def sends_to(self, member: str) -> bool:
        """Return whether a transfer to the member is in progress."""
        return member in self._transfers

    def start(self, member: str, marker: SnapshotMarker) -> None:
        """Start a transfer, unless one to this member has just failed."""
        if self._environment.monotonic() < self._not_before.get(member, 0.0):
            return
        self._not_before.pop(member, None)
        transfer = _Transfer(marker)
        self._transfers[member] = transfer
        self._advance(member, transfer)

    def stop(self, member: str) -> None:
        """Cancel the transfer to a member."""
        self._transfers.pop(member, None)
        self._not_before.pop(member, None)

    def stop_all(self) -> None:
        """Cancel all transfers."""
        self._transfers.clear()

    def acknowledge(self, member: str, index: int, offset: int, *, done: bool) -> None:
        """Handle a member's response, which requests the file from `offset` on."""
        transfer = self._transfers.get(member)
        if transfer is None or transfer.marker.index != index:
            return
        if done:
            del self._transfers[member]
        elif offset <= transfer.acknowledged:
            # The follower lost the file, has no space for it, or has found it damaged. It verifies
            # only a whole file, so a verification here never reads more than the transfer did.
            self._fail(member, is_suspect=transfer.read >= transfer.marker.size)
        else:
            transfer.acknowledged = offset
            self._advance(member, transfer)

    def _fail(self, member: str, *, is_suspect: bool) -> None:
        """End a transfer, and pause before the next one."""
        transfer = self._transfers.pop(member)
        self._not_before[member] = self._environment.monotonic() + RETRY_DELAY
        if is_suspect:
            self.suspect(transfer.marker)

    def _advance(self, member: str, transfer: _Transfer) -> None:
        ahead = transfer.read - transfer.acknowledged
        if transfer.reading or transfer.read >= transfer.marker.size or ahead >= WINDOW * CHUNK:
            return
        transfer.reading = True
        offset = transfer.read

        def done(data: Any, error: BaseException | None) -> None:
            transfer.reading = False
            if self._transfers.get(member) is not transfer:
                return
            if error is not None or not data:
                self._fail(member, is_suspect=True)
                return
            transfer.read = offset + len(data)
            self._send(member, transfer.marker, offset, data)
            self._advance(member, transfer)

        self._environment.run(
            lambda: self._snapshots.read(transfer.marker, offset, CHUNK), done, lane="bulk"
        )


class SnapshotReceiver:
    """The follower's side: one file at a time."""

    def __init__(self, environment: Environment, snapshots: Snapshots) -> None:
        self._environment = environment
        self._snapshots = snapshots
        self._marker: SnapshotMarker | None = None
        self._expected = 0
        self._session = 0
        self._last_rejection = ""

    def chunk(
        self,
        marker: SnapshotMarker,
        offset: int,
        data: bytes,
        answer: Callable[[int], None],
        on_complete: Callable[[SnapshotMarker], None],
        on_unknown_format: Callable[[UnknownFormat], None],
    ) -> None:
        """Store a chunk.

        Args:
            answer: called with the offset to request next.
            on_complete: called when the file is verified and durable.
            on_unknown_format: called if this build cannot read the format; retries would fail.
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
                self._snapshots.begin(marker)
            self._snapshots.put(offset, data)
            return self._snapshots.finish() if last else None

        def done(finished: Any, error: BaseException | None) -> None:
            if session != self._session:
                return
            if isinstance(error, UnknownFormat):
                on_unknown_format(error)
            elif error is not None:
                self._log_rejection(f"{marker.name} from the leader is rejected: {error}")
                self.abandon()
                answer(0)
            elif last:
                self._marker = None
                on_complete(finished)
            else:
                answer(offset + len(data))

        self._environment.run(work, done, lane="bulk")

    def _log_rejection(self, text: str) -> None:
        """Log a rejection, but not its repetitions: the leader retries twice a second."""
        if text != self._last_rejection:
            self._last_rejection = text
            _log.warning("%s", text)

    def abandon(self) -> None:
        """Discard the transfer in progress."""
        self._marker, self._expected = None, 0
        self._session += 1
