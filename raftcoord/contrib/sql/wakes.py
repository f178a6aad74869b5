"""Passes signals and cancels from the outbox to the cluster, as votes and rollbacks.

A run's row has decided each of them already, and a row of the kind `wake` only tells the cluster.
So repeats, delays and any sequence are harmless. The relay votes for a wait itself, instead of
making the wait due, because a worker's pause that arrives later would cancel that.

A wake has these arguments:

- `key`, `uid`: the run. A later run with the same key has another `uid`.
- `wait`, `value`: for a signal, the wait's name and result. A cancel has neither.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, TypeVar
from urllib.parse import quote

from raftcoord.client import Client, extensions
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import Forgotten, OutcomeLost, TransactionDecided, VoteConflict

_A = TypeVar("_A")
_R = TypeVar("_R")


async def run_named(connection: ClusterConnection, key: str) -> dict[str, Any] | None:
    """Return the view of the run with this key, or None if the cluster has none or has lost it."""
    try:
        response = await connection.request("GET", f"/v1/transactions?key={quote(key, safe='')}")
    except OutcomeLost:
        return None
    return next(iter(response.value["transactions"]), None)


def together(
    client: Client, send: Callable[[ClusterConnection, _A], Awaitable[_R]], arguments: Sequence[_A]
) -> list[_R | BaseException]:
    """Call `send` concurrently with each argument, and return each result or error.

    Writes that arrive together share a log entry.
    """
    connection = extensions.connection_in_background(client)

    async def send_all() -> list[_R | BaseException]:
        calls = (send(connection, argument) for argument in arguments)
        return await asyncio.gather(*calls, return_exceptions=True)

    return extensions.run_in_background(client, send_all())


async def wake(
    connection: ClusterConnection, request: Mapping[str, Any]
) -> int | Literal["gone", "decided"]:
    """Send a wake. Return the id of its run, or why the run has not got it."""
    view = await run_named(connection, request["key"])
    if view is None or view.get("uid") != request["uid"]:
        return "gone"
    if view["decision"] is not None:
        return "decided"
    target = f"/v1/transactions/{view['id']}"
    with suppress(TransactionDecided, VoteConflict, Forgotten, OutcomeLost):
        if "wait" in request:
            vote = {
                "participant": request["wait"],
                "vote": "commit",
                "result": request.get("value"),
            }
            await connection.request("POST", f"{target}/votes", vote, repeatable=True)
        else:
            await connection.request("POST", f"{target}/rollback", repeatable=True)
        return int(view["id"])
    return "decided"
