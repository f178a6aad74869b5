"""Process pool that isolates failures.

Workers are forked from a process that has only imported modules, so with `fresh` no state leaks
between tasks. If a worker dies, raises or times out, its task is reported as lost and the worker is
replaced.
"""

from __future__ import annotations

import gc
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection, wait
from typing import Any, Generic, TypeVar

T = TypeVar("T")
R = TypeVar("R")

RECYCLE = 200
"""Number of tasks after which a worker is replaced, to bound leaks."""
WALL_FACTOR = 8.0
"""Wall-clock limit of a task as a multiple of its CPU limit, allowing for a busy machine."""
GRACE = 10.0
"""Seconds that a timed-out worker gets to report its stack."""


@dataclass(frozen=True)
class Lost:
    """A task without a result: it raised, timed out (`late`), or its process died."""

    why: str
    late: bool = False


@dataclass
class _Worker(Generic[T]):
    process: Any
    pipe: Connection
    task: T | None = None
    kill_at: float = 0.0
    done: int = 0


def cores() -> int:
    """Return the number of cores available to this process."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


class Pool(Generic[T, R]):
    """A pool of `jobs` processes that run `work(task)`.

    Args:
        work: module-level function; tasks and results are pickled.
        cpu_limit: CPU seconds allowed per task.
        fresh: use a new process for every task.
        preload: modules to import once, before forking.
    """

    def __init__(
        self,
        work: Callable[[T], R],
        *,
        jobs: int,
        cpu_limit: float,
        fresh: bool = False,
        preload: Sequence[str] = (),
    ) -> None:
        self._work = work
        self._jobs = max(1, jobs)
        self._cpu_limit = cpu_limit
        self._most = 1 if fresh else RECYCLE
        method = (
            "forkserver" if "forkserver" in multiprocessing.get_all_start_methods() else "spawn"
        )
        self._context: Any = multiprocessing.get_context(method)
        if method == "forkserver":
            self._context.set_forkserver_preload([__name__, work.__module__, *preload])
        self._workers: list[_Worker[T]] = []

    def run(self, tasks: Iterable[T]) -> Generator[tuple[T, R | Lost], None, None]:
        """Yield each task with its result, in completion order.

        All workers are stopped when the generator finishes, is closed or raises.
        """
        waiting = iter(tasks)
        more = True
        try:
            while True:
                while more and len(self._busy()) < self._jobs:
                    task = next(waiting, None)
                    if task is None:
                        more = False
                    else:
                        self._assign(task)
                if not self._busy():
                    return
                yield from self._collect()
        finally:
            self._end()

    def _busy(self) -> list[_Worker[T]]:
        return [worker for worker in self._workers if worker.task is not None]

    def _assign(self, task: T) -> None:
        worker = next((worker for worker in self._workers if worker.task is None), None)
        if worker is None:
            ours, theirs = self._context.Pipe()
            arguments = (theirs, self._work, self._cpu_limit, list(sys.path), self._most == 1)
            process = self._context.Process(target=_serve, args=arguments, daemon=True)
            with _signals_blocked():
                process.start()
            theirs.close()
            worker = _Worker(process, ours)
            self._workers.append(worker)
        worker.task = task
        worker.kill_at = time.monotonic() + self._cpu_limit * WALL_FACTOR + GRACE
        try:
            worker.pipe.send(task)
        except (BrokenPipeError, ConnectionResetError):
            return  # the worker died; `_collect` reports it

    def _collect(self) -> Iterator[tuple[T, R | Lost]]:
        busy = self._busy()
        first = min(worker.kill_at for worker in busy)
        wait([worker.pipe for worker in busy], max(first - time.monotonic(), 0.0))
        for worker in busy:
            task = worker.task
            assert task is not None
            if worker.pipe.poll():
                result = self._receive(worker)
            elif time.monotonic() >= worker.kill_at:
                result = Lost(
                    f"silent for {self._cpu_limit * WALL_FACTOR + GRACE:g} s; killed", late=True
                )
            else:
                continue
            worker.task = None
            worker.done += 1
            if isinstance(result, Lost) or worker.done >= self._most:
                self._stop_worker(worker)
            yield task, result

    def _receive(self, worker: _Worker[T]) -> R | Lost:
        try:
            result: R | Lost = worker.pipe.recv()
        except (EOFError, ConnectionResetError):
            worker.process.join(GRACE)
            return Lost(f"its process died: {_ending(worker.process.exitcode)}")
        return result

    def _stop_worker(self, worker: _Worker[T]) -> None:
        self._workers.remove(worker)
        worker.pipe.close()
        worker.process.kill()
        worker.process.join()
        worker.process.close()

    def _end(self) -> None:
        for worker in self._workers:
            worker.process.kill()  # kill all first: the joins below may be interrupted
        for worker in list(self._workers):
            self._stop_worker(worker)


@contextmanager
def _signals_blocked() -> Iterator[None]:
    """Defer signals: a half-written request would crash the fork server with a traceback."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _ending(code: int | None) -> str:
    if code is None:
        return "unknown cause"
    if code < 0:
        return f"signal {signal.Signals(-code).name}"
    return f"exit status {code}"


def _serve(
    pipe: Connection, work: Callable[[Any], Any], cpu_limit: float, path: list[str], fresh: bool
) -> None:
    """Run tasks in a worker until the pipe closes."""
    if fresh:
        gc.disable()  # process exit frees everything at no cost
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # the parent handles process-group signals
    sys.path[:] = path
    logging.disable(logging.CRITICAL)
    sys.unraisablehook = lambda _: None  # raised by generators of killed simulated processes
    while True:
        try:
            task = pipe.recv()
        except EOFError:
            return
        watch = _Watchdog(pipe, cpu_limit)
        result: Any
        try:
            result = work(task)
        except BaseException:  # noqa: BLE001 - reported as a lost task
            result = Lost(traceback.format_exc())
        watch.end()
        try:
            pipe.send(result)
        except (BrokenPipeError, ConnectionResetError):
            return


class _Watchdog:
    """Timer that reports the main thread's stack and exits if a task exceeds its limit."""

    def __init__(self, pipe: Connection, cpu_limit: float) -> None:
        self._pipe = pipe
        self._cpu_limit = cpu_limit
        self._thread = threading.get_ident()
        self._until = time.process_time() + cpu_limit, time.monotonic() + cpu_limit * WALL_FACTOR
        self._lock = threading.Lock()
        self._over = False
        self._arm()

    def _arm(self) -> None:
        self._timer = threading.Timer(self._cpu_limit, self._check)
        self._timer.daemon = True
        self._timer.start()

    def _check(self) -> None:
        with self._lock:
            if self._over:
                return
            if time.process_time() < self._until[0] and time.monotonic() < self._until[1]:
                self._arm()
                return
            self._give_up()

    def _give_up(self) -> None:
        frame = sys._current_frames().get(self._thread)
        stack = "".join(traceback.format_stack(frame)) if frame is not None else "unknown\n"
        why = f"it took longer than {self._cpu_limit:g} s; stack:\n{stack}"
        self._pipe.send(Lost(why, late=True))
        os._exit(1)

    def end(self) -> None:
        """Disarm the watchdog."""
        with self._lock:
            self._over = True
            self._timer.cancel()
