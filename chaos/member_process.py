"""A worker as users write it: a `Client` that serves keys of a handoff ring and takes locks.

The workload `members` starts and ends such processes. Each reads a `Plan` as JSON from the first
line of stdin, joins the ring at the second line, and ends in the way that the third names. It
records in the history:

- `native.own`: from `on_assigned` to the end of `on_revoked`, or the time in a `serving` block or
  in the task of a partition, which belongs to a second ring;
- `native.claim`: a moment at which the library reported a key or lock as held.

It also runs with the client of the latest release, so it may use only names that exist there.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import traceback
from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct

from chaos.exit_status import BUG
from chaos.history import FORMAT, Header, Invoke, Result, Writer
from cluster.harness.connect import ConnectOptions
from raftcoord.client import Client, Member, Partition, RaftcoordError, Range, Ring
from raftcoord.hashring import position

TTL: Final = 3.0
KEYS: Final = tuple(f"key-{number}" for number in range(12))
PARTITIONS: Final = tuple(f"tenant-{number}" for number in range(7))
VIRTUAL_NODES: Final = 8
LONGEST_FLUSH: Final = 0.8
"""Seconds that `on_revoked`, or the end of a partition's task, may take."""
LONGEST_WORK: Final = 0.3
"""Seconds that a `serving` block may take."""

Ending = Literal["leave", "drain", "update", "close", "exit"]
"""How the process ends by itself; `update` starts a drain and leaves without waiting for it."""


class Plan(Struct, frozen=True):
    """Configuration of a member process.

    Args:
        process: unique name of the process.
        member: name in the ring, which its predecessor and its successor also use.
        ring: name of the ring; also the prefix of the locks.
        dealt_ring: name of the ring with partitions.
        urls: addresses of the nodes.
        history: path of the history file.
    """

    process: str
    member: str
    ring: str
    dealt_ring: str
    urls: list[str]
    connect: ConnectOptions
    history: str
    seed: int


class Worker:
    """The client of one process, its callbacks and its threads."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._random = Random(plan.seed)
        self._writer = Writer(Path(plan.history), Header(FORMAT))
        self._numbers = count(1)
        self._owned: dict[str, Invoke] = {}
        self._session: int | None = None
        connect = plan.connect
        self._client = Client(
            plan.urls, ca=connect.ca or None, credential=connect.credential or None
        )
        self._ring = self._client.ring(plan.ring)
        self._dealt_ring = self._client.ring(plan.dealt_ring)

    def join(self) -> Member:
        """Join the ring and start working. Raises RaftcoordError."""
        self._ring.configure(handoff=True, virtual_nodes=VIRTUAL_NODES)
        self._ring.members()  # loads the ring, so that the callbacks need no request
        # A lock keeps the session alive after the membership has ended.
        self._own_lock = self._client.lock(f"{self._plan.ring}/{self._plan.process}", ttl=TTL)
        self._own_lock.acquire()
        self._join_dealt_ring()
        member = self._ring.join(
            self._plan.member,
            ttl=TTL,
            meta={"process": self._plan.process},
            on_assigned=self._assigned,
            on_revoked=self._revoked,
        )
        threading.Thread(target=self._serve, args=(member,), daemon=True).start()
        threading.Thread(target=self._take_turns, daemon=True).start()
        return member

    def _join_dealt_ring(self) -> None:
        """Join the ring with partitions. This member ends with the client or the process."""
        plan, ring = self._plan, self._dealt_ring
        ring.configure(handoff=True, partitions=list(PARTITIONS))
        ring.members()
        ring.join(plan.member, ttl=TTL, meta={"process": plan.process}, run=self._work)

    def end(self, member: Member, ending: Ending) -> None:
        """Give up the keys. Raises RaftcoordError, and TimeoutError if a drain does not finish."""
        if ending == "drain":
            member.drain(timeout=4 * TTL)
            os._exit(0)  # a finished drain needs no further step
        if ending == "update":
            member.update(state="draining")
            time.sleep(self._random.uniform(0, LONGEST_FLUSH / 2))
        if ending in ("update", "leave"):
            member.leave()
        if ending != "exit":
            self._client.close()

    def _session_in(self, ring: Ring) -> int | None:
        """Return the session of this process's member, or None if the ring does not show it."""
        with suppress(RaftcoordError):
            entry = ring.members().get(self._plan.member)
            if entry and entry.get("meta") == {"process": self._plan.process}:
                return entry["session"]
        return None

    def _work(self, partition: Partition) -> None:
        session = self._session_in(self._dealt_ring)
        task = self._begin("native.own", str(partition.id), partition.token, session=session)
        partition.revoked.wait()
        time.sleep(self._random.choice((0, self._random.uniform(0, LONGEST_FLUSH))))
        self._end(task)

    def _assigned(self, ranges: Iterable[Range]) -> None:
        self._session = self._session_in(self._ring) or self._session
        for key, token in _keys_in(ranges):
            self._owned[key] = self._begin("native.own", key, token, session=self._session)

    def _revoked(self, ranges: Iterable[Range]) -> None:
        time.sleep(self._random.choice((0, self._random.uniform(0, LONGEST_FLUSH))))
        for key, _ in _keys_in(ranges):
            self._end(self._owned.pop(key))

    def _serve(self, member: Member) -> None:
        while True:
            time.sleep(0.02)
            key, asked = self._random.choice(KEYS), time.monotonic_ns()
            if (found := member.range_of(key)) is not None:
                self._end(self._begin("native.claim", key, found.token, at=asked))
            session = self._session
            with suppress(RaftcoordError), member.serving(key) as served:
                block = self._begin("native.own", key, served.token, session=session)
                time.sleep(self._random.uniform(0, LONGEST_WORK))
                self._end(block)

    def _take_turns(self) -> None:
        while True:
            time.sleep(0.2)
            with suppress(RaftcoordError), self._client.lock(self._plan.ring, ttl=TTL) as grant:
                for _ in range(self._random.randint(1, 5)):
                    asked = time.monotonic_ns()
                    if grant.remaining() > 0:
                        self._end(self._begin("native.claim", "lock", grant.token, at=asked))
                    time.sleep(0.1)

    def _begin(
        self, kind: str, key: str, token: int | None, at: int | None = None, **more: Any
    ) -> Invoke:
        process = self._plan.process
        arguments = {"name": f"{self._plan.ring}/{key}", "token": token, **more}
        number = f"{process}-{next(self._numbers)}"
        line = Invoke(at or time.monotonic_ns(), number, process, "", kind, arguments)
        self._writer.write(line)
        return line

    def _end(self, line: Invoke) -> None:
        self._writer.write(Result(time.monotonic_ns(), line.id, "ok"))


def _keys_in(ranges: Iterable[Range]) -> list[tuple[str, int | None]]:
    """Return each key in the ranges, with its token."""
    return [
        (key, each.token)
        for each in ranges
        for key in KEYS
        if each.first <= position(key, "md5") <= each.last
    ]


def _broken(failed: threading.ExceptHookArgs) -> None:
    """Exit when a thread crashes, so that the run does not silently test less."""
    traceback.print_exception(failed.exc_type, failed.exc_value, failed.exc_traceback)
    os._exit(BUG)


def main() -> None:
    """Follow the commands on stdin. A request that fails ends the process."""
    threading.excepthook = _broken
    worker = Worker(msgspec.json.decode(sys.stdin.readline(), type=Plan))
    with suppress(RaftcoordError, TimeoutError):
        if sys.stdin.readline():
            member = worker.join()
            worker.end(member, msgspec.convert(sys.stdin.readline().strip() or "exit", Ending))


if __name__ == "__main__":
    main()
