"""The rows of the table: each function is the main function of a program.

Each takes its resources, calls `work` or `stall` where it is to spend the failover, and ends.
Functions import what only they need, because the client acts on whether `multiprocessing` is
loaded.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import signal
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from signal import SIGHUP, SIGINT, SIGKILL, SIGSTOP, SIGTERM
from typing import Any

from tests.client.programs.program import POLL_INTERVAL, RESOURCES, RING_KEY, STEP_INTERVAL, Program

program = Program.from_environment()


def _in_thread(target: Callable[[], object], *, daemon: bool = False) -> threading.Thread:
    thread = threading.Thread(target=target, daemon=daemon)
    thread.start()
    return thread


def _limit_callbacks(seconds: float) -> None:
    """Set how long a member's callbacks may delay the end of the process."""
    from raftcoord.client.runtime import exits

    exits.STOP_TIMEOUT = seconds


def _flush(_ranges: object = None) -> None:
    """Work in a member's last callback. Its keys stay its own, although `range_of` denies them."""
    program.work(assumed=["member"])


def _hang(ranges: Any) -> None:
    """Hang in a member's last callback, but not in the one that the rival's joining causes."""
    if RING_KEY in ranges:
        threading.Event().wait()


# The interpreter exits.


def returns() -> None:
    program.take()
    program.work()


def main_thread_ended() -> None:
    def work() -> None:
        with program.holding():
            taken.set()
            threading.main_thread().join()
            program.work()
            program.use_cluster()

    taken = threading.Event()
    _in_thread(work)
    taken.wait()


def first_request_after_main_thread() -> None:
    def work() -> None:
        threading.main_thread().join()
        returns()

    program.connect()
    _in_thread(work)


def import_after_main_thread() -> None:
    _in_thread(lambda: (threading.main_thread().join(), returns()))


def thread_pool() -> None:
    """Python waits for the job after it has shut down all executors."""
    from concurrent.futures import ThreadPoolExecutor

    def job() -> None:
        program.take()
        taken.set()
        program.work()

    taken = threading.Event()
    ThreadPoolExecutor().submit(job)
    taken.wait()


def daemon_threads() -> None:
    """The threads are inside calls of the client at the exit, and must write no traceback."""

    def hold() -> None:
        with program.holding():
            program.work()
            for name in "abc":
                _in_thread(partial(cycle, f"{program.name}/{name}"), daemon=True)
            program.idle()

    def cycle(name: str) -> None:
        while True:
            with program.client.lock(name, ttl=program.ttl):
                cycles.release()

    cycles = threading.Semaphore(0)
    _in_thread(hold, daemon=True)
    for _ in range(20):
        cycles.acquire()


def exit_function() -> None:
    from raftcoord import Client  # noqa: F401

    atexit.register(lambda: (program.work(), program.use_cluster()))
    program.take()


def exit_function_before_import() -> None:
    """`import raftcoord` has not loaded the client yet."""
    atexit.register(lambda: (program.work(), program.use_cluster()))
    program.take()


def exit_during_callback() -> None:
    _limit_callbacks(600)
    program.take(on_revoked=_flush)


def cleanup_during_callback() -> None:
    """The standard library's exit functions must wait for a member's last callback."""
    folder = tempfile.TemporaryDirectory()

    def flush(ranges: Any) -> None:
        os.listdir(folder.name)
        _flush(ranges)

    _limit_callbacks(600)
    program.take(on_revoked=flush)


def exit_with_hanging_callback() -> None:
    _limit_callbacks(1)
    program.take(on_revoked=_hang)
    program.work()


# A closed client, whose blocks go on through the failover.


def _close_beside_block(work: Callable[[], object], *, daemon: bool) -> None:
    def hold() -> None:
        with suppress(LockLost), program.holding():
            taken.set()
            closed.wait()
            work()

    from raftcoord import LockLost

    taken, closed = threading.Event(), threading.Event()
    _limit_callbacks(0)
    program.connect()
    holder = _in_thread(hold, daemon=daemon)
    taken.wait()
    program.client.close()
    closed.set()
    if not daemon:
        holder.join()


def close_beside_block() -> None:
    _close_beside_block(partial(program.work, assumed=RESOURCES), daemon=False)


def close_beside_daemon() -> None:
    _close_beside_block(threading.Event().wait, daemon=True)
    program.work(assumed=RESOURCES)


def sigterm_after_close() -> None:
    close_beside_daemon()
    program.signal(SIGTERM)
    program.idle()


# Event loops.


def blocked_loop() -> None:
    async def main() -> None:
        await program.take_async()
        program.work()
        await program.client.close()

    asyncio.run(main())


def loop_ends_without_close() -> None:
    async def main() -> None:
        await program.take_async()
        await asyncio.to_thread(program.work)

    asyncio.run(main())


def loop_after_main_thread() -> None:
    async def main() -> None:
        await program.take_async()
        taken.set()
        program.work()
        async with program.client, program.client.lock(f"{program.name}/other"):
            pass

    taken = threading.Event()
    _in_thread(lambda: asyncio.run(main()))
    taken.wait()


# Signals.


def sigterm() -> None:
    program.take()
    program.work_until_signal(SIGTERM)


def sighup() -> None:
    program.take()
    program.work_until_signal(SIGHUP)


def ctrl_c() -> None:
    sys.excepthook = lambda *_: None
    with program.holding():
        program.work_until_signal(SIGINT)


