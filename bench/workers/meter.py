"""Times a worker's runs from inside its process. The three steps do nothing else."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

CONCURRENCY: Final = 8
"""Runs that either worker executes at once: the default of `Saga.work`."""
STEPS: Final = ("reserve", "charge", "ship")
DATA: Final = {"order": 42, "part": "bolt"}


class Job(Struct, frozen=True):
    """The argument of a worker's process.

    Attributes:
        address: of the nodes, or the URL of the database.
        servers: ids of the servers' processes.
        new: runs to add to the backlog first.
        warm_up: runs that end before the measurement begins.
        runs: runs to measure.
        result: file to which the process writes its `Result`.
    """

    address: str
    servers: list[int]
    new: int
    warm_up: int
    runs: int
    result: str


class Times(Struct, frozen=True):
    """Seconds on the clock, and processor seconds of the worker and of all servers."""

    clock: float
    worker: float
    servers: float

    def plus(self, other: Times, factor: float) -> Times:
        """Return these times plus `factor` times the others."""
        return Times(
            clock=self.clock + factor * other.clock,
            worker=self.worker + factor * other.worker,
            servers=self.servers + factor * other.servers,
        )


NO_TIME: Final = Times(clock=0, worker=0, servers=0)


class Result(Struct, frozen=True):
    """What a worker's process has measured.

    Attributes:
        start_up: from the worker's start to its first step.
        window: the measured runs.
        finished: all runs that have left the backlog.
    """

    start_up: Times
    window: Times
    finished: int


def processor_seconds(pids: Iterable[int]) -> float:
    """Return the processor time of processes and their children, which may have exited."""
    total = 0.0
    for pid in pids:
        with suppress(OSError):  # a child may end at any time, and only Linux has these files
            fields = Path(f"/proc/{pid}/stat").read_text("ascii").rpartition(")")[2].split()
            # utime, stime, cutime and cstime; see proc_pid_stat(5).
            total += sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
            children = Path(f"/proc/{pid}/task/{pid}/children").read_text("ascii")
            total += processor_seconds(map(int, children.split()))
    return total


class Meter:
    """The counter of a worker's steps. Create it just before the worker starts.

    Attributes:
        done: set once all runs of the job are measured.
    """

    def __init__(self, job: Job) -> None:
        self.done = threading.Event()
        self._job = job
        self._lock = threading.Lock()
        self._finished = 0
        self._marks = {"start": self._now()}

    def _now(self) -> Times:
        servers = processor_seconds(self._job.servers)
        return Times(clock=time.monotonic(), worker=time.process_time(), servers=servers)

    def step(self, name: str) -> dict[str, str]:
        """Count a step, and return its result."""
        with self._lock:
            if "first step" not in self._marks:
                self._marks["first step"] = self._now()
            if name == STEPS[-1]:
                self._finished += 1
                if self._finished == self._job.warm_up:
                    self._marks["warm"] = self._now()
                if self._finished == self._job.warm_up + self._job.runs:
                    self._marks["end"] = self._now()
                    self.done.set()
        return {"done": name}

    def write(self) -> None:
        """Write the result. Call it once `done` is set, and the worker has stopped."""
        result = Result(
            start_up=self._marks["first step"].plus(self._marks["start"], -1),
            window=self._marks["end"].plus(self._marks["warm"], -1),
            finished=self._finished,
        )
        Path(self._job.result).write_bytes(msgspec.json.encode(result))
