"""The liveness judges: healthy clusters, isolated leaders and unanswered requests."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.history import Invoke, Result
from chaos.simulation.judges.dedup import DedupModel
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.safety.check_quorum import CheckQuorum
from chaos.simulation.judges.service import liveness
from chaos.simulation.judges.service.liveness import Liveness
from chaos.simulation.judges.service.responses import Responses
from tests.chaos.judges.harness import World, expect_violation

# Healthy clusters.


class HealthyWorld(World):
    """Stub of a world without faults."""

    def __init__(self) -> None:
        super().__init__("n1")
        self.led: str | None = "n1"

    def leader(self) -> str | None:
        return self.led

    def describe(self) -> str:
        return "as it was"


class Entries:
    """Stub of the newest entry."""

    def __init__(self, time: float, clock: int) -> None:
        self.time = time
        self.now = clock


@pytest.fixture
def calm(monkeypatch: pytest.MonkeyPatch) -> Liveness:
    """Return a judge that saw a healthy cluster from second 0 to 7."""
    monkeypatch.setattr(liveness, "is_healthy", lambda world: True)
    judge = Liveness(None, DeadlineModel())  # type: ignore[arg-type]
    for time in range(8):
        judge.tick(time, HealthyWorld())
    return judge


def acquire_request(number: str, **arguments: Any) -> Invoke:
    return Invoke(0, number, "c1", "n1", "lock.acquire", arguments)


def test_healthy_cluster_with_progress_is_valid(calm: Liveness) -> None:
    calm.invoked(7.1, acquire_request("1"))
    calm.invoked(7.1, acquire_request("2", wait=5.0))
    calm.completed(7.2, Result(0, "1", "ok"))
    calm._due.set("lease", 9_000)
    calm.read(Entries(7.5, 1_000))
    calm.tick(14.0, HealthyWorld())


def test_healthy_cluster_without_a_leader(calm: Liveness) -> None:
    world = HealthyWorld()
    world.led = None
    with expect_violation("liveness", "healthy since 0.000 and has no leader"):
        calm.tick(8.0, world)


def test_request_that_waits_in_a_healthy_cluster(calm: Liveness) -> None:
    calm.invoked(7.0, acquire_request("1"))
    with expect_violation("liveness", "lock.acquire of c1 at n1 has waited since 7.000"):
        calm.tick(10.5, HealthyWorld())


def test_lease_does_not_expire_in_a_healthy_cluster(calm: Liveness) -> None:
    calm._due.set("lease", 2_000)
    calm.read(Entries(7.0, 1_000))
    calm.tick(9.0, HealthyWorld())
    with expect_violation("leases", "lease was due at 2000 ms"):
        calm.tick(9.5, HealthyWorld())


def test_fault_restarts_the_grace_period(calm: Liveness) -> None:
    calm.invoked(7.0, acquire_request("1"))
    calm.fault(8.0, "kill", "n1")
    calm.tick(12.0, HealthyWorld())


# Isolated leaders.


class Node:
    """Stub of a node."""

    class Settings:
        class Core:
            election_max = 0.7

        core = Core()

    class Raft:
        voters = frozenset(("n1", "n2", "n3"))

    settings = Settings()
    _stopped = False

    def __init__(self) -> None:
        self.core = self.Raft()


@pytest.fixture
def world() -> World:
    """Return a world with three running members."""
    world = World("n1", "n2", "n3")
    for host in world.hosts.values():
        host.node = Node()
    return world


def test_leader_that_is_heard_by_a_majority_is_valid(world: World) -> None:
    judge = CheckQuorum()
    judge.role(1, "n1", "leader", 1)
    for time in range(1, 9):
        judge.delivered(time, "n2", "n1", time, b"x")
        judge.tick(time + 0.5, world)


def test_isolated_leader_does_not_step_down(world: World) -> None:
    judge = CheckQuorum()
    judge.role(1, "n1", "leader", 1)
    judge.delivered(1.5, "n2", "n1", 1.4, b"x")
    judge.tick(3.0, world)
    with expect_violation("liveness", "n1 still leads without contact to a majority for 1.7 s"):
        judge.tick(3.5, world)


def test_voter_change_restarts_the_timeout(world: World) -> None:
    judge = CheckQuorum()
    judge.role(1, "n1", "leader", 1)
    judge.tick(1.5, world)
    for time in range(2, 6):
        judge.delivered(time, "n2", "n1", time, b"x")
        judge.tick(time + 0.5, world)
    world.hosts["n1"].node.core.voters = frozenset(("n1", "n3"))
    for later in (6.0, 6.5, 7.0, 7.5):
        judge.tick(later, world)
    with expect_violation("liveness", "without contact"):
        judge.tick(8.0, world)


def test_stopping_leader_is_exempt(world: World) -> None:
    judge = CheckQuorum()
    judge.role(1, "n1", "leader", 1)
    world.hosts["n1"].node._stopped = True
    for time in (2, 3, 5):
        judge.tick(time, world)


def test_paused_leader_is_exempt(world: World) -> None:
    judge = CheckQuorum()
    judge.role(1, "n1", "leader", 1)
    world.hosts["n1"].paused = True
    judge.tick(5.0, world)
    world.hosts["n1"].paused = False
    judge.tick(5.5, world)


# Responses.


def test_timely_responses_are_valid() -> None:
    judge = Responses()
    judge.invoked(1, acquire_request("1"))
    judge.completed(2, Result(0, "1", "ok", 200))
    judge.invoked(1, acquire_request("2"))
    judge.stopped(2, "n1", 1, "kill")
    judge.completed(7.1, Result(0, "2", "unknown", why="no answer within 6 s"))
    judge.invoked(1, acquire_request("3"))
    judge.completed(1.2, Result(0, "3", "unknown", why="no answer within 0.2 s"))
    judge.invoked(1, acquire_request("4", wait=5))
    judge.completed(12, Result(0, "4", "unknown", why="no answer within 11 s"))
    judge.ended(20, None)


def test_healthy_node_does_not_respond() -> None:
    judge = Responses()
    judge.invoked(1, acquire_request("1"))
    with expect_violation("answers", "n1 leaves lock.acquire of c1 unanswered for 6.1"):
        judge.completed(7.1, Result(0, "1", "unknown", why="no answer within 6 s"))


def test_missing_duplicate_and_late_responses() -> None:
    judge = Responses()
    judge.invoked(1, acquire_request("1"))
    with expect_violation("answers", "1 requests have no response: 1"):
        judge.ended(9, None)
    judge.completed(2, Result(0, "1", "ok"))
    with expect_violation("answers", "is not pending"):
        judge.completed(2, Result(0, "1", "ok"))
    judge.invoked(1, acquire_request("2"))
    with expect_violation("answers", "invoked twice"):
        judge.invoked(2, acquire_request("2"))
    with expect_violation("answers", "more than 13"):
        judge.completed(15, Result(0, "2", "ok"))


def test_second_outcome_after_applied() -> None:
    judge = DedupModel()
    judge.started(0, "n1", 1)
    judge.resolved(1, "n1", b"p", "refused", 0)
    judge.resolved(1, "n1", b"p", "unknown", 0)
    judge._proposed[b"p"].applied = 1
    judge.resolved(1, "n1", b"p", "applied", 4)
    for kind in ("applied", "refused", "unknown"):
        with expect_violation("answers", "already reported as applied"):
            judge.resolved(2, "n1", b"p", kind, 4)
