"""Rows that wait in the outbox because their saga's window in the cluster is full.

The relay must find each saga's oldest held row, and all other rows, without reading the rest. A new
column or index would need a migration by the table's owner. A later `due` would have the relay
rewrite the whole backlog again and again, and lose its sequence.

So a held row gets a `due` before `HELD_BELOW`, where no other row has one. Each saga has a band of
`BAND` seconds there, in which a microsecond stands for a second of the row's `at`. The index on
`due` thus lists a saga's held rows together, oldest first. A relay that knows nothing of bands
takes them for overdue rows, and delivers them.

A band belongs to the saga of its first row. A saga takes the first band, from the one that its hash
selects, that no other saga has. The hash keeps two relays from choosing one empty band for two
sagas at the same moment; the rows of that one batch would then wait behind the other saga's.
"""

from __future__ import annotations

import json
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftcoord.contrib.sql.operations.records import BATCH, HELD_BELOW, ClaimedRow, Records
from raftcoord.shared.saga_keys import saga_prefix

BAND: Final = 5_000
"""Seconds in a band, which suffice for an `at` up to the year 2128."""
PROBE: Final = 1.0
"""Seconds between a relay's attempts to begin a run of a saga whose window is full."""


@dataclass
class Band:
    """The held rows of one saga, as one relay knows them.

    Attributes:
        start: the band's lowest possible `due`.
        position: the `due` from which the next claim reads.
        is_full: the cluster has rejected a run since the last claim.
        last_turn: the time (`time.monotonic`) of that rejection, or else of that claim.
        size: rows in the next claim. It starts at 1 and doubles, so that a window with little room
            costs few rejections.
    """

    saga: str
    start: int
    position: float
    is_full: bool = False
    last_turn: float = float("-inf")
    size: int = 1

    @property
    def end(self) -> int:
        """A `due` between this band's rows and those of the next."""
        return self.start + BAND - 1


def bands_in(records: Records, low: int = 0, high: int = HELD_BELOW) -> Iterator[Band]:
    """Yield the bands with rows in this range, with one query for each."""
    while low < high and (first := records.first_between(low, high)) is not None:
        due, arguments = first
        try:
            saga = saga_prefix(json.loads(arguments)["key"])
        except (ValueError, LookupError, TypeError):
            saga = ""  # the row is rejected when it is claimed
        start = int(due) // BAND * BAND
        yield Band(saga=saga, start=start, position=due)
        low = start + BAND


def _preferred_start(saga: str) -> int:
    return zlib.crc32(saga.encode(errors="replace")) * BAND % HELD_BELOW


class HeldRows:
    """The bands of one outbox."""

    def __init__(self, records: Records) -> None:
        self._records = records
        self._bands: dict[int, Band] = {}

    def survey(self) -> None:
        """Learn of the rows that other relays have held back or delivered."""
        known = self._bands
        self._bands = {band.start: band for band in bands_in(self._records)}
        for start, found in self._bands.items():
            if (band := known.get(start)) is not None and band.saga == found.saga:
                band.position = found.position
                self._bands[start] = band

    def due_at(self, now: float) -> list[Band]:
        """Return the bands that may have room at this `time.monotonic`, longest waiting first."""
        bands = sorted(self._bands.values(), key=lambda band: band.last_turn)
        return [band for band in bands if not band.is_full or band.last_turn + PROBE <= now]

    def claim(self, band: Band, now: float) -> list[ClaimedRow] | None:
        """Claim a band's oldest rows, given the database's time. Return None if it is empty."""
        claim = self._records.claim(band.position, min(band.end, now), band.size)
        if claim is None:
            del self._bands[band.start]
            return None
        band.position = claim.last_due
        band.is_full = False
        band.last_turn = time.monotonic()
        band.size = min(2 * band.size, BATCH)
        return claim.rows

    def hold_if_waiting(self, row: ClaimedRow, key: str, *, was_held: bool) -> None:
        """Hold a run's row back if its window is known to be full, or older rows are held."""
        band = self._bands.get(self._start_for(saga_prefix(key)))
        if band is not None and (band.is_full or not was_held):
            _hold(row, band)

    def hold_rejected(self, row: ClaimedRow, key: str) -> None:
        """Hold back the row of a run for which the window had no room."""
        saga = saga_prefix(key)
        while (start := self._start_for(saga)) not in self._bands:
            empty = Band(saga=saga, start=start, position=start)
            self._bands[start] = next(bands_in(self._records, start, start + BAND), empty)
        band = self._bands[start]
        band.is_full = True
        band.last_turn = time.monotonic()
        band.size = 1
        _hold(row, band)

    def _start_for(self, saga: str) -> int:
        """Return the start of a saga's band, or else of the first that is not known to be taken."""
        start = _preferred_start(saga)
        while start in self._bands and self._bands[start].saga != saga:
            start = (start + BAND) % HELD_BELOW
        return start


def _hold(row: ClaimedRow, band: Band) -> None:
    row.held_at = band.start + row.at / 1e6
    band.position = min(band.position, row.held_at)
