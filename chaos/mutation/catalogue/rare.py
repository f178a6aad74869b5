"""Mutations of rare paths: full queues, client disconnects, waits across a snapshot, chunked
snapshots, recreated rings and reads with a minimum revision.
"""

from typing import Any

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

_ROOM = {"in_flight": 4_096, "waiting": 16_384, "queue": 20_000, "window": 16_320}
_SMALL: dict[str, Any] = {"seconds": 10.0, "pause": 1.0, "http_every": 0}
_FEW = {"isolate_leader": 2, "mute": 2, "pause": 2, "kill": 1}

CROWD: dict[str, Any] = {
    **_SMALL,
    "load": 80.0,
    "faults": {"isolate_leader": 2, "kill": 1},
    "sizes": {"in_flight": 2, "waiting": 2, "queue": 2, "window": 64},
}
WINDOW: dict[str, Any] = {**CROWD, "sizes": {**_ROOM, "window": 8}}
LEFT: dict[str, Any] = {**_SMALL, "faults": _FEW, "workloads": ("leaving",), "sizes": _ROOM}
PASSED: dict[str, Any] = {
    **_SMALL,
    "seconds": 15.0,
    "pause": 0.8,
    "load": 120.0,
    "workloads": ("leaving", "locks"),
    "faults": {"isolate_leader": 3, "split": 3, "pause": 2},
    "sizes": {**_ROOM, "snapshot": 1 << 10, "keep": 3},
}
PIECES: dict[str, Any] = {
    **_SMALL,
    "load": 60.0,
    "faults": {"wipe": 2, "snapshot": 3},
    "sizes": {**_ROOM, "chunk": 512, "snapshot": 3 << 10, "keep": 6},
}
REMADE: dict[str, Any] = {**_SMALL, "faults": _FEW, "workloads": ("remade", "rings")}
FORGETFUL: dict[str, Any] = {
    **_SMALL,
    "faults": _FEW,
    "workloads": ("transactions",),
    "sizes": {**_ROOM, "retention": 1_000},
}

MUTATIONS = (
    Mutation(
        "no-bound-of-commands",
        "gateway",
        "The limit on pending commands is ignored.",
        (
            Edit(
                "server.gateway.pending_commands:PendingCommands._check_capacity",
                "is_full or span >= WINDOW",
                "span >= WINDOW",
            ),
        ),
        focus=CROWD,
    ),
    Mutation(
        "no-bound-of-numbers",
        "gateway",
        "Request numbers can exceed the deduplication window.",
        (
            Edit(
                "server.gateway.pending_commands:PendingCommands._check_capacity",
                "is_full or span >= WINDOW",
                "is_full",
            ),
        ),
        within=10,
        focus=WINDOW,
    ),
    Mutation(
        "no-bound-of-proposals",
        "proposals",
        "The limit on queued proposals is ignored.",
        (
            Edit(
                "consensus.raft.pending:ProposalQueue.put",
                "if len(queue) >= self._limit or size",
                "if size",
            ),
        ),
        focus=CROWD,
    ),
    Mutation(
        "no-bound-of-acquires",
        "gateway",
        "The limit on waiting acquires is ignored.",
        (
            Edit(
                "server.gateway.waiters:LockWaiters.is_full",
                "return len(self._waits) >= self._limit",
                "return False",
            ),
        ),
        focus=CROWD,
    ),
    Mutation(
        "no-bound-of-reads",
        "gateway",
        "The limit on waiting reads is ignored.",
        (
            Edit(
                "server.gateway.read_batcher:ReadBatcher.linearizable",
                "if limiter.is_full(load):",
                "if False:",
            ),
        ),
        focus=CROWD,
    ),
    Mutation(
        "wait-outlives-its-caller",
        "gateway",
        "A waiter is granted the lock after its client has disconnected.",
        (
            Edit(
                "server.gateway.waiters:LockWaiters._give_up",
                "wait.abandoned = True\n",
                "wait.abandoned = False\n    return\n",
            ),
        ),
        focus=LEFT,
    ),
    Mutation(
        "place-not-given-back",
        "gateway",
        "A disconnected client's wait is not cancelled in the replicated queue.",
        (
            Edit(
                "server.gateway.waiters:LockWaiters.finish",
                "self._release_abandoned(wait, outcome)",
                "pass",
            ),
        ),
        focus=LEFT,
    ),
    Mutation(
        "wait-passed-over",
        "gateway",
        "Waits that ended in entries replaced by a snapshot are never completed.",
        (
            Edit(
                "server.gateway.gateway:Gateway.resync",
                "self.acquires.resync(self._node.applied)",
                "pass",
            ),
        ),
        within=40,
        focus=PASSED,
    ),
    Mutation(
        "first-piece-taken-for-all",
        "snapshots",
        "The first chunk of a snapshot is treated as the whole file.",
        (
            Edit(
                "consensus.raft.snapshot_transfer:SnapshotReceiver.chunk",
                "last = self._expected >= marker.size",
                "last = True",
            ),
        ),
        focus=PIECES,
    ),
    Mutation(
        "version-begins-anew",
        "rings",
        "A recreated ring restarts at version 1.",
        (
            Edit(
                "machine.rings.rings:Rings._make",
                'self._store.counters.get("ring", 0) + 1',
                "1",
            ),
        ),
        within=10,
        focus=REMADE,
    ),
    Mutation(
        "settings-not-changed",
        "rings",
        "Changing a ring's settings increments its version but has no effect.",
        (
            Edit(
                "machine.rings.rings:Rings.put",
                "self._next(name, Ring(settings, ",
                "self._next(name, Ring(ring.settings, ",
            ),
        ),
        within=10,
        focus=REMADE,
    ),
    Mutation(
        "commit-soon-forgotten",
        "transactions",
        "A commit is forgotten before all participants have acknowledged it.",
        (
            Edit(
                "machine.transactions.reads:TransactionReads._decided",
                "self._awaits_acks(number, record)",
                'decision == "abort" and self._awaits_acks(number, record)',
            ),
        ),
        focus=FORGETFUL,
    ),
    Mutation(
        "read-not-new-enough",
        "gateway",
        "A read does not wait for its minimum revision.",
        (
            Edit(
                "server.gateway.gateway:Gateway.read",
                "if min_revision:",
                "if False:",
            ),
        ),
        focus=REMADE,
    ),
    Mutation(
        "peek-under-another-revision",
        "gateway",
        "A stale read reports a revision that is one too high.",
        (
            Edit(
                "server.gateway.read_batcher:ReadBatcher.stale",
                "revision = self._reader.applied",
                "revision = self._reader.applied + 1",
            ),
        ),
        within=10,
        focus=REMADE,
    ),
)
