"""Moments of a process's end that the real processes of tests/client/programs rarely meet."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from contextlib import suppress

import pytest

from raftcoord.client import Client, LockLost, Misused
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.project.runner import ROOT


def test_no_thread_gets_a_lock_after_the_release(cluster: InspectedCluster) -> None:
    """The process is about to exit, so the lock would never be released."""
    client = Client(cluster.address)
    with suppress(LockLost), client.lock("a"):
        release = client._core.release_at_exit()
        assert release is not None
        release.result(WAIT_TIMEOUT)
    with pytest.raises(Misused, match="closed"):
        client.lock("a").acquire()
    assert cluster.holders("a") == []
    # Garbage collection can do this in any thread, so it must not block.
    dropping = threading.Thread(target=client._core.release_at_exit, daemon=True)
    dropping.start()
    dropping.join(WAIT_TIMEOUT)
    assert not dropping.is_alive()


def test_a_signal_handler_may_interrupt_the_start_of_a_request(cluster: InspectedCluster) -> None:
    """The main thread then holds `Background._lock`, so the background thread must not need it."""
    with Client(cluster.address) as client, client._core.background._lock:
        client.lock("a").acquire()
        assert cluster.holders("a")


SIGNALLED = """
import _thread, signal, time
from concurrent.futures import Future
from raftcoord.client.runtime import exits

class Owner:
    def stop_serving(self):
        if first:
            first.pop()()
        stopped = Future()
        stopped.set_result(None)
        return stopped

    def release_at_exit(self):
        print("released", flush=True)

def second_signal():
    signal.raise_signal(signal.SIGHUP)
    print("stopping" if not started else "stopped twice", flush=True)

def no_thread():
    def refuse(*_):
        raise RuntimeError("can't start new thread")
    _thread.start_new_thread = refuse
    print("stopping", flush=True)

def start(*arguments, start=_thread.start_new_thread):
    started.append(start(*arguments))

first, started, owner = [{event}], [], Owner()
_thread.start_new_thread = start
exits.add(owner)
signal.raise_signal(signal.SIGTERM)
while True:
    time.sleep(0.01)
"""


@pytest.mark.parametrize("event", ["second_signal", "no_thread"])
def test_the_first_signal_ends_the_process_whatever_meets_its_handler(event: str) -> None:
    command = [sys.executable, "-c", SIGNALLED.format(event=event)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert (done.returncode, done.stdout) == (-signal.SIGTERM, "stopping\nreleased\n")


WRAPPER = """
import atexit

def register(function, *arguments, register=atexit.register, kept=[]):
    kept.append(function)
    return register(function, *arguments)

atexit.register = register
"""
LOAD_CLIENT = """
from raftcoord.client.runtime import exits

class Owner:
    def stop_serving(self):
        pass

    def release_at_exit(self):
        print("released")

exits.add(owner := Owner())
"""
IMPORTS = """
import atexit
atexit.register(print, "before the package")
import raftcoord
atexit.register(print, "before the client")
"""
each_atexit = pytest.mark.parametrize("wrapper", ["", WRAPPER], ids=["plain", "wrapped"])


def lines_of(program: str) -> list[str]:
    command = [sys.executable, "-c", program]
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=WAIT_TIMEOUT).splitlines()


EARLY_CLEANUP = """
import logging, weakref

class Buffered(logging.Handler):
    def flush(self):
        print("flush")

logging.getLogger().addHandler(Buffered())
weakref.finalize(Buffered, print, "finalize")
"""


def test_release_follows_all_exit_functions() -> None:
    printed = lines_of(EARLY_CLEANUP + IMPORTS + LOAD_CLIENT)
    assert printed == ["before the client", "before the package", "finalize", "flush", "released"]


def test_with_a_wrapped_atexit_release_is_an_exit_function_from_the_import_of_the_package() -> None:
    """A wrapper of `atexit` that keeps its functions must not prevent it."""
    printed = lines_of(WRAPPER + IMPORTS + LOAD_CLIENT)
    assert printed == ["before the client", "released", "before the package"]


def test_release_happens_if_an_exit_function_first_loads_the_client() -> None:
    printed = lines_of(f"{IMPORTS}atexit.register(exec, {LOAD_CLIENT!r}, globals())")
    assert printed.count("released") == 1


def test_dropping_the_exit_functions_releases_nothing() -> None:
    """multiprocessing does that in a new worker."""
    assert lines_of(f"{IMPORTS}{LOAD_CLIENT}atexit._clear()") == []


WITH_CHILD = """
import time
from multiprocessing import Process, util
Process(target=time.sleep, args=[60], daemon=True).start()
util.Finalize(None, print, ["join"], exitpriority=0)
"""


@each_atexit
def test_release_happens_if_an_exit_function_first_imports_multiprocessing(wrapper: str) -> None:
    importing = "atexit.register(__import__, 'multiprocessing.pool')"
    assert "released" in lines_of(wrapper + IMPORTS + LOAD_CLIENT + importing)


@each_atexit
def test_release_follows_an_earlier_exit_function_of_multiprocessing(wrapper: str) -> None:
    """That function joins the child processes, which may rely on their parent's locks."""
    assert lines_of(WITH_CHILD + wrapper + IMPORTS + LOAD_CLIENT)[-2:] == ["join", "released"]
