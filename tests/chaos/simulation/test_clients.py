"""Simulated clients: their outcomes, and the cleanup after they disconnect."""

from __future__ import annotations

from collections.abc import Coroutine, Iterator
from typing import Any

import pytest

from chaos.history import Operation
from chaos.simulation.clients.agents import SimAgent
from chaos.simulation.cluster.world import World
from chaos.simulation.profiles import PROFILES, ClientMode, replace
from chaos.workloads.driver.caller import REQUEST_TIMEOUT

IDLE = replace(PROFILES["three"], clients=0)


class Harness:
    """A cluster without background load, and one agent."""

    def __init__(self, way: ClientMode) -> None:
        self.way = way
        self.world = World(1, profile=IDLE, way=way)
        self.world.begin()
        self.world.until(lambda: self.leader is not None, 5, "a leader")
        self.agent = self.caller("c1.a")

    def caller(self, name: str, **options: Any) -> SimAgent:
        return self.world.clients.agent(name, **options)

    @property
    def leader(self) -> str | None:
        leader = self.world.leader()
        node = None if leader is None else self.world.members[leader].node
        return leader if node is not None and node.raft.proposals.is_ready() else None

    def follower(self) -> str:
        return next(name for name in self.world.alive() if name != self.leader)

    def begin(self, request: Coroutine[Any, Any, Operation]) -> Any:
        with self.world.loop.host("c1"):
            return self.world.loop.create_task(request)

    def ask(self, kind: str, **arguments: Any) -> Operation:
        task = self.begin(self.agent.ask(kind, **arguments))
        self.world.until(task.done, 20, kind)
        operation: Operation = task.result()
        return operation

    def queue(self, name: str) -> tuple[int, int]:
        """Return a lock's (holders, waiters) counts, or (-1, -1) if the members disagree."""
        seen = {
            (len(lock.holders), lock.queue)
            for member in self.world.members.values()
            if member.machine is not None
            for lock in (member.machine.locks.get(name),)
        }
        return seen.pop() if len(seen) == 1 else (-1, -1)


@pytest.fixture(params=["direct", "http", "stream"])
def sim(request: pytest.FixtureRequest) -> Iterator[Harness]:
    sim = Harness(request.param)
    yield sim
    sim.world.loop.close()


def test_answer_has_status_body_and_revision(sim: Harness) -> None:
    for node in sim.world.members:
        taken = sim.ask("lock.acquire", node=node, name=node, owner="a", ttl=30.0)
        assert (taken.outcome, taken.status) == ("ok", 200)
        assert taken.answer["holder"] == {"owner": "a"}
        assert taken.revision is not None
        assert 0 < taken.end - taken.begin < 50_000_000
    refused = sim.ask("lock.acquire", name="n1", owner="b", ttl=1.0)
    assert (refused.outcome, refused.status, refused.slug) == ("refused", 409, "lock-held")


def test_requests_of_one_connection_follow_each_other(sim: Harness) -> None:
    revisions = [sim.ask("session.open", node="n1", ttl=5.0).revision or 0 for _ in range(5)]
    assert revisions == sorted(set(revisions))
    assert sim.world.loop.net.connections("c1", "n1") == 1


def test_request_to_a_dead_node_is_never_sent(sim: Harness) -> None:
    down = sim.follower()
    sim.ask("lock.read", node=down, name="a")
    sim.world.kill(down)
    sim.world.run(0.1)  # the reset arrives
    assert sim.ask("lock.read", node=down, name="a").outcome == "never-sent"


def test_node_killed_under_a_request_leaves_its_outcome_unknown(sim: Harness) -> None:
    node = sim.follower()
    sim.ask("lock.acquire", name="a", owner="x", ttl=30.0)
    task = sim.begin(
        sim.agent.ask("lock.acquire", node=node, name="a", owner="y", ttl=1.0, wait=5.0)
    )
    sim.world.until(lambda: sim.queue("a") == (1, 1), 5, "it waits")
    sim.world.kill(node)
    sim.world.until(task.done, 1, "the operation completes")
    result: Operation = task.result()
    assert result.outcome == "unknown"
    assert result.status is None


def test_request_to_a_paused_node_times_out(sim: Harness) -> None:
    node = sim.follower()
    sim.world.pause(node)
    result = sim.ask("lock.read", node=node, name="a")
    # The kernel accepts the connection, but a stream sends nothing before its handshake.
    assert result.outcome == ("never-sent" if sim.way == "stream" else "unknown")
    assert result.end - result.begin == pytest.approx(REQUEST_TIMEOUT * 1e9, rel=0.01)


def test_node_that_is_cut_off_from_a_client_does_not_hear_it(sim: Harness) -> None:
    sim.world.loop.net.cut("c1", "n1")
    assert sim.ask("lock.acquire", node="n1", name="a", owner="x", ttl=1.0).outcome == (
        "never-sent"
    )
    sim.world.loop.net.heal("c1", "n1")
    assert sim.ask("lock.acquire", node="n1", name="a", owner="x", ttl=1.0).ok


def test_disconnect_cancels_the_wait(sim: Harness) -> None:
    sim.ask("lock.acquire", name="a", owner="x", ttl=30.0)
    hasty = sim.caller("c1.hasty", impatient=1.0)
    task = sim.begin(hasty.ask("lock.acquire", name="a", owner="y", ttl=1.0, wait=20.0))
    sim.world.until(task.done, 1, "the client disconnects")
    assert task.result().outcome == "unknown"
    sim.world.until(lambda: sim.queue("a") == (1, 0), 2, "the queue is empty")


def test_disconnect_releases_the_grant(sim: Harness) -> None:
    holder = sim.ask("lock.acquire", name="a", owner="x", ttl=30.0)
    task = sim.begin(sim.agent.ask("lock.acquire", name="a", owner="y", ttl=30.0, wait=20.0))
    sim.world.until(lambda: sim.queue("a") == (1, 1), 5, "it waits")
    # The response is in flight when the client disconnects.
    sim.begin(
        sim.caller("c1.b").ask("lock.release", name="a", owner="x", token=holder.answer["token"])
    )
    with sim.world.loop.host("c1"):
        sim.world.loop.call_soon(sim.agent.close)
    sim.world.until(task.done, 1, "the operation completes")
    sim.world.until(lambda: sim.queue("a") == (0, 0), 3, "the grant is released")


def test_http_clients_bypass_aiohttp() -> None:
    sim = Harness("http")
    sim.ask("lock.acquire", node="n1", name="a", owner="x", ttl=1.0)
    process = sim.world.members["n1"].process
    assert process is not None
    assert process.http_server.heads is not None
    assert process.http_server.heads.served == 1


def test_operation_rate_matches_the_profile() -> None:
    world = World(2, profile=replace(PROFILES["three"], load=80.0))
    world.begin()
    world.run(10)
    assert 0.75 < sum(world.clients.counts.values()) / 800 < 1.15
