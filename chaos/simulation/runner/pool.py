"""Runs tasks in parallel, each in a new process.

Workers are forked from a process that has only imported modules, so no state leaks between tasks.
If a worker dies, raises or times out, only its own task is lost. `concurrent.futures` cannot do
this: it has no time limit per task, and one dead worker breaks its whole pool.
"""

from __future__ import annotations

import gc
import logging
import multiprocessing
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from multiprocessing.connection import Connection, wait
from types import FrameType
from typing import Generic, TypeVar

T = TypeVar("T")
R = TypeVar("R")

WALL_FACTOR = 8.0
"""Wall-clock limit of a task as a multiple of its CPU limit, allowing for a busy machine."""
GRACE = 10.0
"""Seconds that a timed-out worker gets to report its stack."""
PRELOAD = "chaos.simulation.simulate"
"""Imported once by the fork server instead of by every worker."""
_INTERRUPTS = (signal.SIGINT, signal.SIGTERM)
_CONTEXT = multiprocessing.get_context("forkserver")


@dataclass(frozen=True)
class Lost:
    """A task without a result: it raised, timed out (`late`), or its process died."""

    why: str
    late: bool = False


def cores() -> int:
    """Return the number of cores available to this process."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def run_each(
    work: Callable[[T], R], tasks: Iterable[T], *, jobs: int, cpu_limit: float
) -> Generator[tuple[T, R | Lost], None, None]:
    """Yield each task with its result, in completion order. Closing the generator kills workers.

    Args:
        work: module-level function; tasks and results are pickled.
        tasks: advanced only when a worker can start, so it may depend on the results so far.
        jobs: number of parallel workers.
        cpu_limit: CPU seconds allowed per task.
    """
    _CONTEXT.set_forkserver_preload([__name__, work.__module__, PRELOAD])
    waiting = iter(tasks)
    running: list[_Worker[T, R]] = []
    try:
        while True:
            for task in islice(waiting, max(1, jobs) - len(running)):
                # Defer signals: a half-written request would crash the fork server.
                mask = signal.pthread_sigmask(signal.SIG_BLOCK, _INTERRUPTS)
                try:
                    running.append(_Worker(work, task, cpu_limit))
                finally:
                    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            if not running:
                return
            timeout = max(0.0, running[0].deadline - time.monotonic())
            ready = wait([worker.pipe for worker in running], timeout)
            ended = next((worker for worker in running if worker.pipe in ready), running[0])
            result = ended.finish()
            running.remove(ended)
            yield ended.task, result
    finally:
        for worker in running:
            worker.kill()  # kill all first: the joins below may be interrupted
        for worker in running:
            worker.process.join()


class _Worker(Generic[T, R]):
    """A process that runs one task and sends its result through `pipe`."""

    def __init__(self, work: Callable[[T], R], task: T, cpu_limit: float) -> None:
        self.task = task
        self.pipe, sender = _CONTEXT.Pipe(duplex=False)
        arguments = (work, task, cpu_limit, sender)
        self.process = _CONTEXT.Process(target=_serve, args=arguments, daemon=True)
        with sender:
            self.process.start()
        # The first start waits for the fork server's imports, which are no part of the task.
        self.deadline = time.monotonic() + cpu_limit * WALL_FACTOR + GRACE

    def finish(self) -> R | Lost:
        """Take the result, if there is one, and end the process."""
        result: R | Lost = Lost("it stopped responding and was killed", late=True)
        try:
            if self.pipe.poll():
                result = self.pipe.recv()
        except (EOFError, OSError):
            self.process.join(GRACE)
            result = Lost(f"its process died: {_ending(self.process.exitcode)}")
        self.pipe.close()
        self.kill()
        self.process.join()
        return result

    def kill(self) -> None:
        """Kill the process unless it has exited: the fork server frees its id at once."""
        if self.process.is_alive():
            self.process.kill()


def _ending(code: int | None) -> str:
    if code is not None and code < 0:
        return f"signal {signal.Signals(-code).name}"
    return f"exit status {code}"


def _serve(work: Callable[[T], R], task: T, cpu_limit: float, pipe: Connection) -> None:
    """Run the task in the worker."""

    def exit_with(result: R | Lost) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGPROF, signal.SIGALRM))
        with suppress(BrokenPipeError):
            pipe.send(result)
        os._exit(0)

    def time_out(number: int, frame: FrameType | None) -> None:
        stack = "".join(traceback.format_stack(frame))
        exit_with(Lost(f"it took longer than {cpu_limit:g} s; stack:\n{stack}", late=True))

    gc.disable()  # process exit frees everything at no cost
    logging.disable(logging.CRITICAL)
    sys.unraisablehook = lambda _: None  # raised by generators of killed simulated processes
    for number in _INTERRUPTS:
        signal.signal(number, signal.SIG_IGN)  # the parent handles signals to the process group
    signal.signal(signal.SIGPROF, time_out)
    signal.signal(signal.SIGALRM, time_out)
    signal.setitimer(signal.ITIMER_PROF, cpu_limit)
    signal.setitimer(signal.ITIMER_REAL, cpu_limit * WALL_FACTOR)
    try:
        exit_with(work(task))
    except BaseException:  # noqa: BLE001 - reported as a lost task
        exit_with(Lost(traceback.format_exc()))
