"""Release of locks when their process ends."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from raftcoord.client import Client, LockLost, Misused
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.client.runtime.helpers import started
from tests.project.runner import ROOT

HOLD = """
import sys
from raftcoord.client import Client
client = Client(sys.argv[1])
grant = client.lock("a", ttl=60).acquire()
print("held", flush=True)
"""
AND_WAIT = "import time\nfor _ in range(1200): time.sleep(0.05)"
"""Short sleeps: a signal that arrives just before a system call is handled only after it."""


def holder(
    cluster: InspectedCluster,
    then: str = "",
    before: str = "",
    program: Sequence[str] = (sys.executable,),
) -> subprocess.Popen[str]:
    """Start a process that holds lock `a`.

    Args:
        then: Python code to run after the acquire.
        before: Python code to run before the acquire.
        program: interpreter command, optionally with a wrapper.
    """
    return started(cluster, "\n".join((before, HOLD, then)), program)


def test_interpreter_exit_releases_locks(cluster: InspectedCluster) -> None:
    with holder(cluster) as process:
        assert process.wait(WAIT_TIMEOUT) == 0
    assert cluster.holders("a") == []


def test_exit_functions_of_the_program_still_have_its_locks(cluster: InspectedCluster) -> None:
    register = """
import atexit
from raftcoord.client import Client

def finish():
    print(client.lock("a").locked(), bool(client.lock("b").acquire()))

atexit.register(finish)
"""
    with holder(cluster, before=register) as process:
        assert process.communicate(timeout=WAIT_TIMEOUT)[0] == "True True\n"
    assert cluster.holders("a") == cluster.holders("b") == []


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_releases_locks_and_ends_the_process(
    cluster: InspectedCluster, number: signal.Signals
) -> None:
    with holder(cluster, AND_WAIT) as process:
        assert len(cluster.holders("a")) == 1
        process.send_signal(number)
        assert process.wait(WAIT_TIMEOUT) == -number
    assert cluster.holders("a") == []


def test_an_ignored_signal_does_not_release_locks(cluster: InspectedCluster) -> None:
    ignore = "import signal\nsignal.signal(signal.SIGHUP, signal.SIG_IGN)"
    with holder(cluster, "print(input(), flush=True)", ignore) as process:
        process.send_signal(signal.SIGHUP)
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write("still here\n")
        process.stdin.flush()
        assert process.stdout.readline() == "still here\n"
        assert process.wait(WAIT_TIMEOUT) == 0


def test_pid_1_of_a_container_ends_by_sigterm(cluster: InspectedCluster) -> None:
    """For PID 1, the kernel ignores signals without a handler."""
    unshare = ("unshare", "--pid", "--fork", "--kill-child")
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"]).returncode:
        pytest.skip("needs the right to make a PID namespace")
    with holder(cluster, AND_WAIT, program=(*unshare, sys.executable)) as process:
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
        os.kill(int(children), signal.SIGTERM)
        assert process.wait(WAIT_TIMEOUT) == 128 + signal.SIGTERM
    assert cluster.holders("a") == []


def test_sigterm_releases_locks_of_a_client_that_a_thread_made(cluster: InspectedCluster) -> None:
    """Only the main thread can install handlers, and here it is blocked in `join`."""
    program = """
import signal, sys, threading, time
from raftcoord.client import Client

def work():
    global client
    client = Client(sys.argv[1])
    client.lock("a", ttl=60).acquire()
    while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        time.sleep(0.001)
    print("held", flush=True)
    while True:
        time.sleep(0.05)

thread = threading.Thread(target=work, daemon=True)
thread.start()
thread.join()
"""
    with started(cluster, program) as process:
        process.terminate()
        assert process.wait(WAIT_TIMEOUT) == -signal.SIGTERM
    assert cluster.holders("a") == []


WORKERS = """
import multiprocessing, sys, threading, time
from raftcoord.client import Client

def work(address, name):
    global client
    client = Client(address)
    client.lock(name, ttl=60).acquire()

