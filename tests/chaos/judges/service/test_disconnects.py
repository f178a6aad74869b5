"""The judges of request limits and client disconnects."""

from __future__ import annotations

from collections import deque
from types import SimpleNamespace
from typing import Any

import pytest

from chaos.history import Invoke, Result
from chaos.simulation.cluster.sizes import Sizes
from chaos.simulation.judges.service.disconnects import Disconnects
from chaos.simulation.judges.service.limits import Limits
from chaos.simulation.violation import Violation
from raftcoord.commands import AcquireLock, Envelope, ReleaseLock, encode
from raftcoord.commands.access import NOBODY
from raftcoord.machine.machine import Machine

HUNG_UP = "no answer within 0.100 s"


class Harness:
    """Stub of node n1 with a real state machine and one client."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.submissions: dict[int, None] = {}
        self.acquires: dict[int, Any] = {}
        load = _Submissions(self.submissions)
        gateway = SimpleNamespace(
            is_open=True,
            submissions=load,
            acquires=_Acquires(self.acquires),
            reads=SimpleNamespace(_waiting=0, _in_flight=0),
        )
        queue = SimpleNamespace(_queues=(deque[int](), deque[int]()))
        node = SimpleNamespace(raft=SimpleNamespace(proposals=SimpleNamespace(queue=queue)))
        self.member = SimpleNamespace(
            gateway=gateway, machine=self.machine, node=node, paused=False, stopping=False
        )
        net = SimpleNamespace(loss=0, loss_reset=0, _cuts={}, _slow={}, _narrow={})
        self.process = SimpleNamespace(blocked=False)
        self.world = SimpleNamespace(
            hosts={"n1": self.member},
            members={"n1": self.member},
            sizes=Sizes(),
            loop=SimpleNamespace(net=net, _hosts={"n1": self.process}),
        )
        self.waits, self.limits = Disconnects(), Limits()
        for judge in (self.waits, self.limits):
            judge.began(self.world)
        self.waits.started(0.0, "n1", 1)
        self.index = 0

    def request(self, owner: str, time: float, why: str | None = HUNG_UP) -> None:
        """Request lock "x" and disconnect, unless `why` is None."""
        arguments = {"name": "x", "owner": owner, "ttl": 9.0, "wait": 5.0}
        line = Invoke(0, f"c-{owner}-{time}", "c", "n1", "lock.acquire", arguments)
        self.waits.invoked(time, line)
        outcome = "ok" if why is None else "unknown"
        self.waits.completed(time + 0.1, Result(1, line.id, outcome, why=why))

    def apply(self, command: Any, time: float) -> None:
        """Apply an entry on the node."""
        self.index += 1
        payload = encode(Envelope("n1", 1, self.index, self.index, "", command))
        applied = self.machine.apply(self.index, 1, 0, payload)
        arguments = (time, "n1", self.index, 1, 0, payload, applied, self.machine)
        self.waits.applied(*arguments)
        self.limits.applied(*arguments)

    def run_ticks(self, *times: float) -> None:
        """Call the judge's `tick` at each of these times."""
        for time in times:
            self.waits.tick(time, self.world)


class _Submissions(dict[int, None]):
    gateway, boot, _next = "n1", 1, 1

    def __init__(self, still: dict[int, None]) -> None:
        self._open = still
        self._load = [0, 0]

    def __len__(self) -> int:
        return len(self._open)


