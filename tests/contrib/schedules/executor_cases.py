"""APScheduler's `max_instances` across processes, and its default grace time in a failover."""

import asyncio
import sys
import threading
from datetime import UTC, datetime, timedelta
from queue import Queue

import pytest
from apscheduler import events
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger

from cluster.harness.waiting import wait_for
from raftcoord import errors
from raftcoord.client.extensions import try_permit
from raftcoord.contrib.apscheduler import Executor
from raftcoord.contrib.schedules import Claim
from tests.contrib.schedules.world import BERLIN, KEY, START, at

EXECUTED, SKIPPED = events.EVENT_JOB_EXECUTED, events.EVENT_JOB_MAX_INSTANCES
OUTCOMES = EXECUTED | SKIPPED | events.EVENT_JOB_MISSED | events.EVENT_JOB_ERROR
TRY_PERMIT = "raftcoord.contrib.apscheduler.try_permit"
DAILY = CronTrigger(hour=0, timezone=UTC)


class Processes:
    """Schedulers with a client each, whose runs last until `finish` is released."""

    def __init__(self, cluster, cleanup):
        self.cluster, self.cleanup = cluster, cleanup
        self.started, self.finish, self.outcomes = Queue(), threading.Semaphore(0), Queue()

    def work(self):
        self.started.put(True)
        self.finish.acquire(timeout=60)

    def submit(self, *seconds, name="job", **options):
        """Pass due times to a new scheduler."""
        executor = Executor(client := self.cluster.client(), "shop")
        scheduler = BackgroundScheduler(executors={"default": executor})
        scheduler.add_listener(lambda event: self.outcomes.put(event.code), OUTCOMES)
        job = scheduler.add_job(self.work, "cron", second=0, id=name, **options)
        scheduler.start(paused=True)
        job.modify(misfire_grace_time=None)
        for step in client.close, scheduler.shutdown, lambda: self.finish.release(9):
            self.cleanup(step)
        executor.submit_job(job, list(map(at, seconds)))

    def start(self, *seconds, **options):
        self.submit(*seconds, **options)
        self.started.get(timeout=30)


@pytest.fixture
def processes(raftcoord_cluster, request, monkeypatch):
    monkeypatch.setattr("raftcoord.contrib.apscheduler.PERMIT_PAUSES", (0.01,))
    return Processes(raftcoord_cluster, request.addfinalizer)


@pytest.mark.parametrize(("limit", "name"), [(1, "job"), (2, "job"), (1, "é\n" * 200)])
def test_max_instances_counts_all_processes(processes, limit, name):
    for minute in range(limit):
        processes.start(minute * 60, name=name, max_instances=limit)
    processes.submit(600, name=name, max_instances=limit)
    assert processes.outcomes.get(timeout=30) == SKIPPED
    processes.start(600, name=f"{name}2")


def test_closing_the_client_keeps_the_permit_of_a_running_job(processes, monkeypatch):
    monkeypatch.setattr("raftcoord.client.runtime.exits.STOP_TIMEOUT", 0.05)
    clients = [processes.cluster.client(), processes.cluster.client()]
    monkeypatch.setattr(processes.cluster, "client", iter(clients).__next__)
    processes.start(0)
    clients[0].close()
    assert clients[1].lock(KEY, limit=1).try_lock() is None
    processes.finish.release()
    with clients[1], clients[1].lock(KEY, limit=1):
        pass


def test_permit_is_kept_between_overdue_runs_and_then_released(processes, monkeypatch):
    permits = []

    def record(*args, **options):
        permits.append(try_permit(*args, **options))
        return permits[-1]

    monkeypatch.setattr(TRY_PERMIT, record)
    processes.finish.release(3)
    processes.submit(0, 60, 120)
    assert [processes.outcomes.get(timeout=30) for _ in range(3)] == [EXECUTED] * 3
    assert [(permit.name, permit.remaining()) for permit in permits] == [(KEY, 0)]


def test_lost_permit_does_not_admit_the_next_overdue_run(processes, raftcoord_client, monkeypatch):
    lost = try_permit(raftcoord_client, KEY, limit=1)
    permits = iter([lost])
    monkeypatch.setattr(TRY_PERMIT, lambda *_, **__: next(permits, None))
    processes.start(0, 60)
    processes.cluster.end_sessions()
    wait_for(lambda: lost.remaining() == 0, "the loss")
    processes.finish.release(2)
    assert [processes.outcomes.get(timeout=30) for _ in range(2)] == [EXECUTED, SKIPPED]