def work_in_thread(address, name):
    work(address, name)
    # The worker lives until its thread ends, and the thread needs the lock.
    threading.Thread(target=watch, args=(address, name)).start()

def watch(address, name):
    time.sleep(0.3)
    with Client(address) as other:
        print(other.lock(name).locked(), flush=True)

if __name__ == "__main__":
    address, method, name = sys.argv[1:]
    context = multiprocessing.get_context(method)
    worker = context.Process(target=globals()[name], args=(address, "a"))
    worker.start()
    worker.join()
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
@pytest.mark.parametrize("work", ["work", "work_in_thread"])
def test_the_end_of_a_worker_process_releases_its_locks(
    cluster: InspectedCluster, tmp_path: Path, method: str, work: str
) -> None:
    program = tmp_path / "workers.py"  # workers import it
    program.write_text(WORKERS)
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, str(program), cluster.address, method, work]
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=WAIT_TIMEOUT
    )
    assert (done.stdout, done.stderr) == ("True\n" if work == "work_in_thread" else "", "")
    assert cluster.holders("a") == []


def test_locks_are_kept_until_child_processes_have_ended(cluster: InspectedCluster) -> None:
    """The interpreter waits for them at its exit, and they may work under the parent's locks."""
    program = """
import multiprocessing, sys, time
from raftcoord.client import Client

def work(address):
    time.sleep(0.3)
    with Client(address) as client:
        print(client.lock("a").locked(), flush=True)

client = Client(sys.argv[1])
client.lock("a", ttl=60).acquire()
print("held", flush=True)
multiprocessing.get_context("fork").Process(target=work, args=sys.argv[1:]).start()
"""
    with started(cluster, program) as process:
        assert process.communicate(timeout=WAIT_TIMEOUT)[0] == "True\n"
    assert cluster.holders("a") == []


def test_an_existing_signal_handler_is_kept(cluster: InspectedCluster) -> None:
    own = "import signal\nsignal.signal(signal.SIGTERM, lambda *_: exit(7))"
    with holder(cluster, AND_WAIT, own) as process:
        process.terminate()
        assert process.wait(WAIT_TIMEOUT) == 7
    assert cluster.holders("a") == []


def test_after_sigkill_the_lock_expires_with_its_lease(cluster: InspectedCluster) -> None:
    with holder(cluster, AND_WAIT) as process:
        process.kill()
        process.wait(WAIT_TIMEOUT)
    assert len(cluster.holders("a")) == 1
    cluster.advance(61)
    assert cluster.holders("a") == []


DAEMONS = """
import sys, threading
from raftcoord.client import Client

def work(name):
    while True:
        with client.lock(name, ttl=60):
            begun.release()

begun = threading.Semaphore(0)
client = Client(sys.argv[1])
for name in "abc":
    threading.Thread(target=work, args=name, daemon=True).start()
for _ in range(20):
    begun.acquire()
"""


def test_daemon_threads_keep_no_lock_and_write_no_traceback(cluster: InspectedCluster) -> None:
    command = [sys.executable, "-c", DAEMONS, cluster.address]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert (done.returncode, done.stderr) == (0, "")
    assert [cluster.holders(name) for name in "abc"] == [[]] * 3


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


def test_a_handler_may_close_the_client_that_it_interrupts(cluster: InspectedCluster) -> None:
    own = """
import signal

def stop(number, frame):
    client.close()
    sys.exit(7)

signal.signal(signal.SIGTERM, stop)
"""
    with holder(cluster, "while True:\n    with client.lock('b'): pass", own) as process:
        process.terminate()
        assert process.wait(WAIT_TIMEOUT) == 7
    assert cluster.holders("a") == cluster.holders("b") == []


def test_a_signal_handler_may_interrupt_the_start_of_a_request(cluster: InspectedCluster) -> None:
    """The main thread then holds `Background._lock`, so the background thread must not need it."""
    with Client(cluster.address) as client, client._core.background._lock:
        client.lock("a").acquire()
        assert cluster.holders("a")
