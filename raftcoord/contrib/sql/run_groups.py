"""Begins the runs of several outbox rows at once, so that they share a log entry.

A node puts the commands that arrive together into one entry. A relay that waits for each response
therefore pays one entry for each row, and one commit of its database for the row's mark.

That mark, the column `began`, must be durable before the request is sent. The cluster forgets a
run's key after its retention, and then only the mark prevents a second run. But the mark cannot
tell whether the request was sent. If the relay dies and the next one comes late, an operator must
decide about each marked row. Marking a whole batch would leave all its rows in doubt, so the relay
marks a small group, and sends it before it marks the next.

The requests of a group leave in the order of their rows, so the ids of the runs rise in that order
unless a request is retried or has a connection of its own. Nothing else depends on that sequence:
a batch has at most one row of each `order`, and a group at most one row for each run's key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftcoord.client import Client, Misused, extensions
from raftcoord.client.sagas.beginning import NewRun, begin_run
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.contrib.sql.operations.records import BATCH, ClaimedRow
from raftcoord.contrib.sql.run_keys import HAS_ROW, asks_to_remember, may_wait
from raftcoord.errors import LimitReached, Malformed, OutcomeUnknown, RaftcoordError

GROUP: Final = BATCH // 4
"""Rows that are marked and sent at once. A row of a backlog then costs 0.04 log entries."""
AWAITS_UPGRADE: Final = "the row waits for an upgrade: "
UNREADABLE: Final = "the column arguments is unreadable"
"""Starts of the column `error`. Every release writes the second for a row of a newer one."""


class Unsent(NamedTuple):
    """A row without a transaction, and its decoded arguments."""

    row: ClaimedRow
    request: dict[str, Any]


@dataclass
class Attempt:
    """One request to begin a row's run. If it is interrupted, it has neither `view` nor `error`.

    Attributes:
        has_started: the client has begun to send the request.
        view: the run, if the cluster has begun or found it.
    """

    unsent: Unsent
    has_started: bool = False
    view: dict[str, Any] | None = None
    error: Exception | None = None

    @property
    def has_no_room(self) -> bool:
        """Whether the cluster has rejected the run because its saga's window is full."""
        return isinstance(self.error, LimitReached) and self.error.fields.get("reason") == "window"

    @property
    def has_surely_failed(self) -> bool:
        """Whether the cluster has not executed the request, and never will."""
        if isinstance(self.error, Misused):  # the client was closed, perhaps after it had sent it
            return not self.has_started
        return isinstance(self.error, RaftcoordError) and not isinstance(self.error, OutcomeUnknown)


def next_group(waiting: Sequence[Unsent], limit: int) -> list[Unsent]:
    """Return the first row, and the later ones whose runs may begin together with its run."""
    if not is_new_run(waiting[0].row):
        return [waiting[0]]
    by_key: dict[str, Unsent] = {}
    for unsent in waiting:
        if unsent.row.kind != "run":
            continue  # a program that adds a message with each run must get full groups too
        if len(by_key) == limit or not is_new_run(unsent.row):
            break
        # A later row with the same key waits for another group, or it might overtake the first.
        by_key.setdefault(unsent.request["key"], unsent)
    return list(by_key.values())


def is_new_run(row: ClaimedRow) -> bool:
    """Return whether a row is for a `Saga`, and no attempt can have begun its run."""
    return row.kind == "run" and not row.age


def begin_together(client: Client, attempts: Sequence[Attempt], *, in_doubt: bool) -> None:
    """Make the attempts concurrently. Each has its outcome as soon as the client knows it.

    Args:
        in_doubt: an earlier attempt may begin these runs too. They must not wait for room in the
            window, or the cluster could forget that attempt.
    """
    try:
        connection = extensions.connection_in_background(client)
        extensions.run_in_background(client, _begin_all(connection, attempts, in_doubt=in_doubt))
    except Misused as error:
        for attempt in attempts:
            if attempt.view is None and attempt.error is None:
                attempt.error = error


async def _begin_all(
    connection: ClusterConnection, attempts: Sequence[Attempt], *, in_doubt: bool
) -> None:
    await asyncio.gather(*(_begin(connection, attempt, in_doubt=in_doubt) for attempt in attempts))


async def _begin(connection: ClusterConnection, attempt: Attempt, *, in_doubt: bool) -> None:
    row, request = attempt.unsent
    options: Any = {name: request[name] for name in request.keys() - {"urls", "timeout", HAS_ROW}}
    if remember := asks_to_remember(request):
        del options["retention"]
    new = NewRun(
        request["urls"],
        request["timeout"],
        options,
        remember=remember,
        queued=True,
        ignore_window=in_doubt or not may_wait(row.key, request),
    )
    try:
        beginning = begin_run(connection, new)
    except RaftcoordError as error:
        attempt.error = error
        return
    except (TypeError, ValueError) as error:  # such as an option of a newer version
        attempt.error = unreadable(str(error))
        return
    attempt.has_started = True
    try:
        attempt.view = await beginning
    except Exception as error:  # noqa: BLE001  # the relay raises it once all attempts have ended
        attempt.error = error


def unreadable(why: str) -> Malformed:
    """Return the rejection of a row whose arguments this version cannot use."""
    advice = "upgrade the recovery if a newer version added the row, otherwise correct or delete it"
    return Malformed(f"{UNREADABLE} ({why}): {advice}")