def ignored_signal() -> None:
    signal.signal(SIGHUP, signal.SIG_IGN)
    program.take()
    program.signal(SIGHUP)
    os.wait()
    program.work()


def own_handler() -> None:
    signal.signal(SIGTERM, lambda *_: sys.exit(7))
    sigterm()


def handler_closes_client() -> None:
    """The handler interrupts a call of the client that it closes."""
    signal.signal(SIGTERM, lambda *_: (program.client.close(), sys.exit(7)))
    returns()
    lock = program.client.lock(f"{program.name}/other", ttl=program.ttl)
    with lock:
        program.signal(SIGTERM)
    while True:
        with lock:
            pass


def sigterm_with_client_of_thread() -> None:
    """Only the main thread can install handlers, and here it is blocked in `join`."""
    _in_thread(sigterm, daemon=True).join()


def sigterm_after_main_thread() -> None:
    """The main thread waits for the other one inside the interpreter's shutdown."""
    program.connect()
    _in_thread(lambda: (threading.main_thread().join(), sigterm()))


def sigterm_with_client_after_main_thread() -> None:
    from raftcoord import Client  # noqa: F401

    _in_thread(lambda: (threading.main_thread().join(), sigterm()))


def sigterm_in_exit_function() -> None:
    program.take()
    atexit.register(program.work_until_signal, SIGTERM)


def sigterm_as_pid_1() -> None:
    """For PID 1 of a container, the kernel ignores signals without a handler."""
    assert os.getpid() == 1
    sigterm()


def _flush_after_second_signal(_ranges: object = None) -> None:
    program.signal(SIGHUP)  # systemd can send both
    _flush()


def sigterm_during_callback() -> None:
    _limit_callbacks(600)
    program.take(on_revoked=_flush_after_second_signal)
    program.signal(SIGTERM)
    program.idle()


def sigterm_in_serving_block() -> None:
    _limit_callbacks(600)
    program.take()
    with program.member.serving(RING_KEY):
        program.signal(SIGTERM)
        program.wait_until(lambda: not program.member.range_of(RING_KEY))
        _flush_after_second_signal()
    program.member.leave()


def sigterm_in_event_loop() -> None:
    async def main() -> None:
        await program.take_async(on_revoked=lambda _: asyncio.to_thread(_flush_after_second_signal))
        program.signal(SIGTERM)
        while True:
            await asyncio.sleep(POLL_INTERVAL)

    _limit_callbacks(600)
    asyncio.run(main())


def sigterm_with_hanging_callback() -> None:
    _limit_callbacks(1)
    program.take(on_revoked=_hang)
    program.work_until_signal(SIGTERM)


# Ends that the client cannot notice.


def sigkill() -> None:
    program.take()
    program.work_until_signal(SIGKILL)


def os_exit() -> None:
    returns()
    os._exit(0)


def execs() -> None:
    returns()
    os.execv("/bin/sh", ["sh", "-c", "exit 7"])


# Stalls. The test ends them with SIGCONT and by closing stdin.


def stopped() -> None:
    program.take()
    program.stall(lambda: os.kill(os.getpid(), SIGSTOP))


def holds_the_gil() -> None:
    import ctypes

    program.take()
    program.stall(ctypes.PyDLL(None).getchar)


def never_yields() -> None:
    program.take()
    program.stall(sys.stdin.read)


# Forks.


def forked_children_end() -> None:
    """Neither a child's exit through its parent's blocks nor its signal frees anything."""
    from raftcoord.client import Misused

    try:
        with program.holding():
            for end, status in (sys.exit, 0), (partial(signal.raise_signal, SIGTERM), -SIGTERM):
                if not (child := os.fork()):
                    end()
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == status
            program.work()
    except Misused as error:
        if error.fields["reason"] != "forked":
            raise


def forked_child_holds() -> None:
    program.connect()
    program.client.keys.get(program.name)  # the child inherits a connection
    if os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
    returns()


def forked_child_outlives_parent() -> None:
    """The child neither renews its parent's leases nor believes that it has them."""
    program.take()
    if not os.fork():
        program.client.lock(f"{program.name}-child", ttl=program.ttl).acquire()
        program.idle(STEP_INTERVAL)
    program.work_until_signal(SIGKILL)


def _start_worker(method: str, target: Callable[[], object]) -> Any:
    import multiprocessing

    worker = multiprocessing.get_context(method).Process(target=target)
    worker.start()
    return worker


def _in_worker(method: str, target: Callable[[], object]) -> None:
    worker = _start_worker(method, target)
    worker.join()
    sys.exit(worker.exitcode)


def _leave_work_to_thread() -> None:
    program.take()
    _in_thread(program.work)


fork_worker = partial(_in_worker, "fork", returns)
spawn_worker = partial(_in_worker, "spawn", returns)
forkserver_worker = partial(_in_worker, "forkserver", returns)
fork_worker_thread = partial(_in_worker, "fork", _leave_work_to_thread)
spawn_worker_thread = partial(_in_worker, "spawn", _leave_work_to_thread)
forkserver_worker_thread = partial(_in_worker, "forkserver", _leave_work_to_thread)
worker_exit_during_callback = partial(_in_worker, "fork", exit_during_callback)


def exit_waits_for_worker() -> None:
    """The worker relies on the resources of its parent, whose main function has returned."""
    import multiprocessing.util  # noqa: F401  # its exit function now runs after the client's

    program.take()
    _start_worker("fork", partial(program.work, assumed=RESOURCES))
