"""SIGTERM ends a new child, and a process whose main thread waits for the client."""

import signal
import subprocess
import sys

import pytest

from tests.client.harness import WAIT_TIMEOUT
from tests.client.runtime.helpers import SIGNAL_IN_NEW_CHILD
from tests.project.runner import ROOT

PRELUDE = """
import os, signal, sys, threading, time
from raftcoord import Client

client = Client(sys.argv[1])
grant = client.lock("a").acquire()
"""


def run(cluster, program):
    command = [sys.executable, "-W", "ignore", "-c", program, cluster.address]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)


FORK = """
if not (child := os.fork()):
    {child}
    os._exit(0)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
print(signal.pthread_sigmask(signal.SIG_BLOCK, ()) == {blocked}, client.lock("a").locked())
"""


def test_signal_in_the_first_moment_of_a_child_ends_it(cluster):
    done = run(cluster, SIGNAL_IN_NEW_CHILD + PRELUDE + FORK.format(child="pass", blocked="set()"))
    assert done.stdout == f"{-signal.SIGTERM}\nTrue True\n"
    assert done.stderr == "the signal is held back\n"


IN_THREAD = """
def work():
    client.lock("b", ttl=600).acquire()
    os.kill(os.getpid(), signal.SIGTERM)
"""


def test_child_whose_thread_takes_a_lock_releases_it_on_sigterm(cluster):
    child = "threading.Thread(target=work).start(); time.sleep(600)"
    done = run(cluster, PRELUDE + IN_THREAD + FORK.format(child=child, blocked="set()"))
    assert done.stdout == f"{-signal.SIGTERM}\nTrue True\n"
    assert cluster.holders("b") == []


def test_fork_keeps_the_programs_own_handler_and_blocked_signals(cluster):
    own = """
signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
"""
    child = "signal.raise_signal(signal.SIGHUP); signal.raise_signal(signal.SIGTERM)"
    done = run(cluster, PRELUDE + own + FORK.format(child=child, blocked="{signal.SIGHUP}"))
    assert done.stdout == "7\nTrue True\n"


SIGNAL_IN_OTHER_THREAD = """
def take_signal():
    main = threading.main_thread().ident
    while not has_started or sys._current_frames()[main].f_code.co_name not in ("wait", "result"):
        time.sleep(0.01)
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

member, watch = client.ring("r").join("m"), client.watch("locks/idle").__enter__()
sys.setswitchinterval(600)  # the other thread then runs only once the main thread is blocked
has_started = False
threading.Thread(target=take_signal, daemon=True).start()
has_started = True
"""


@pytest.mark.parametrize(
    "wait",
    [
        "grant.lost.wait()",
        "member.lost.wait(600)",
        "client.lock('busy', wait=None).acquire()",
        "next(watch)",
    ],
)
def test_waiting_main_thread_handles_a_signal_that_another_thread_has_received(cluster, wait):
    with cluster.client() as other, other.lock("busy"):
        done = run(cluster, PRELUDE + SIGNAL_IN_OTHER_THREAD + wait)
    assert done.returncode == -signal.SIGTERM
    assert cluster.holders("a") == []


HANGING_TASK = """
client.ring("tasks").configure(partitions=1, handoff=True)
is_running = threading.Event()
busy = client.ring("tasks").join("m", run=lambda _: is_running.set() or time.sleep(600))
is_running.wait()

def time_out(*_):
    raise TimeoutError

signal.signal(signal.SIGTERM, time_out)
"""
LEAVE = """
try:
    busy.leave()
except TimeoutError:
    os._exit(7)
"""


def test_main_thread_in_leave_handles_a_signal_and_raises_the_handlers_error(cluster):
    assert run(cluster, PRELUDE + HANGING_TASK + SIGNAL_IN_OTHER_THREAD + LEAVE).returncode == 7


def test_wait_ends_although_a_test_has_frozen_the_clock(cluster):
    program = "time.monotonic = lambda: 1.0; print(grant.lost.wait(0.6), flush=True); os._exit(0)"
    assert run(cluster, PRELUDE + program).stdout == "False\n"
