"""Stand-in for a Raft node, which applies proposals at once and fails on demand."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Literal

from raftcoord.consensus.raft.pending import Done, Outcome, refused, unknown
from raftcoord.consensus.status import NodeStatus, PeerStatus
from raftcoord.machine.machine import Applied, Machine
from raftcoord.server.operations.leader.duties import advance_payload

Fault = Literal[
    "no-leader", "overloaded", "storage-full", "no-disk", "lost", "answer-lost", "silent"
]
"""Fault injected into a proposal.

- `no-leader`, `overloaded`, `storage-full`, `no-disk`: rejected.
- `lost`: not executed, and reported as unknown.
- `answer-lost`: executed, and reported as unknown.
- `silent`: executed, and never reported.
"""


class LocalNode:
    """The node interface that the gateway uses, for a cluster of one member.

    Attributes:
        faults: one fault for each of the next proposals.
        time: cluster time in milliseconds.
        cluster: name of the cluster.
        address: `host:port` of the HTTP server; the port is 0 until one is bound.
        applied: current revision.
    """

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.cluster = "test"
        self.address = "127.0.0.1:0"
        self.applied = 0
        self.term = 1
        self.time = 1_000
        self.has_leader = True
        self.faults: deque[Fault] = deque()
        self.on_applied: Callable[[int, Applied], None] = lambda revision, applied: None
        self.on_advance: Callable[[float], None] = lambda seconds: None
        self.before_turn: Callable[[], None] = lambda: None

    def wake(self) -> None:
        """Schedule a turn before the event loop sleeps again."""
        asyncio.get_running_loop().call_soon(self.before_turn)

    @property
    def leads(self) -> bool:
        return self.has_leader

    @property
    def cluster_time(self) -> int:
        return max(self.time, self.machine.clock)

    has_time_ceiling = is_time_current = True

    def confirm_time(self, done: Callable[[], None]) -> None:
        done()

    def note_round_trip(self, began: float) -> None:
        """Do nothing: this node's time is exact."""

    @property
    def time_ceiling(self) -> int:
        return self.cluster_time

    def propose(
        self,
        payload: bytes,
        done: Done,
        *,
        priority: bool = False,
        mark: str = "",
    ) -> None:
        asyncio.get_running_loop().call_soon(self._process, payload, done)

    def _process(self, payload: bytes, done: Done) -> None:
        fault = self.faults.popleft() if self.faults else None
        if not self.has_leader:
            done(refused("no-leader"))
        elif fault in ("no-leader", "overloaded", "storage-full", "no-disk"):
            done(refused(fault))
        elif fault == "lost":
            done(unknown("the proposal was lost"))
        else:
            report: Done = done
            if fault == "answer-lost":
                report = lambda outcome: done(unknown("the answer was lost"))  # noqa: E731
            elif fault == "silent":
                report = lambda outcome: None  # noqa: E731
            self.append(payload, report)

    def append(self, payload: bytes, done: Done = lambda outcome: None) -> None:
        """Apply an entry as if it had been committed."""
        index = self.machine.applied + 1
        applied = self.machine.apply(index, self.term, self.time, payload)
        self.applied = self.machine.revision
        done(Outcome("applied", index, applied.reply, revision=self.applied))
        self.on_applied(self.applied, applied)

    def advance(self, milliseconds: int) -> None:
        """Move cluster time forward and fire the expired timers."""
        self.time += milliseconds
        self.on_advance(milliseconds / 1000)
        due = self.machine.next_deadline()
        while due is not None and due <= self.time:
            self.append(advance_payload(self.term))
            due = self.machine.next_deadline()

    def read_barrier(self, done: Callable[[int | None], None]) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(lambda: done(self.applied if self.has_leader else None))

    def status(self) -> NodeStatus:
        known = self.machine.levels.highest
        return NodeStatus(
            id="n1",
            cluster=self.cluster,
            role="leader" if self.has_leader else "follower",
            leader="n1" if self.has_leader else None,
            leader_http=self.address if self.has_leader else None,
            term=self.term,
            revision=self.applied,
            commit=self.applied,
            last=self.applied,
            ready=self.has_leader,
            full=False,
            time=self.time,
            level=self.machine.level,
            known=known,
            peers={},
            counters={"elections": 1},
            own=PeerStatus(True, True, "127.0.0.1:0", self.address, lag=0, level=known),
        )
