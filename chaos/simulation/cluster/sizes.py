"""Randomized limits, small enough for a short run to reach them (like FoundationDB's knobs).

Some are process settings. The others are module constants that `in_force` patches during a run.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from unittest.mock import patch

import msgspec
from msgspec import Struct

from raftcoord.commands import BudgetBounds, KeyBounds, TransactionBounds, bounds
from raftcoord.consensus.raft import proposals, snapshot_transfer
from raftcoord.consensus.rules import digests
from raftcoord.consensus.settings import CoreSettings
from raftcoord.consensus.transport import frames
from raftcoord.machine.keys import history
from raftcoord.machine.store import deadlines, sorted_keys
from raftcoord.machine.store import snapshot as snapshot_format
from raftcoord.server.flow import start_queue
from raftcoord.server.gateway import pending_commands


class Sizes(Struct, frozen=True):
    """Limits and buffer sizes of one run.

    Args:
        segment: bytes per journal segment.
        snapshot: journal bytes that trigger a snapshot.
        keep: log entries kept after a snapshot.
        chunk: bytes per snapshot chunk, and per frame of rows.
        batch: bytes per append.
        read_buffer: bytes per peer connection; a larger frame gets a buffer of its own.
        checkpoint: entries between digest comparisons.
        in_flight: pending commands per gateway.
        waiting: waiting acquires per gateway, and separately waiting reads.
        queue: queued proposals per member and priority.
        window: request numbers that a gateway may use above its lowest open one.
        starts: requests that a node starts per turn.
        start_bytes: size of the queue in which the others wait.
        retention: milliseconds for which a decided transaction is kept.
        tracked: bytes for all transactions.
        results: bytes for the results of one transaction.
        feed: events that are kept for watches.
        stale_timers: moved or cancelled deadlines from which the machine rebuilds its heap.
        sorted_chunk: keys per chunk of an ordered table's index.
        key_history: changes of keys that are kept for watches and lists.
        key_history_bytes: default size of those changes.
    """

    segment: int = 1 << 14
    snapshot: int = 16 << 10
    keep: int = 40
    chunk: int = snapshot_transfer.CHUNK
    batch: int = CoreSettings.batch
    read_buffer: int = frames.BUFFER
    checkpoint: int = digests.CHECKPOINT
    in_flight: int = 4_096
    waiting: int = 16_384
    queue: int = 20_000
    window: int = pending_commands.WINDOW
    starts: int = start_queue.STARTS_PER_TURN
    start_bytes: int = start_queue.CAPACITY
    retention: int = TransactionBounds.RETENTION
    tracked: int = BudgetBounds.MEMORY_LIMITS["transactions"]
    results: int = TransactionBounds.STEP_RESULTS_BYTES
    feed: int = bounds.FEED
    stale_timers: int = deadlines.SLACK
    sorted_chunk: int = sorted_keys.CHUNK
    key_history: int = KeyBounds.KEY_HISTORY
    key_history_bytes: int = KeyBounds.KEY_HISTORY_BYTES

    @property
    def crowded(self) -> bool:
        """Whether the request limits are low enough for the load to reach them."""
        return self.in_flight < 100

    @property
    def forgetful(self) -> bool:
        """Whether transaction retention can expire during a run."""
        return self.retention < 60_000

    @contextmanager
    def in_force(self) -> Iterator[None]:
        """Patch the server's constants for the duration of the block."""
        stored = bounds.STORED_ANSWERS - pending_commands.WINDOW + self.window
        limits = BudgetBounds.MEMORY_LIMITS | {"transactions": self.tracked}
        constants = (
            (proposals, "CHECKPOINT", self.checkpoint),
            (snapshot_transfer, "CHUNK", self.chunk),
            (bounds, "STORED_ANSWERS", stored),
            (bounds, "FEED", self.feed),
            (frames, "BUFFER", self.read_buffer),
            (frames, "_COMPACT", self.read_buffer // 16),
            (deadlines, "SLACK", self.stale_timers),
            (sorted_keys, "CHUNK", self.sorted_chunk),
            (pending_commands, "WINDOW", self.window),
            (start_queue, "STARTS_PER_TURN", self.starts),
            (start_queue, "CAPACITY", self.start_bytes),
            (TransactionBounds, "RETENTION", self.retention),
            (TransactionBounds, "STEP_RESULTS_BYTES", self.results),
            (BudgetBounds, "MEMORY_LIMITS", limits),
            (KeyBounds, "KEY_HISTORY", self.key_history),
            (KeyBounds, "KEY_HISTORY_BYTES", self.key_history_bytes),
            (history, "BYTES_PER_CHANGE", 8),  # the workloads' values are small
            (BudgetBounds, "MEMORY_LIMIT_MIN", 1),
            (snapshot_format, "FRAME_BYTES", self.chunk),
        )
        with ExitStack() as stack:
            for owner, name, value in constants:
                stack.enter_context(patch.object(owner, name, value))
            yield

    def widen_window(self) -> Sizes:
        """Put the product's window in force for the rest of `in_force`, and return the new sizes.

        A command may stay open for its whole timeout, as when a leader rejects its retries. The
        product then has thousands of request numbers left for renewals, and a small window two.
        """
        wide = msgspec.structs.replace(self, window=Sizes().window)
        vars(bounds)["STORED_ANSWERS"] += wide.window - pending_commands.WINDOW
        pending_commands.WINDOW = wide.window
        return wide


_CHUNKS = (snapshot_transfer.CHUNK, 512, 2_048)
_CHECKPOINTS = (digests.CHECKPOINT, 32, 100)
_SNAPSHOTS = ((16 << 10, 40), (16 << 10, 40), (3 << 10, 6))
_RETENTIONS = (TransactionBounds.RETENTION, TransactionBounds.RETENTION, 2_000)
_KEY_HISTORIES = (KeyBounds.KEY_HISTORY, 100, 24)
_KEY_HISTORY_BYTES = (KeyBounds.KEY_HISTORY_BYTES, 4_000, 1_500)
_CROWDED = 0.2
"""Share of seeds with very low request limits."""


def sizes_of(seed: int, given: dict[str, int]) -> Sizes:
    """Draw a seed's sizes, overridden by `given`. Raises TypeError for an unknown field."""
    rng = Random(f"{seed}/sizes")
    snapshot, keep = rng.choice(_SNAPSHOTS)
    drawn = {
        "snapshot": snapshot,
        "keep": keep,
        "chunk": rng.choice(_CHUNKS),
        "checkpoint": rng.choice(_CHECKPOINTS),
        "retention": rng.choice(_RETENTIONS),
    }
    crowded = {
        "in_flight": rng.randint(2, 4),
        "waiting": rng.randint(2, 4),
        "queue": rng.randint(2, 4),
        "window": rng.choice((8, 64)),
    }
    if rng.random() < _CROWDED:
        drawn |= crowded
    drawn["key_history"] = rng.choice(_KEY_HISTORIES)
    drawn["key_history_bytes"] = rng.choice(_KEY_HISTORY_BYTES)
    return msgspec.structs.replace(Sizes(), **{**drawn, **given})