class _Acquires:
    def __init__(self, waits: dict[int, Any]) -> None:
        self._waits = waits
        self.cancel_retries = 0

    def __len__(self) -> int:
        return len(self._waits)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_cancelled_wait_is_valid(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.run_ticks(1.5, 3.5)
    assert harness.waits.left == 1


def test_abandoned_wait_stays_queued(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.run_ticks(1.5, 2.0, 3.0)
    with pytest.raises(Violation, match="me waits for x at n1 after disconnecting at 1"):
        harness.run_ticks(3.5)


def test_pending_commands_defer_the_check(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.submissions[7] = None
    harness.run_ticks(3.5, 4.0, 9.0)
    assert harness.waits.left == 0


def test_delayed_disconnect_is_exempt(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.world.loop.net._cuts = {("c", "n1"): 1}
    harness.run_ticks(3.5)
    harness.waits.fault(3.6, "late_bytes", "")
    harness.world.loop.net._cuts = {}
    harness.run_ticks(4.0, 9.0)


def test_healed_node_gets_time_to_notice(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.world.loop.net._cuts = {("c", "n1"): 1}
    harness.run_ticks(1.5, 2.5, 3.5)
    harness.world.loop.net._cuts = {}
    harness.run_ticks(4.0, 5.0)
    with pytest.raises(Violation, match="me waits for x at n1 after disconnecting at 1"):
        harness.run_ticks(5.5)


def test_pending_cancel_retry_defers_the_check(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.member.gateway.acquires.cancel_retries = 1
    harness.run_ticks(3.5, 4.0)
    harness.member.gateway.acquires.cancel_retries = 0
    with pytest.raises(Violation, match="me waits for x"):
        harness.run_ticks(4.5)


def test_restarted_node_is_exempt(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.waits.started(2.0, "n1", 2)
    harness.run_ticks(3.5, 4.0, 9.0)


def test_grant_that_may_have_been_answered(harness: Harness) -> None:
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000), 1.09)
    harness.run_ticks(3.5, 4.0)


def test_grant_after_a_known_disconnect(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.05)
    harness.submissions[7] = None
    harness.run_ticks(3.5)
    harness.apply(ReleaseLock("x", "other", 1), 3.6)
    harness.submissions.clear()
    with pytest.raises(Violation, match="me holds x at n1 after disconnecting at 1"):
        harness.run_ticks(4.0)


def test_reused_owner_name_is_exempt(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.request("me", 1.0)
    harness.request("me", 2.0, why=None)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 2.05)
    harness.run_ticks(3.5, 4.5)


def wait_of(harness: Harness, seq: int, owner: str, *, cancelling: bool = False) -> None:
    command = AcquireLock("x", owner, ttl=9_000, wait=5_000)
    harness.acquires[seq] = SimpleNamespace(
        caller=NOBODY, queued=True, cancelling=cancelling, outcome=None, command=command, seq=seq
    )


def test_local_waiter_must_be_in_the_replicated_queue(harness: Harness) -> None:
    harness.apply(AcquireLock("x", "other", ttl=9_000), 1.0)
    harness.apply(AcquireLock("x", "me", ttl=9_000, wait=5_000), 1.0)
    wait_of(harness, 2, "me")
    wait_of(harness, 9, "stopping", cancelling=True)
    harness.run_ticks(1.5)
    harness.apply(ReleaseLock("x", "other", 1), 1.6)
    with pytest.raises(Violation, match="n1 lets me wait for x outside any queue"):
        harness.run_ticks(2.0)


def test_bounds_of_requests(harness: Harness) -> None:
    submissions = harness.member.gateway.submissions
    harness.world.sizes = Sizes(in_flight=2, waiting=2, queue=2, window=4)
    harness.limits.began(harness.world)
    harness.apply(AcquireLock("x", "a", ttl=1), 1.0)
    assert harness.limits.met == set()
    submissions._load[0] = 2
    harness.submissions.update({seq: SimpleNamespace(seq=seq) for seq in (1, 4)})
    harness.limits.resolved(1.0, "n1", b"", "applied", 1)
    assert harness.limits.met == {"pending commands", "request numbers in use"}
    harness.member.node.raft.proposals.queue._queues[1].extend((1, 2, 3))
    with pytest.raises(Violation, match="n1 has 3 proposals; the limit is 2"):
        harness.limits.barrier(1.0, "n1", 0.5, 1)
