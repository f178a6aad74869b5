"""`join(run=…)`: one task for each partition, and never two."""

from __future__ import annotations

import asyncio
import functools
import logging
import sqlite3
import sys
import threading
from collections import Counter
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import Any

import pytest

from raftcoord.client import GuardFailed, Malformed, Misused, Partition, Ring
from raftcoord.client.aio import partitions as async_partitions
from raftcoord.client.rings import membership, tasks
from raftcoord.client.rings.ranges import Range
from raftcoord.client.rings.serving import ServedRanges, View
from raftcoord.client.runtime import threads
from raftcoord.client.runtime.failure_log import FailureLog
from raftcoord.client.sync import rings as sync_rings
from raftcoord.contrib import sql
from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, Driver, InspectedCluster
from tests.client.members.scenes import KEYS, SlowCallback, listed, stays_true
from tests.client.members.workers import Worker

NAMES = ["acme", "globex", "initech", "umbrella"]


async def sole_worker(
    driver: Driver, partitions: Any = NAMES, **options: Any
) -> tuple[Any, Worker]:
    """Create the ring, and return its member `old` once that runs all four partitions."""
    ring, worker = driver.client.ring("r"), Worker(driver)
    await driver.call(ring.configure(partitions=partitions, handoff=True))
    member = await driver.call(ring.join("old", run=worker.run, **options))
    await driver.until(lambda: len(worker.running) == 4)
    return member, worker


@pytest.fixture
def quick_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in tasks, sync_rings, async_partitions:
        monkeypatch.setattr(module, "RESTART_DELAY", 0.01)


@pytest.mark.parametrize("partitions", [4, NAMES], ids=["numbered", "named"])
def test_next_task_begins_after_the_former_has_ended(
    driver: Driver, elsewhere: Ring, partitions: Any
) -> None:
    async def scenario(driver: Driver) -> None:
        _, old = await sole_worker(driver, partitions)
        tokens, new = dict(old.running), Worker()
        old.may_end.clear()
        elsewhere.join("new", run=new.run)
        await driver.until(lambda: len(old.revoked) == 2)
        await stays_true(driver, lambda: not new.calls)
        old.may_end.set()
        await driver.until(lambda: len(new.running) == 2)
        assert sorted(new.running) == elsewhere.members()["new"]["partitions"]
        assert old.running.keys() == tokens.keys() - new.running.keys()
        assert set(old.calls.values()) == {1}
        assert all(token > tokens[each] for each, token in new.running.items())

    driver.run(scenario)


@pytest.mark.parametrize("checks", [False, True], ids=["endless", "checking"])
def test_revoked_task_stops_and_cleans_up_although_wait_for_drops_its_cancellation(
    cluster: InspectedCluster, checks: bool
) -> None:
    started, cleaned_up = [], []

    async def fetch(partition: Any) -> None:
        await asyncio.Event.wait(partition.revoked)  # stands for a response at that moment
        for _ in range(partition.id):  # one of the partitions meets its cancellation exactly
            await asyncio.sleep(0)

    async def consume(partition: Any) -> None:
        started.append(partition.id)
        try:
            await asyncio.wait_for(fetch(partition), 600)
            if not (checks and partition.revoked.is_set()):
                await asyncio.Event().wait()
            elif sys.version_info >= (3, 12):
                await asyncio.sleep(1)  # as the manual advises, for the cancellation that follows
        finally:
            for _ in range(20):
                await asyncio.sleep(0)
            cleaned_up.append(partition.id)

    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("r")
        await ring.configure(partitions=8, handoff=True)
        member = await ring.join("m", run=consume)
        await driver.until(lambda: len(started) == 8)
        leaving = asyncio.create_task(member.leave())
        await driver.until(lambda: len(cleaned_up) == 8)
        await leaving

    AsyncDriver(cluster).run(scenario)


