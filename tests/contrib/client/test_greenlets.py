"""Clients in programs that gevent or eventlet has monkey-patched."""

from __future__ import annotations

import pytest

from raftcoord.testing import MemoryCluster
from tests.client.helpers import DAEMON_IN_BLOCK
from tests.contrib.harness.environment import Environment

pytestmark = pytest.mark.slow
PATCH = {
    "gevent": "from gevent import monkey, sleep, spawn; monkey.patch_all(); result = 'get'",
    "eventlet": "from eventlet import monkey_patch, sleep, spawn; monkey_patch(); result = 'wait'",
}

TOGETHER = """
import asyncio, sys
from raftcoord.client import Client

def task(number):
    with Client(sys.argv[1]) as client:
        with client.lock(f"own/{number}"), client.lock("shared"):
            inside.append(number)
            sleep(0.01)
            assert inside.pop() == number
    return number

async def other():
    await asyncio.sleep(0.1)
    return asyncio.get_running_loop().is_running()

inside = []
loop = spawn(asyncio.run, other())
tasks = [spawn(task, number) for number in range(5)]
print([getattr(each, result)() for each in tasks], getattr(loop, result)())
"""
WITHOUT_BLOCK = """
import sys, threading
from raftcoord.client import Client

def task(name):
    lock = client.lock(name)
    lock.acquire()
    (hold,) = lock._grants
    finished.append(hold.has_caller_finished())
    lock.release()

finished = []
with Client(sys.argv[1]) as client:
    thread, greenlet = threading.Thread(target=task, args=["thread"]), spawn(task, "greenlet")
    thread.start()
    task("main")
    thread.join()
    getattr(greenlet, result)()
print(finished)
"""
FORK = """
import os, sys
from raftcoord.client import Client

def write_and_read():
    for _ in range(20):
        mirror.wait_for(client.keys.put(str(os.getpid()), "written"))

client = Client(sys.argv[1])
mirror = client.keys.mirror()
with client.lock("a", ttl=60):
    reading, writing = os.pipe()
    if not os.fork():
        write_and_read()
        os.write(writing, b"ready")
        while "the parent is done" not in mirror:
            sleep(0.01)
        os._exit(0)
    os.read(reading, 5)
    write_and_read()
    client.keys.put("the parent is done", True)
    print(os.wait()[1], list(mirror.values()).count("written"))
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Provide a virtual environment with the wheel, gevent and eventlet."""
    made = Environment(tmp_path_factory.mktemp("greenlets"))
    made.pip("install", str(made.wheel), *PATCH)
    return made


@pytest.mark.parametrize("library", PATCH)
def test_clients_work_beside_each_other_and_another_event_loop(
    environment: Environment, raftcoord_cluster: MemoryCluster, library: str
) -> None:
    program = PATCH[library] + TOGETHER
    output = environment.run("-W", "ignore", "-c", program, raftcoord_cluster.address)
    assert output == "[0, 1, 2, 3, 4] True\n"


@pytest.mark.parametrize("library", PATCH)
def test_locks_are_acquired_without_a_block(
    environment: Environment, raftcoord_cluster: MemoryCluster, library: str
) -> None:
    program = PATCH[library] + WITHOUT_BLOCK
    output = environment.run("-W", "ignore", "-c", program, raftcoord_cluster.address)
    assert output == "[False, False, False]\n"


@pytest.mark.parametrize("library", PATCH)
def test_a_forked_child_leaves_its_parents_connection_alone(
    environment: Environment, raftcoord_cluster: MemoryCluster, library: str
) -> None:
    program = PATCH[library] + FORK
    assert environment.run("-W", "ignore", "-c", program, raftcoord_cluster.address) == "0 2\n"


WAITS_BRIEFLY = """
import logging
logging.basicConfig(stream=sys.stdout)
exits.STOP_TIMEOUT = 0.1
"""
"""Before 0.40.1, eventlet's current thread is still alive in an exit function, so `close` waits."""


def eventlet_version(environment: Environment) -> tuple[int, ...]:
    program = "from importlib.metadata import version; print(version('eventlet'))"
    return tuple(map(int, environment.run("-c", program).split(".")))


@pytest.mark.parametrize("library", PATCH)
def test_close_in_an_exit_function_waits_for_no_block(
    environment: Environment, raftcoord_cluster: MemoryCluster, library: str
) -> None:
    program = PATCH[library] + DAEMON_IN_BLOCK
    is_limit_stated = library == "eventlet" and eventlet_version(environment) < (0, 40, 1)
    if is_limit_stated:
        program += WAITS_BRIEFLY
    output = environment.run("-W", "ignore", "-c", program, raftcoord_cluster.address)
    assert ("keeps locks/a until its block ends" in output) == is_limit_stated


LATE_PATCH = """
import sys
from raftcoord.client import Client
{patch}

with Client(sys.argv[1]) as client, client.lock("a") as grant:
    spawn(lambda: (sleep(0.01), grant.lost.set()))
    print(grant.lost.wait(60), type(grant.lost) is sys.modules["threading"].Event)
"""


def test_event_lets_other_greenlets_run_if_gevent_patches_after_our_import(
    environment: Environment, raftcoord_cluster: MemoryCluster
) -> None:
    program = LATE_PATCH.format(patch=PATCH["gevent"])
    output = environment.run("-W", "ignore", "-c", program, raftcoord_cluster.address)
    assert output == "True True\n"