def test_run_that_the_permits_holder_claims_is_not_reported(world, monkeypatch, caplog):
    def lose_the_race(*_, **__):
        Claim(world.client, KEY).write(START)

    monkeypatch.setattr(TRY_PERMIT, lose_the_race)
    world.submit(START)
    assert (world.runs, world.missed) == ([], [])
    assert "max_instances" not in caplog.text


@pytest.mark.parametrize(("limit", "warns"), [(3, True), (sys.maxsize, False)])
def test_another_limit_drops_no_run(processes, caplog, limit, warns):
    processes.start(0, max_instances=2)
    processes.start(60, max_instances=limit)
    assert ("counts only this process" in caplog.text) == warns


def test_forbidden_permit_warns_once_and_drops_no_run(world, monkeypatch, caplog):
    def forbid(*_, **__):
        raise errors.Forbidden("no rule")

    monkeypatch.setattr(TRY_PERMIT, forbid)
    world.submit(at(0), at(60))
    assert world.runs == [at(0), at(60)]
    assert caplog.text.count("write locks schedules/shop/") == 1


def test_coroutines_hold_a_permit_each_until_they_are_cancelled(raftcoord_cluster, caplog):
    async def main():
        started = asyncio.Queue()

        async def work():
            started.put_nowait(True)
            await asyncio.Event().wait()

        async with raftcoord_cluster.async_client() as client, asyncio.timeout(30):
            executor = Executor(client, "shop")
            scheduler = AsyncIOScheduler(executors={"default": executor})
            options = {"id": "job", "max_instances": 2, "misfire_grace_time": None}
            job = scheduler.add_job(work, "cron", second=0, **options)
            scheduler.start(paused=True)
            for seconds in 0, 60:  # the same thread takes both permits
                executor.submit_job(job, [at(seconds)])
                await started.get()
            assert await client.lock(KEY, limit=2).try_lock() is None
            scheduler.shutdown()
            async with client.lock(KEY, limit=2, permits=2):
                pass

    asyncio.run(main())
    assert "counts only this process" not in caplog.text


def fail_once(world, monkeypatch, seconds):
    """Let the next read fail after an outage of so many seconds."""
    read = Claim.read

    def fail(*_):
        monkeypatch.setattr(Claim, "read", read)
        world.now += timedelta(seconds=seconds)
        raise errors.NoLeader("none")

    monkeypatch.setattr(Claim, "read", fail)
    monkeypatch.setattr("raftcoord.contrib.apscheduler.RETRY_DELAY", 0)


@pytest.mark.parametrize(
    ("trigger", "grace", "outage", "runs"),
    [
        (DAILY, 1, 30, True),
        (DAILY, 1, 62, False),
        (DAILY, 5, 30, False),
        (DateTrigger(START), 1, 30, True),
        (CronTrigger(second="*/40", timezone=UTC), 1, 10, True),
        (CronTrigger(second="*/40", timezone=UTC, jitter=9_999), 1, 41, False),
    ],
)
def test_default_grace_outlasts_a_failover(world, monkeypatch, trigger, grace, outage, runs):
    fail_once(world, monkeypatch, outage)
    world.submit(START, trigger=trigger, grace=grace)
    assert (world.runs, world.missed) == (([START], []) if runs else ([], [START]))


def test_default_grace_outlasts_a_failover_in_the_repeated_hour(world, monkeypatch):
    time = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)
    fail_once(world, monkeypatch, 30)
    world.submit(time, trigger=CronTrigger(minute=30, timezone=BERLIN), grace=1)
    assert world.runs == [time.astimezone(UTC)]


def test_late_scheduler_gets_no_further_grace(world):
    world.submit(at(0), at(30), trigger=DAILY, grace=1)
    assert world.missed == [at(0)]


def test_permit_that_arrives_after_the_deadline_starts_no_run(world, monkeypatch):
    def delay(*args, **options):
        world.now += timedelta(seconds=62)
        return try_permit(*args, **options)

    monkeypatch.setattr(TRY_PERMIT, delay)
    world.submit(START, trigger=DAILY, grace=1)
    assert (world.runs, world.missed) == ([], [START])
