"""The schedule of a recovery that runs as a service, in `tx recover --follow` and in the worker."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftcoord.cli.databases.base import Database
from raftcoord.client import Client, Misused

if TYPE_CHECKING:
    from raftcoord.contrib.sql import Part

FOLLOW_EVERY: Final = 5.0
"""Default seconds between two recoveries."""
RECONNECT: Final = 1.0
"""Seconds from the end of a connection to the next attempt."""
POLL: Final = 0.1
"""Most seconds between reads of the outbox. A sender that executes NOTIFY cannot be prepared."""
PAUSE_PER_ROW: Final = 0.01
"""Seconds of the first pause, for each row that was passed on since the pause before. A sender that
waits for its saga adds the next one soon, whereas the rows of many senders cost less in groups."""
PAUSE_GROWTH: Final = 1.5
"""Factor for each further pause. A lone row then causes four more reads than `POLL` alone would."""
DELIVERY: Final = 1.0
"""Seconds after which a delivery ends, so that a backlog delays no recovery."""


class Findings(NamedTuple):
    """The result of one recovery or delivery.

    Attributes:
        reasons: why rows are rejected, by key.
        refusal: why prepared parts could not be finished, such as a missing privilege.
    """

    parts: list[Part]
    reasons: Mapping[str, str]
    refusal: Misused | None = None


class _Pauses:
    """The pauses between reads of the outbox, which are shorter just after a few rows."""

    def __init__(self) -> None:
        self._seconds = POLL
        self._rows = 0

    def note(self, rows: int) -> None:
        """Count the rows that a delivery has passed on."""
        self._rows += rows

    def sleep(self) -> None:
        """Wait until the next read."""
        wanted = self._rows * PAUSE_PER_ROW if self._rows else self._seconds * PAUSE_GROWTH
        self._seconds = min(wanted, POLL)
        self._rows = 0
        time.sleep(self._seconds)


def follow(
    client: Client,
    database: Database,
    connection: Any,
    *,
    prefix: str,
    every: float,
    reported: set[Part],
) -> Iterator[Findings]:
    """Recover and deliver until a new connection is needed. Yield each result, also an empty one.

    Args:
        every: seconds between two recoveries.
        reported: the parts that the last recovery found, which the next one omits. It is updated.
    """
    from raftcoord.contrib.sql import recovery

    jobs = recovery.Recovery(client, connection, prefix, limit=DELIVERY)
    pauses = _Pauses()
    while True:
        found = jobs.run(POLL)  # a slow receiver must delay no others
        new = [part for part in found if part not in reported]
        yield Findings(new, recovery.rejections(connection), jobs.refusal)
        reported.clear()
        reported.update(found)
        end = time.monotonic() + every
        while time.monotonic() < end:
            if database.is_replaced():
                return
            began = time.monotonic()
            sent = jobs.deliver(POLL)
            is_cut_short = time.monotonic() >= began + DELIVERY
            has_backlog = bool(sent) and (is_cut_short or jobs.has_waiting_order)
            pauses.note(len(sent))
            yield Findings(sent, {})
            # Also after a delivery, or steady traffic would keep every old row.
            if not jobs.clean_up() and not has_backlog:
                pauses.sleep()
        if jobs.refusal is not None:
            return  # only a new connection gets a privilege that was granted meanwhile
