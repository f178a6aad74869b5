"""A pytest plugin with a clock, competing schedulers and faults for the schedulers' cases."""

import os
import signal
import socket
import threading
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.interval import IntervalTrigger
from celery import Celery

from raftcoord.client import Keys
from raftcoord.contrib.apscheduler import Executor
from raftcoord.contrib.celery import Scheduler

KEY = "schedules/shop/job"
START = datetime(2026, 1, 1, tzinfo=UTC)
BERLIN = ZoneInfo("Europe/Berlin")
DAY = 86_400


def at(seconds):
    return START + timedelta(seconds=seconds)


class World:
    """A clock, and schedulers that append the time of each run to `runs`."""

    def __init__(self, cluster, client, cleanup):
        self.cluster, self.client, self.cleanup = cluster, client, cleanup
        self.now, self.runs, self.missed = START, [], []

    def beat(self, schedule=60, names=("job",), broker="memory://", **settings):
        app = Celery("shop", broker=broker)
        app.conf.update(raftcoord_nodes=self.cluster.address, **settings)
        app.conf.beat_schedule = {name: {"task": "job", "schedule": schedule} for name in names}
        app.now = lambda: self.now.astimezone(app.timezone)
        app.send_task = self.send_task
        beat = Scheduler(app)
        self.cleanup(beat.close)
        beat.tick()
        return beat

    def send_task(self, name, *_, **__):
        if name == "job":
            self.runs.append(self.now)
        return SimpleNamespace(id=name)

    def tick(self, time, *beats):
        self.now = time
        for beat in beats:
            while beat.tick() == 0:
                pass

    def submit(self, *times, trigger=None, grace=600):
        """Pass due times to the executor of a new scheduler, and wait for its report."""
        executor, done = Executor(self.client, "shop"), threading.Event()
        scheduler = BackgroundScheduler(executors={"default": executor})
        for seen, code in (self.runs, EVENT_JOB_EXECUTED), (self.missed, EVENT_JOB_MISSED):
            scheduler.add_listener(
                lambda event, seen=seen: seen.append(event.scheduled_run_time.astimezone(UTC)), code
            )
        trigger = trigger or IntervalTrigger(seconds=60)
        job = scheduler.add_job(lambda: None, trigger, id="job", misfire_grace_time=grace)
        scheduler.start(paused=True)
        report = executor._run_job_success
        executor._run_job_success = lambda *args: (report(*args), done.set())
        self.now = times[-1].astimezone(UTC)
        executor.submit_job(job, list(times))
        assert done.wait(60)
        scheduler.shutdown()


@pytest.fixture
def world(raftcoord_cluster, raftcoord_client, request, monkeypatch):
    made = World(raftcoord_cluster, raftcoord_client, request.addfinalizer)

    class Clock(datetime):
        @classmethod
        def now(cls, zone):
            return made.now.astimezone(zone)

    monkeypatch.setattr("raftcoord.contrib.apscheduler.datetime", Clock)
    monkeypatch.setattr("raftcoord.contrib.celery.RETRY_TIMEOUT", 60)
    return made


@pytest.fixture(params=["celery", "apscheduler"])
def run(request, world):
    """Provide a function that lets one of two schedulers try a job with a period of 60 s."""
    if request.param == "apscheduler":
        return lambda seconds, process=0: world.submit(at(seconds))
    beats = [world.beat(), world.beat()]
    return lambda seconds, process=0: world.tick(at(seconds), beats[process])


@pytest.fixture
def on_next_put(monkeypatch):
    """Provide a function that replaces the next write; the replacement is passed the real one."""
    put = Keys.put

    def install(replacement):
        def once(*args, **options):
            monkeypatch.setattr(Keys, "put", put)
            return replacement(lambda: put(*args, **options))

        monkeypatch.setattr(Keys, "put", once)

    return install


@pytest.fixture
def silent_address():
    """Provide an address that accepts connections and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)
