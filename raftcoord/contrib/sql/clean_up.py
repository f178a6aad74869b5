"""Deletes the library's old rows, in slices that are short enough to deliver the outbox between.

Each generator here yields after a slice.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator
from datetime import timedelta
from itertools import chain, takewhile
from typing import Any, Final

from raftcoord.client import Client
from raftcoord.client.extensions import each_page, request
from raftcoord.client.transactions import has_reached
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations.parts import Parts
from raftcoord.contrib.sql.operations.records import Records
from raftcoord.errors import Forbidden, Forgotten, OutcomeLost, UnknownTransaction

MARKER_RETENTION: Final = timedelta(days=3)
"""Minimum age of a marker before it is deleted. `transaction` may take a day; `branch`, which may
take 30, dates its marker at the timeout."""
STEP_RETENTION: Final = timedelta(days=35)
"""Minimum time from a step's last request to the deletion of its row; exceeds every timeout."""
SLICE: Final = 100
"""Rows in a slice. In MySQL and SQLite, each takes up to two statements."""
ROWS_PER_RUN: Final = 10_000
"""Most old steps, and most unused orders, that one clean-up handles."""
CHECKS_PER_RUN: Final = 1_000
"""Old rows of each table that a clean-up with a prefix examines. Each costs a request."""
RECHECK: Final = 3_600.0
"""Seconds until such a clean-up asks again for the transaction of a marker that it has kept."""


class KeptMarkers:
    """The old markers whose transactions a relay has recently found unfinished or unreadable."""

    def __init__(self) -> None:
        self._gids: set[str] = set()
        self._since = time.monotonic()

    def recent(self) -> set[str]:
        """Return their names, as a set to which the caller adds."""
        if time.monotonic() > self._since + RECHECK:
            self._gids = set()
            self._since = time.monotonic()
        return self._gids


def listed(
    client: Client, state: str, key_prefix: str = "", **filters: str
) -> Iterator[dict[str, Any]]:
    """Yield the transactions in this state whose keys have the prefix, by rising id."""
    pages = each_page(client, "transactions", state=state, prefix=key_prefix, **filters)
    return chain.from_iterable(pages)


def orders(records: Records) -> Iterator[None]:
    """Delete the rows of orders that have had no message for some time."""
    for _ in range(0, ROWS_PER_RUN, SLICE):
        if records.expire_orders(SLICE) < SLICE:
            return
        yield


def steps(client: Client, records: Records, key_prefix: str) -> Iterator[None]:
    """Delete old barrier rows of this cluster, unless it may still send a request for them."""
    if not records.has_steps():
        return
    cluster = request(client, "GET", "/v1/status").value["cluster"]
    # The extra hour collects rows, so that most runs need not list the transactions.
    if not records.old_steps(cluster, STEP_RETENTION + timedelta(hours=1), 1):
        return
    limit = CHECKS_PER_RUN if key_prefix else ROWS_PER_RUN
    # The lists end there, before the runs that a backlog or an outage has piled up since.
    highest = max(records.old_steps(cluster, STEP_RETENTION, limit), default=0)
    # Open ones first: a transaction that is decided meanwhile is in a later list. The lists serve
    # all slices, because a transaction that begins later has no old row.
    states = () if key_prefix else ("open", "committed", "undoing", "lost")
    pending: set[int] = set()
    for state in states:
        ids = (record["id"] for record in listed(client, state))
        pending.update(takewhile(lambda number: number <= highest, ids))
    for _ in range(0, limit, SLICE):
        numbers = [n for n in records.old_steps(cluster, STEP_RETENTION, SLICE) if n <= highest]
        ended = _ended(client, set(numbers)) if key_prefix else set(numbers) - pending
        keep = set(numbers) - ended
        records.expire_steps(cluster, STEP_RETENTION, SLICE, keep=keep, delete=ended)
        if len(numbers) < SLICE:
            return
        yield


def markers(parts: Parts, prefix: str, kept: Collection[str]) -> Iterator[None]:
    """Delete the old markers with this prefix, except `kept`."""
    limit = ROWS_PER_RUN + len(kept)
    while True:
        old = complete(parts.old_markers(prefix, MARKER_RETENTION, limit))
        for gids in _slices([gid for gid in old if gid not in kept]):
            complete(parts.delete_markers(gids))
            yield
        if len(old) < limit:
            return


def ended_markers(client: Client, parts: Parts, prefix: str, kept: KeptMarkers) -> Iterator[None]:
    """Delete the old markers with this prefix whose transactions are known to have ended."""
    skipped = kept.recent()
    old = complete(parts.old_markers(prefix, MARKER_RETENTION, CHECKS_PER_RUN))
    for gids in _slices([gid for gid in old if gid not in skipped]):
        numbers = {gid: int(gid.removeprefix(prefix).partition(":")[0]) for gid in gids}
        ended = _ended(client, set(numbers.values()))
        complete(parts.delete_markers([gid for gid in gids if numbers[gid] in ended]))
        skipped.update(gid for gid in gids if numbers[gid] not in ended)
        yield


def _slices(gids: list[str]) -> Iterator[list[str]]:
    return (gids[start : start + SLICE] for start in range(0, len(gids), SLICE))


def _ended(client: Client, numbers: Iterable[int]) -> set[int]:
    """Return the transactions that are known to need no participant's rows any more.

    A list with a prefix cannot tell: it lacks the transactions of other teams, which may have
    steps or parts in the same database.
    """
    ended = set()
    for number in numbers:
        try:
            if has_reached(client.transaction_state(number), "finished"):
                ended.add(number)
        except (Forgotten, UnknownTransaction):
            ended.add(number)
        except (Forbidden, OutcomeLost):
            continue
    return ended
