"""What the benchmark tells a worker's process."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

VARIABLE: Final = "BENCH_JOB"
RING: Final = "tenants"
CONCURRENCY: Final = 8
"""Rounds that each worker executes at once: the default of `raftcoord worker`."""


class Load(Struct, frozen=True):
    """The work of all workers together.

    Attributes:
        pause: seconds between two rounds of a key. With 0, the workers are never idle.
        call: seconds for which each round sleeps, as in a call to another system.
    """

    keys: int
    pause: float = 0.0
    call: float = 0.0


class Job(Struct, frozen=True):
    """The value of `VARIABLE`.

    Attributes:
        url: of the database.
        log: the file to which all workers append their rounds.
    """

    load: Load
    url: str
    log: str
