"""The begin of a run."""

from collections.abc import Coroutine
from functools import partial
from typing import Any, NamedTuple

from raftcoord.client.options import TrackedOptions
from raftcoord.client.sagas.previous_release import post_with
from raftcoord.client.transactions import begin_tracked, post_begin
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import Response
from raftcoord.errors import MethodNotAllowed, NotFound, UpgradeUnfinished


class NewRun(NamedTuple):
    """The arguments with which a run begins, as for `Client.saga`.

    Attributes:
        remember: its caller has chosen its key and no retention, so the key is to last 35 days.
        queued: the timeout starts at the first claim, and the saga's window must have room.
        ignore_window: a queued run begins even if the window is full.
    """

    urls: dict[str, None]
    timeout: float
    options: TrackedOptions
    remember: bool = False
    queued: bool = False
    ignore_window: bool = False


def begin_run(
    connection: ClusterConnection, new: NewRun, *, for_workers: bool = True
) -> Coroutine[Any, Any, dict[str, Any]]:
    """Begin a run, or find it by its key, even if it began with the steps of another version.

    Args:
        for_workers: the caller does not execute the run, so a worker may take it at once.
    """
    flags = {"remember": new.remember, "queued": new.queued, "ignore_window": new.ignore_window}
    new_fields = {name: True for name, is_set in flags.items() if is_set}
    return begin_tracked(
        connection,
        new.urls,
        new.options,
        "in_order",
        new.timeout,
        any_participants=True,
        post=partial(post_with, new_fields, _post_for_workers if for_workers else post_begin),
    )


async def _post_for_workers(connection: ClusterConnection, body: dict[str, Any]) -> Response:
    try:
        return await connection.request("POST", "/v1/runs", body, key=True)
    except (NotFound, MethodNotAllowed) as error:
        raise unserved("/v1/runs") from error


def unserved(path: str) -> UpgradeUnfinished:
    """Return the error for a cluster that lacks a route which sagas need."""
    return UpgradeUnfinished(
        f"the cluster does not serve POST {path}, which a Saga needs: upgrade all nodes to 0.8.0 or"
        " later, and let any proxy pass that path on"
    )
