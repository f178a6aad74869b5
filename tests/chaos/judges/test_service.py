"""Violations of a node's service that no mutation reaches.

The tests share one idle simulated cluster, and report forged events about it to a judge.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any, TypeVar

import pytest

from chaos.history import Invoke, Result
from chaos.simulation.cluster.builds import OLD, ORDINARY, TOO_OLD
from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.world import World
from chaos.simulation.judges.base import Judge
from chaos.simulation.judges.service import bounds
from chaos.simulation.judges.service.callbacks import Callbacks
from chaos.simulation.judges.service.disconnects import Disconnects
from chaos.simulation.judges.service.expiry import Expiry
from chaos.simulation.judges.service.full_disks import FullDisks
from chaos.simulation.judges.service.levels import FeatureLevels
from chaos.simulation.judges.service.liveness import Liveness, settling_time
from chaos.simulation.judges.service.sagas import SagaRequests
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.runtime.determinism import deterministic
from chaos.workloads.sagas import SERVICE_URL
from raftcoord.commands import (
    AcquireLock,
    BeginTransaction,
    FoundCluster,
    OpenSession,
    RaiseLevel,
    RollbackTransaction,
)
from raftcoord.consensus.raft.core import REGULAR
from raftcoord.consensus.raft.proposals import stamp
from tests.chaos.judges.harness import Log, Step, cases, expect_violation

J = TypeVar("J", bound=Judge)

COMMITTED = BeginTransaction(
    ("a",), 9_000, "auto", votes={"a": "commit"}, callbacks={"a": "http://a.example/"}
)
REQUEST = Invoke(0, "c-1", "c", "n1", "lock.acquire", {"name": "x", "owner": "a"})
INVOKED, ANSWER = ("invoked", 7.0, REQUEST), Result(1, "c-1", "ok")


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    """Return a healthy, idle cluster. Tests must leave it unchanged."""
    world = World(1, profile=replace(PROFILES["three"], workloads=("locks",)))
    with deterministic(world.loop.time, 1):
        world.begin()
        world.run(1.0)
        settle(world)
    yield world
    world.loop.close()


@pytest.fixture
def leader(world: World) -> Any:
    return world.members[world.leader()]


def watching(world: World, judge: J) -> J:
    judge.began(world)
    return judge


RESPONSES = {
    "request is invoked twice": ([INVOKED, INVOKED], "answers", "twice"),
    "response has no request": ([("completed", 7.0, ANSWER)], "answers", "not pending"),
    "response is too late": ([INVOKED, ("completed", 21.0, ANSWER)], "answers", "took"),
    "run ends without a response": ([INVOKED, ("ended", 8.0)], "answers", "no response"),
    "healthy cluster is slow": ([("tick", 0.0), INVOKED, ("tick", 10.5)], "liveness", "waited"),
}


@cases(RESPONSES)
def test_wrong_response_is_a_violation(world: World, case: Any) -> None:
    (*before, last), name, words = case
    judge = watching(world, Liveness())
    for event, time, *line in before:
        getattr(judge, event)(time, *line or [world])
    with expect_violation(name, words):
        getattr(judge, last[0])(last[1], *last[2:] or [world])


def test_healthy_cluster_may_not_take_a_second_to_respond(world: World) -> None:
    judge = watching(world, Liveness())
    judge.tick(0.0, world)
    judge.invoked(7.0, REQUEST)
    with expect_violation("liveness", "has waited"):
        judge.tick(8.0, world)


@pytest.mark.parametrize(("ahead", "limit"), [(0, 0.5), (1, 5.5)])
def test_read_may_wait_only_for_a_future_revision(world: World, ahead: int, limit: float) -> None:
    revision = world.members[world.leader()].machine.revision + ahead
    judge = watching(world, Liveness())
    judge.tick(0.0, world)
    judge.invoked(7.0, Invoke(0, "c-1", "c", "n1", "lock.peek", {"min_revision": revision}))
    judge.tick(7.0 + limit, world)
    with expect_violation("liveness", "has waited"):
        judge.tick(7.5 + limit, world)


@pytest.fixture
def expiry(world: World) -> tuple[Log, Expiry]:
    """Return the log of a settled cluster with a session that ends in 3 s, and its judge."""
    log, liveness = Log(), watching(world, Liveness())
    liveness.tick(-settling_time(world), world)
    judge = watching(world, Expiry(log.models.deadlines, liveness))
    log.models.readers.append(judge.read)
    log.play(OpenSession(3_000))
    return log, judge


def test_late_expiry_is_a_violation(expiry: tuple[Log, Expiry]) -> None:
    with expect_violation("leases", "fires only"):
        expiry[0].play(Step(None, after=4_700))


def test_full_disk_of_one_follower_excuses_no_expiry(
    world: World, expiry: tuple[Log, Expiry], monkeypatch: pytest.MonkeyPatch
) -> None:
    follower = min(world.members.keys() - {world.leader()})
    monkeypatch.setattr(world.members[follower].disk, "capacity", 0)
    with expect_violation("leases", "fires only"):
        expiry[0].play(Step(None, after=4_700))


def test_full_disk_excuses_an_expiry_after_a_new_leaders_empty_entry(
    world: World, expiry: tuple[Log, Expiry], monkeypatch: pytest.MonkeyPatch
) -> None:
    log, judge = expiry
    with monkeypatch.context() as patch:
        patch.setattr(world.members[world.leader()].disk, "capacity", 0)
        judge.tick(1.0, world)
    unstamped = (2, 2, 0, b"")
    log.models.check(*unstamped, log.machine.apply(*unstamped), log.machine, time=6.0)
    log.play(Step(None, after=6_000))
    assert log.models.deadlines.first() is None


@pytest.mark.parametrize(("commit_delay", "is_excused"), [(0.1, False), (3.0, True)])
def test_expiry_may_wait_until_the_previous_entry_is_committed(
    expiry: tuple[Log, Expiry], commit_delay: float, is_excused: bool
) -> None:
    log, judge = expiry
    index, log.stamp = log.machine.applied + 1, 2_900
    entry = (index, 1, log.stamp, Step(None).payload(index))
    judge.appended(2.9, "n1", index, 1, b"")
    log.models.check(*entry, log.machine.apply(*entry), log.machine, time=2.9 + commit_delay)
    with nullcontext() if is_excused else expect_violation("leases", "fires only"):
        log.play(Step(None, after=2_000))
    assert log.models.deadlines.first() is None


def test_missing_expiry_is_a_violation(world: World, expiry: tuple[Log, Expiry]) -> None:
    expiry[1].tick(3.0, world)
    with expect_violation("leases", "no entry has fired"):
        expiry[1].tick(3.5, world)


def test_callback_with_the_wrong_decision_is_a_violation(world: World, leader: Any) -> None:
    log, message = Log(), {"transaction": 1, "participant": "a", "decision": "abort"}
    log.play(COMMITTED)
    with expect_violation("decisions", "the decision is commit"):
        watching(world, Callbacks(log.models.transactions)).notified(0, leader.name, message, None)


def test_overdue_callback_is_a_violation(
    world: World, leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log()
    log.play(COMMITTED)
    monkeypatch.setattr(leader.machine, "transactions", log.machine.transactions)
    monkeypatch.setattr(type(leader.node), "cluster_time", 1_000)
    with expect_violation("liveness", "was due"):
        Callbacks(log.models.transactions).ended(0.0, world)


@pytest.fixture
def undoing(world: World) -> SagaRequests:
    """Return the judge of a log with saga 1, which is aborted and not undone yet."""
    log = Log()
    saga = BeginTransaction(("a",), 9_000, callbacks={"a": f"{SERVICE_URL}a"}, ask="in_order")
    log.play(RaiseLevel(3), Step(saga, version=2), RollbackTransaction(1))
    return watching(world, SagaRequests(log.models.sagas, log.models.budget, Liveness()))


def test_list_without_an_undoing_saga_is_a_violation(undoing: SagaRequests) -> None:
    undoing.invoked(1.0, Invoke(0, "c-1", "c", "n1", "transactions.list", {"state": "undoing"}))
    answer = {"transactions": [], "next": None}
    with expect_violation("sagas", "as undoing"):
        undoing.completed(1.1, Result(1, "c-1", "ok", revision=3, answer=answer))


def test_step_that_is_never_undone_is_a_violation(
    world: World, undoing: SagaRequests, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(world.services.effects, (1, "a"), "done")
    with expect_violation("sagas", "a is done"):
        undoing.ended(1.0, world)


def test_memory_count_that_differs_from_a_recount_is_a_violation(
    world: World, leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = list(leader.machine.budget.usage())
    monkeypatch.setattr(leader.machine.budget, "usage", lambda: reversed(usage))
    with expect_violation("budget", "the leader counts"):
        Log().models.budget.ended(1.0, world)


def test_grant_after_a_known_disconnect_is_a_violation(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    judge, machine = watching(world, Disconnects()), Log().machine
    monkeypatch.setattr(world.members["n1"].machine, "locks", machine.locks)
    judge.invoked(1.0, REQUEST)
    judge.completed(1.1, Result(1, "c-1", "unknown", why="no answer within 0.1 s"))
    entry = (1, 1, 0, Step(AcquireLock("x", "a", ttl=9_000)).payload(1))
    judge.applied(AppliedEntry(4.0, "n1", *entry, machine.apply(*entry), machine))
    with expect_violation("answers", "a holds x"):
        judge.tick(4.0, world)


def test_append_to_a_full_disk_is_a_violation(
    world: World, leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    core, judge = leader.node.core, watching(world, FullDisks())
    monkeypatch.setattr(type(core.log), "full", True)
    with expect_violation("bounds", "is full"):
        judge.appended(1.0, leader.name, 9, core.term, stamp(REGULAR, 0, b"command"))


def test_table_that_grows_is_a_violation(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(bounds.LIMITS, "timers", 1)
    with expect_violation("bounds", "timers"):
        watching(world, bounds.Bounds()).tick(1.0, world)


def test_leak_is_a_violation(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(bounds.AT_REST, "timers", 1)
    with expect_violation("bounds", "is idle"):
        bounds.Bounds().ended(1.0, world)


def test_exit_as_too_old_without_a_higher_level_is_a_violation(world: World) -> None:
    with expect_violation("feature levels", "exits"):
        watching(world, FeatureLevels()).stopped(1.0, "n1", 1, TOO_OLD)


def test_second_founding_is_a_violation(
    world: World, leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(leader.machine), "level", 1)
    founding = stamp(REGULAR, 0, Step(FoundCluster(0)).payload(1))
    judge = watching(world, FeatureLevels())
    with expect_violation("feature levels", "founds"):
        judge.appended(1.0, leader.name, 9_999, leader.node.core.term, founding)


def test_level_that_does_not_rise_is_a_violation(
    world: World, leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(leader.machine), "level", 1)
    with expect_violation("feature levels", "every member supports"):
        FeatureLevels().ended(1.0, world)


def test_command_below_the_lowest_level_is_a_violation(
    world: World, leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(leader.machine), "level", OLD.highest - 1)
    command = stamp(REGULAR, 0, Step(ORDINARY).payload(1))
    judge = watching(world, FeatureLevels())
    with expect_violation("feature levels", f"needs {OLD.highest}"):
        judge.appended(1.0, leader.name, 9_999, leader.node.core.term, command)
