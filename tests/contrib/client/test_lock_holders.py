"""Holders of locks under other libraries: their thread pools, their time limits, and tooz."""

from __future__ import annotations

import pytest

from raftcoord.testing import MemoryCluster
from tests.contrib.harness.environment import Environment

pytestmark = pytest.mark.slow
POOLS = """
import sys, threading
from contextlib import contextmanager
import anyio, eventlet.tpool, gevent.threadpool, twisted.python.threadpool
from raftcoord.client import Client

client = Client(sys.argv[1])

@contextmanager
def dependency(name):
    grant = client.lock(name, reentrant=True).try_lock()
    yield grant, threading.get_ident()

def check(name, results):
    (first, thread), (second, same) = results
    assert first and not second and thread == same, (name, results)

def requests(name):
    kept.extend([dependency(name), dependency(name)])
    return [manager.__enter__ for manager in kept[-2:]]

async def with_anyio(name):
    check(name, [await anyio.to_thread.run_sync(job) for job in requests(name)])

def in_twisted(job):
    done, results = threading.Event(), []
    pool.callInThreadWithCallback(lambda _, result: (results.append(result), done.set()), job)
    done.wait()
    return results[0]

kept = []
for backend in ("asyncio", "trio"):
    anyio.run(with_anyio, backend, backend=backend)
eventlet.tpool.set_num_threads(1)
pool = twisted.python.threadpool.ThreadPool(1, 1)
pool.start()
try:
    for name, run in {
        "gevent": gevent.threadpool.ThreadPool(1).apply,
        "eventlet": eventlet.tpool.execute,
        "twisted": in_twisted,
    }.items():
        check(name, [run(job) for job in requests(name)])
finally:
    pool.stop()
    eventlet.tpool.killall()
"""
TOOZ = """
import itertools, sys, threading
from tooz import coordination

coordinator = coordination.get_coordinator(f"raftcoord://{sys.argv[1]}?lock_timeout=6", b"worker")
coordinator.start()
locks = []

class TimeLimit(Exception):
    pass

def interrupt(frame, event, _):
    global left
    if event in ("call", "c_return") and "tooz" in frame.f_code.co_filename:
        left -= 1
        if left == -1:
            raise TimeLimit

for form in (lambda lock: lock, lambda lock: lock(blocking=5)):
    for left in itertools.count():
        locks.append(coordinator.get_lock(f"l{len(locks)}"))
        manager = form(locks[-1])
        try:
            sys.setprofile(interrupt)
            with manager:
                pass
            sys.setprofile(None)
            break
        except TimeLimit:
            pass

def fail():
    coordinator.get_lock("failed").acquire()
    raise ValueError

threading.excepthook = lambda _: None
thread = threading.Thread(target=fail)
thread.start()
thread.join()
assert len(locks) > 10
for name in [b"failed", *(lock.name for lock in locks)]:
    assert coordinator.get_lock(name).acquire(timeout=30), name

shared = coordinator.get_lock("shared")
with shared(shared=True):
    shared.acquire(shared=True)
assert shared.acquired and shared.is_still_owner()
assert shared.release() and not shared.release()
with shared:
    shared.release()
    shared.acquire()
assert not shared.acquired
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Provide a virtual environment with the wheel and the libraries."""
    made = Environment(tmp_path_factory.mktemp("holders"))
    made.pip("install", f"{made.wheel}[tooz]", "anyio", "trio", "gevent", "eventlet", "twisted")
    return made


def test_jobs_of_each_known_pool_are_separate_holders(
    environment: Environment, raftcoord_cluster: MemoryCluster
) -> None:
    environment.run("-W", "ignore", "-c", POOLS, raftcoord_cluster.address)


def test_a_tooz_lock_ends_with_its_holder(
    environment: Environment, raftcoord_cluster: MemoryCluster
) -> None:
    environment.run("-W", "ignore", "-c", TOOZ, raftcoord_cluster.address)
