"""Continuous sampling of PostgreSQL members, and writes to each one that is a primary."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import psycopg

from tests.contrib.etcd.members import Member

INTERVAL = 0.05
Connection = psycopg.Connection[Any]


@dataclass
class Period:
    """A time during all of which a member was a primary.

    It lasts from the first response to the last request that found a primary on one connection. A
    primary becomes a standby only by a restart, which ends that connection. A slow sample therefore
    shortens a period, and cannot make two periods overlap.
    """

    member: str
    start: float
    end: float


class Observer:
    """Two threads per member, so that sampling goes on while a commit waits for a standby.

    Attributes:
        periods: in the order of their start.
        acknowledged: the id of each committed row, and the member that acknowledged it.
    """

    def __init__(self, members: Iterable[Member]) -> None:
        self.periods: list[Period] = []
        self.acknowledged: list[tuple[int, str]] = []
        self._ids = itertools.count()
        self._stopping = threading.Event()
        for member, work in itertools.product(members, (self._sample, self._write)):
            threading.Thread(target=self._reconnect, args=(member, work), daemon=True).start()

    def stop(self) -> None:
        self._stopping.set()

    def overlaps(self) -> list[tuple[Period, Period]]:
        """Return the pairs of periods that prove two primaries at the same time."""
        pairs = itertools.combinations(self.periods, 2)
        return [(a, b) for a, b in pairs if max(a.start, b.start) < min(a.end, b.end)]

    def _reconnect(self, member: Member, work: Callable[[str, Connection], None]) -> None:
        while not self._stopping.wait(4 * INTERVAL):
            with suppress(psycopg.OperationalError), member.connect() as connection:
                while _is_standby(connection):
                    if self._stopping.wait(INTERVAL):
                        return
                work(member.name, connection)

    def _sample(self, member: str, primary: Connection) -> None:
        now = time.monotonic()
        self.periods.append(period := Period(member, now, now))
        while not self._stopping.wait(INTERVAL):
            asked = time.monotonic()
            assert not _is_standby(primary)
            period.end = asked

    def _write(self, member: str, primary: Connection) -> None:
        primary.execute("create table if not exists writes (id int)")
        while not self._stopping.wait(INTERVAL):
            number = next(self._ids)
            primary.execute("insert into writes values (%s)", [number])
            self.acknowledged.append((number, member))


def _is_standby(connection: Connection) -> bool:
    return connection.execute("select pg_is_in_recovery()").fetchone() == (True,)