@pytest.mark.parametrize("ending", ["leave", "close", "drain"])
def test_ending_waits_for_the_tasks(driver: Driver, elsewhere: Ring, ending: str) -> None:
    async def scenario(driver: Driver) -> None:
        member, old = await sole_worker(driver)
        old.may_end.clear()

        async def end() -> None:
            await driver.call(getattr(driver.client if ending == "close" else member, ending)())
            assert not old.running

        other, new = driver.spawn(end), Worker()
        await driver.until(lambda: len(old.revoked) == 4)
        elsewhere.join("new", run=new.run)
        await stays_true(driver, lambda: not new.calls)
        old.may_end.set()
        await driver.join(other)
        await driver.until(lambda: len(new.running) == 4)

    driver.run(scenario)


def test_new_names_start_and_end_only_their_own_tasks(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        _, worker = await sole_worker(driver)
        version = elsewhere.configure(partitions=set(NAMES), handoff=True)
        assert elsewhere.configure(partitions=reversed(NAMES), handoff=True) == version
        names = [*NAMES[1:], "wonka"]
        elsewhere.configure(partitions=names, handoff=True)
        await driver.until(lambda: sorted(worker.running) == names)
        assert set(worker.calls.values()) == {1}

    driver.run(scenario)


def test_name_that_returns_waits_for_its_former_task(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        _, worker = await sole_worker(driver)
        worker.may_end.clear()
        elsewhere.configure(partitions=NAMES[1:], handoff=True)
        await driver.until(lambda: bool(worker.revoked))
        elsewhere.configure(partitions=[*NAMES, "wonka"], handoff=True)
        await driver.until(lambda: "wonka" in worker.running)
        await stays_true(driver, lambda: worker.calls["acme"] == 1)
        worker.may_end.set()
        await driver.until(lambda: worker.calls["acme"] == 2)

    driver.run(scenario)


def test_partition_that_left_and_returned_gets_a_task_with_the_new_token(
    driver: Driver, elsewhere: Ring
) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)  # while it runs, the member reads no assignment
        member, worker = await sole_worker(driver, on_revoked=flush.function)
        tokens = dict(worker.running)
        elsewhere.join("new", weight=0.3)
        await flush.started()
        with elsewhere.join("brief"):
            returning = elsewhere.members()["brief"]["partitions"][0]
        flush.finish.set()
        await driver.until(lambda: worker.running.get(returning, 0) > tokens[returning])
        assert worker.running[returning] == member.range_of(returning).token

    driver.run(scenario)


@pytest.mark.parametrize(
    ("seconds", "token", "expected"), [(9, 5, True), (0, 5, False), (9, 6, False)]
)
def test_function_is_called_only_with_a_live_lease_and_its_own_token(
    seconds: float, token: int, expected: bool
) -> None:
    """The background thread may not have run yet, as after a pause of the process."""

    async def may_run() -> bool:
        served = ServedRanges("r", "old")
        served.view = View(SimpleNamespace(remaining=lambda: seconds), ranges=(Range(0, 9, token),))
        log = FailureLog(logging.getLogger(__name__))
        task = tasks.PartitionTask(served, "acme", point=3, token=5, failures=log, on_end=print)
        with task.serving() as allowed:
            return allowed

    assert asyncio.run(may_run()) == expected


@pytest.mark.parametrize("cancels_all", [False, True], ids=["leave", "end of asyncio.run"])
def test_task_is_cancelled_exactly_once(cluster: InspectedCluster, cancels_all: bool) -> None:
    started, cleaned = asyncio.Event(), []

    async def fail() -> None:
        raise ValueError

    async def work(partition: Any) -> None:
        with suppress(ExceptionGroup):  # before Python 3.13, `cancelling()` then stays raised
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        started.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await partition.revoked.wait()
        for _ in range(10):
            await asyncio.sleep(0)
        cleaned.append(partition.id)

    async def worker() -> None:
        async with cluster.async_client() as client:
            await client.ring("r").configure(partitions=1, handoff=True)
            async with client.ring("r").join("old", run=work):
                await (asyncio.Event() if cancels_all else started).wait()

    async def main() -> None:
        running = asyncio.create_task(worker())
        await asyncio.wait_for(started.wait() if cancels_all else running, WAIT_TIMEOUT)

    asyncio.run(main())
    assert cleaned == [0]


@pytest.mark.parametrize("ending", ["session", "leave"])
def test_hanging_task_is_named_and_keeps_no_other_running(
    driver: Driver,
    elsewhere: Ring,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    ending: str,
) -> None:
    async def scenario(driver: Driver) -> None:
        member, worker = await sole_worker(driver)
        worker.may_end.clear()
        elsewhere.join("new", weight=0.3)
        (hanging,) = elsewhere.members()["new"]["partitions"]
        await driver.until(lambda: f"still runs the task of partition {hanging!r}," in caplog.text)
        if ending == "session":
            member._membership._lease.end("the responses to its renewals were lost")
        else:
            leaving = driver.spawn(lambda: driver.call(member.leave()))
        await driver.until(lambda: len(worker.revoked) == 4)
        worker.may_end.set()
        if ending == "session":
            await driver.until(lambda: worker.calls.total() == 7)
        else:
            await driver.join(leaving)

    monkeypatch.setattr(tasks, "WARN_AFTER", 0.01)
    driver.run(scenario)


def test_ring_shows_the_partitions_that_wait_for_a_leaving_member(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        member, old = await sole_worker(driver)
        old.may_end.clear()
        leaving, new = driver.spawn(lambda: driver.call(member.leave())), Worker()
        await driver.until(lambda: not listed(driver.cluster))
        assert driver.cluster.do(lambda server: server.machine.rings.handoff.waited_for("r"))
        elsewhere.join("new", run=new.run)
        await stays_true(driver, lambda: not new.calls)
        old.may_end.set()
        await driver.join(leaving)
        await driver.until(lambda: len(new.running) == 4)

    monkeypatch.setattr(tasks, "WARN_AFTER", 0.01)
    driver.run(scenario)


def test_member_rejoins_a_lost_ring_once_it_is_configured(
    driver: Driver,
    elsewhere: Ring,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(driver: Driver) -> None:
        _, worker = await sole_worker(driver)
        worker.may_end.clear()  # delays the rejoin
        driver.cluster.advance(60)
        await driver.until(lambda: len(worker.revoked) == 4 and not listed(driver.cluster))
        driver.request_as_operator("DELETE", "/v1/rings/r")
        worker.may_end.set()
        await driver.until(lambda: "run= needs a ring with partitions" in caplog.text)
        elsewhere.configure(partitions=NAMES, handoff=True)
        await driver.until(lambda: worker.calls.total() == 8)

    monkeypatch.setattr(membership, "RETRY_DELAY", 0.01)
    driver.run(scenario)


@pytest.mark.usefixtures("quick_restarts")
def test_function_that_raises_or_returns_is_called_again(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    calls: Counter[int] = Counter()

    def work(partition: Any) -> None:
        calls[partition.id] += 1
        if partition.id == 0:
            raise ValueError("a bad record")

    async def async_work(partition: Any) -> None:
        work(partition)
        if partition.id == 2:
            raise asyncio.CancelledError  # as from a cancelled subtask

    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("r")
        await driver.call(ring.configure(partitions=3, handoff=True))
        run = functools.partial(async_work) if isinstance(driver, AsyncDriver) else work
        await driver.call(ring.join("old", run=run))
        await driver.until(lambda: all(calls[each] >= 3 for each in range(3)))

    driver.run(scenario)
    assert "the task of partition 0 of ring r failed" in caplog.text
    assert "a bad record" in caplog.text
    assert "partition 1" not in caplog.text
    assert ("partition 2" in caplog.text) == isinstance(driver, AsyncDriver)


def test_error_that_all_tasks_repeat_gets_one_traceback_for_each_member(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    calls: Counter[tuple[str, int]] = Counter()

    def work(partition: Any) -> None:
        calls[partition.ring, partition.id] += 1
        raise ConnectionRefusedError("the database is down")

    async def async_work(partition: Any) -> None:
        work(partition)

    async def scenario(driver: Driver) -> None:
        for name in "rs":
            ring = driver.client.ring(name)
            await driver.call(ring.configure(partitions=5, handoff=True))
            run = async_work if isinstance(driver, AsyncDriver) else work
            await driver.call(ring.join("old", run=run))
        await driver.until(lambda: len(calls) == 10 and min(calls.values()) >= 2)

    driver.run(scenario)
    traced = [record.getMessage() for record in caplog.records if record.exc_info]
    assert sorted(text.partition(" of ring ")[2] for text in traced) == ["r failed", "s failed"]


@pytest.mark.usefixtures("quick_restarts")
def test_task_without_a_thread_is_started_again(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    start, ran = threads.start, threading.Event()

    def start_second_time(name: str, *args: Any) -> threading.Thread:
        if "partition" in name and not caplog.records:
            raise Misused("at the limit of threads", reason="no-thread")
        return start(name, *args)

    monkeypatch.setattr(threads, "start", start_second_time)
    with cluster.client() as client:
        client.ring("r").configure(partitions=1, handoff=True)
        client.ring("r").join("old", run=lambda _: ran.set())
        assert ran.wait(WAIT_TIMEOUT)
    assert "at the limit of threads" in caplog.text


@pytest.mark.parametrize("settings", [None, {"handoff": True}, {"partitions": 4}])
def test_run_needs_partitions_and_handoff(driver: Driver, elsewhere: Ring, settings: Any) -> None:
    async def scenario(driver: Driver) -> None:
        if settings is not None:
            elsewhere.configure(**settings)
        with pytest.raises(Misused, match="partitions and handoff"):
            await driver.call(driver.client.ring("r").join("old", run=Worker(driver).run))
        assert not elsewhere.members()

    driver.run(scenario)


def test_function_of_the_other_client_is_refused(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        other = Worker() if isinstance(driver, AsyncDriver) else Worker(AsyncDriver(driver.cluster))
        with pytest.raises(TypeError, match="coroutine function"):
            driver.client.ring("r").join("old", run=other.run)

    driver.run(scenario)


def test_local_lookups_follow_the_partitions(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("r")
        with pytest.raises(Misused, match="no numbered partitions"):
            await driver.call(ring.partition("user:42"))
        with pytest.raises(Malformed, match="a name in partitions must be a str"):
            await driver.call(ring.configure(partitions=[1, 2]))
        await driver.call(ring.configure(partitions=16))
        for name in "abc":
            await driver.call(ring.join(name))
            members = await driver.call(ring.members())
            for key, owner in (await driver.call(ring.get_many(KEYS))).items():
                assert await driver.call(ring.partition(key)) in members[owner]["partitions"]

    driver.run(scenario)


def test_largest_list_of_names_reaches_the_client(cluster: InspectedCluster) -> None:
    names = [f"{number:0250}" for number in range(4_096)]
    with cluster.client() as client:
        ring = client.ring("r")
        ring.configure(partitions=names)
        with ring.join("old"):
            assert ring.members()["old"]["partitions"] == names


def test_fence_rejects_the_former_owner_of_that_partition_only() -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        sql.fence(db, Partition("r", "acme", 9))
        db.commit()
        sql.fence(db, Partition("r", "globex", 5))
        sql.fence(db, Partition("other", "acme", 5))
        db.commit()
        with pytest.raises(GuardFailed):
            sql.fence(db, Partition("r", "acme", 5))
        db.rollback()
        with pytest.raises(GuardFailed):
            sql.fence(db, name="r/acme", token=8)
