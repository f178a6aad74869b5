"""The thread in which the coroutines of a `Saga` make Django's queries."""

import json
import os
import subprocess
import sys

import pytest

from tests.contrib.harness import packages
from tests.project.runner import ROOT

PRELUDE = """
import asyncio, json, logging, sys, threading
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings
from raftcoord.client import AsyncClient, Saga

names = [each if each == "own" else f"django.db.backends.{each}" for each in sys.argv[2:]]
engines = [{"ENGINE": each, "NAME": ":memory:"} for each in names]
settings.configure(DATABASES=dict(zip(["default", "other"], engines)))
from django.db import connections

if "own" in names:  # a project's own backend, derived from Django's
    import django.db.backends.sqlite3.base as base
    sys.modules |= {"own": base, "own.base": base}

logging.disable(logging.CRITICAL)

async def work(step, runs=1, **options):
    saga = Saga(f"saga-{id(step)}", **options)
    saga.step(step, name="step")
    async with AsyncClient(sys.argv[1]) as client:
        started = [await saga.start(client) for _ in range(runs)]
        await saga.work(client, once=True, concurrency=4)
        return [await each.wait(0) for each in started]

async def count_threads():
    used, together = set(), asyncio.Barrier(4)

    async def step(message):
        used.add(await sync_to_async(threading.current_thread)())
        await together.wait()

    assert await work(step, runs=4) == ["commit"] * 4
    return len(used)
"""


@pytest.fixture
def run(raftcoord_cluster):
    """Provide a function that runs a program with these engines, and returns its `result`."""
    packages.load("django")

    def run(program, *engines):
        code = f"{PRELUDE}\n{program}\nprint(json.dumps(result))"
        command = [sys.executable, "-c", code, raftcoord_cluster.address, *engines]
        environment = {**os.environ, "PYTHONPATH": str(packages.folder())}
        done = subprocess.run(
            command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60
        )
        assert done.stderr == ""
        return json.loads(done.stdout)

    return run


@pytest.mark.parametrize(
    ("engines", "threads"),
    [(["sqlite3"], 1), (["postgresql", "sqlite3"], 1), (["postgresql"], 4), (["own"], 1)],
    ids=["sqlite", "both", "postgres", "own"],
)
def test_runs_share_one_thread_only_with_sqlite(run, engines, threads):
    assert run("result = asyncio.run(count_threads())", *engines) == threads


def test_earlier_async_to_sync_leaves_each_run_its_own_thread(run):
    program = "async_to_sync(count_threads)(); result = asyncio.run(count_threads())"
    assert run(program, "postgresql") == 4


@pytest.mark.parametrize("engine", ["sqlite3", "postgresql"])
def test_worker_inside_the_shared_thread_can_make_queries(run, engine):
    program = "result = asyncio.run(sync_to_async(lambda: asyncio.run(count_threads()))())"
    assert run(program, engine) == 4


BESIDE_A_QUERY = """
async def main():
    is_querying, may_end = threading.Event(), threading.Event()

    async def mail(message):
        pass

    report = asyncio.create_task(work(sync_to_async(lambda _: is_querying.set() or may_end.wait())))
    await asyncio.to_thread(is_querying.wait)
    mails = await work(mail, runs=9)
    may_end.set()
    return mails + await report

result = asyncio.run(main())
"""


@pytest.mark.parametrize("engines", [["sqlite3"], ["sqlite3", "postgresql"]], ids=["one", "two"])
def test_query_in_the_shared_thread_delays_no_step_without_queries(run, engines):
    assert run(BESIDE_A_QUERY, *engines) == ["commit"] * 10


BROKEN_CONNECTION = """
from unittest.mock import Mock

def fail(message):
    other = connections["other"]
    other.connection, other.errors_occurred, other.is_usable = broken, True, lambda: False

async def main():
    await work(sync_to_async(fail))
    return await sync_to_async(lambda: broken.close.called)()

broken = Mock()
result = asyncio.run(main())
"""


def test_broken_connection_of_the_shared_thread_is_closed(run):
    assert run(BROKEN_CONNECTION, "sqlite3", "postgresql")


IN_A_VIEW = """
async def charge(message):
    pass

async def time_out():
    saga = Saga("order", attempt_timeout=0.01)
    saga.step(lambda message: asyncio.Event().wait(), name="hang")
    async with AsyncClient(sys.argv[1]) as client:
        return "attempt_timeout" in (await saga.run(client, wait=0)).attempts["hang"][-1]["text"]

def view():
    return asyncio.run(work(charge)), asyncio.run(time_out())

def middleware():
    async def rest():
        return await sync_to_async(view)()

    return async_to_sync(rest)()

async def request(handler):
    async with ThreadSensitiveContext():  # as Django's ASGI handler does
        return await sync_to_async(handler)()
"""


@pytest.mark.parametrize("engine", ["sqlite3", "postgresql"])
@pytest.mark.parametrize("handler", ["view", "middleware"])
def test_asyncio_run_in_a_view_does_not_wait_for_its_own_thread(run, engine, handler):
    program = f"{IN_A_VIEW}\nresult = asyncio.run(request({handler}))"
    assert run(program, engine) == [["commit"], True]
