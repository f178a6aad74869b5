"""`raftcoord worker` with claims: its stop, its deaths, and what health reports of it.

The cluster's time stands still, so a lock that a worker leaves behind never expires by itself.
"""

import pytest

from raftcoord.client import Saga, extensions
from raftcoord.client.sagas.dispatch import MAX_CLAIMS
from raftcoord.server.runs.notes import REPEATED_DEATHS
from raftcoord.server.runs.schedule import DELAYED_DEATHS, SPREAD_LEASES
from tests.cli.workers import workers_in
from tests.client.harness import InspectedCluster
from tests.cluster.harness import wait_for

pytestmark = pytest.mark.slow
TTL = 1_000
WAIT = 10
APP = """
import asyncio, pathlib, time
from raftcoord.client import Saga
from raftcoord.client.sagas import dispatch

# With a constant number of claims, the test can tell when none of them is under way.
dispatch.IDLE_CLAIMS, dispatch.WAIT = dispatch.MAX_CLAIMS, {wait}

def is_blocked(message):
    name = message.meta["name"]
    pathlib.Path(f"began-{{name}}").touch()
    return not pathlib.Path(f"go-{{name}}").exists()

def plain(message):
    while is_blocked(message):
        time.sleep(0.01)

async def coroutine(message):
    while is_blocked(message):
        await asyncio.sleep(0.01)

convert = Saga("convert", **{options})
convert.step({kind}, name="convert")
"""
each_kind = pytest.mark.parametrize("kind", ["plain", "coroutine"])


class Conversions:
    """Named runs of one step, which returns only when the test lets it."""

    def __init__(self, folder, cluster, start):
        self.cluster = cluster
        self._folder = folder
        self._start = start
        self._client = cluster.client()
        self._runs = {}

    def start_worker(self, kind="plain", *, concurrency=8, **options):
        app = APP.format(wait=WAIT, kind=kind, options={"ttl": TTL, **options})
        (self._folder / "app.py").write_text(app)
        return self._start("app:convert", f"--concurrency={concurrency}")

    def begin(self, *names):
        saga = Saga("convert", timeout=80 * TTL, vote_attempts=1)
        saga.step(print, name="convert")
        for name in names:
            self._runs[name] = saga.start(self._client, {"name": name}, key=name)

    def has_begun(self, name):
        return (self._folder / f"began-{name}").exists()

    def await_step(self, name):
        wait_for(lambda: self.has_begun(name), f"the step of {name}")

    def await_claims(self, count):
        self.cluster.until(lambda server: server.gateway.due_runs.waiters == count)

    def await_idle_claims(self):
        """Wait until the worker has locked every due run, and its further claims find none.

        A claim also waits while its queue fills, and until the node has served earlier claims.
        """

        def is_idle(server):
            due_runs = server.gateway.due_runs
            return any(
                queue.is_filled
                and queue.first_time() > due_runs.now()
                and sum(map(len, queue._waiting.values())) == MAX_CLAIMS
                for queue in due_runs._all()
            )

        self.cluster.until(is_idle)

    def finish(self, name):
        (self._folder / f"go-{name}").touch()
        assert self._runs[name].wait(60, until="finished") == "commit"

    def locked(self):
        """Return the names of the locked runs."""
        locks = {
            one["name"] for page in extensions.each_page(self._client, "locks") for one in page
        }
        return {name for name, one in self._runs.items() if f"steps/convert/{one.id}" in locks}

    def overdue(self):
        """Return the names of the runs whose step health reports as running for too long."""
        problems = self._client._core.request("GET", "/v1/cluster").value["problems"]
        text = "".join(each for each in problems if "running for too long" in each)
        return {name for name, one in self._runs.items() if f"of transaction {one.id} " in text}

    def kill(self, worker):
        """Kill a worker, and let its locks expire."""
        worker.process.kill()
        worker.process.wait()
        self.await_claims(0)
        self.cluster.advance(TTL + 1)


@pytest.fixture
def runs(tmp_path):
    with InspectedCluster() as cluster, workers_in(tmp_path, cluster.address) as start:
        yield Conversions(tmp_path, cluster, start)


@each_kind
def test_an_idle_worker_stops_without_waiting_for_its_claims(runs, kind):
    worker = runs.start_worker(kind)
    runs.await_claims(MAX_CLAIMS)
    worker.stop()
    runs.begin("late")
    assert worker.process.wait(WAIT / 2) == 0, worker.log()
    runs.await_claims(0)
    assert (runs.locked(), runs.has_begun("late")) == (set(), False)


@each_kind
def test_a_stopping_worker_leaves_new_runs_to_others_while_its_step_goes_on(runs, kind):
    runs.begin("slow")
    worker = runs.start_worker(kind)
    runs.await_step("slow")
    runs.await_claims(MAX_CLAIMS)
    worker.stop()
    runs.begin("late")
    runs.start_worker(kind)
    runs.finish("late")
    assert (runs.locked(), worker.process.poll()) == ({"slow"}, None)
    runs.finish("slow")
    assert (worker.process.wait(60), runs.locked()) == (0, set())


@each_kind
def test_the_last_step_of_a_stopping_worker_takes_no_run_from_the_backlog(runs, kind):
    runs.begin("first", "second")
    worker = runs.start_worker(kind, concurrency=1)
    runs.await_step("first")
    worker.stop()
    runs.finish("first")
    assert worker.process.wait(60) == 0, worker.log()
    assert (runs.locked(), runs.has_begun("second")) == (set(), False)


def test_health_applies_the_attempt_timeout_to_a_claimed_run_and_to_the_next(runs):
    runs.begin("first", "second")
    runs.start_worker(concurrency=1, attempt_timeout=60)
    for name in "first", "second":
        runs.await_step(name)
        assert not runs.overdue()
        runs.cluster.advance(61)
        assert runs.overdue() == {name}
        runs.finish(name)
    assert not runs.overdue()


def test_a_run_that_kills_each_worker_takes_no_others_with_it(runs):
    """The test kills each worker that takes the bad run, as the kernel does for lack of memory.

    A healthy run dies again only if it comes back in the same tick as the bad one. That has a
    chance of about 1 in 30 each time, so the limit of deaths is never reached by luck.
    """
    tick, max_deaths = TTL / 10, 10
    healthy = {f"healthy-{number}" for number in range(5)}
    runs.begin("bad", *healthy)

    def start_worker():
        worker = runs.start_worker(concurrency=len(healthy) + 1 + MAX_CLAIMS)
        runs.await_idle_claims()
        return worker

    for _ in range(DELAYED_DEATHS):
        worker = start_worker()
        assert runs.locked() == {"bad", *healthy}
        runs.kill(worker)
    deaths, idle_ticks, worker = DELAYED_DEATHS, 0, start_worker()
    while healthy or deaths < REPEATED_DEATHS:
        runs.await_idle_claims()
        if "bad" in (locked := runs.locked()):
            runs.kill(worker)
            deaths, idle_ticks, worker = deaths + 1, 0, start_worker()
            assert deaths < max_deaths, f"{healthy} die with the bad run"
            continue
        for name in locked:
            runs.finish(name)  # with `vote_attempts=1`, so no death has counted as an attempt
        healthy -= locked
        runs.cluster.advance(tick)
        idle_ticks += 1
        assert idle_ticks * tick <= (SPREAD_LEASES + 1) * TTL, "the bad run does not come back"
    assert runs.overdue() == {"bad"}
