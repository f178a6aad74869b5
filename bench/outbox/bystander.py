"""Another program on the same cluster, which only takes locks."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from raftcoord.client import Client
from raftcoord.errors import RaftcoordError

PAUSE: Final = 1.0
"""Seconds between two locks."""


@dataclass
class Locks:
    """The outcomes so far.

    Attributes:
        seconds: the duration of each attempt, from connecting to closing.
        errors: one for each attempt that has failed.
    """

    seconds: list[float] = field(default_factory=list)
    errors: list[RaftcoordError] = field(default_factory=list)


@contextmanager
def taking_locks(nodes: Sequence[str]) -> Iterator[Locks]:
    """Take locks during the block, each with a new client, so that each needs a new session."""
    locks, has_ended = Locks(), threading.Event()

    def take_locks() -> None:
        while not has_ended.is_set():
            began = time.monotonic()
            try:
                with Client(nodes) as client, client.lock(f"billing/{len(locks.seconds)}", wait=5):
                    pass
            except RaftcoordError as error:
                locks.errors.append(error)
            locks.seconds.append(time.monotonic() - began)
            has_ended.wait(PAUSE)

    with ThreadPoolExecutor(1) as thread:
        taking = thread.submit(take_locks)
        try:
            yield locks
        finally:
            has_ended.set()
    taking.result()
