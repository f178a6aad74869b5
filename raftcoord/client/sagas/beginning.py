"""The begin of a run, and the memory of a cluster that cannot hand runs to workers yet."""

from collections.abc import Coroutine
from functools import partial
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from raftcoord.client.options import TrackedOptions
from raftcoord.client.runtime.clock import now
from raftcoord.client.transactions import begin_tracked, post_begin
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import Response
from raftcoord.errors import ClusterError, Forbidden, NotFound, Unauthenticated

PROBE_INTERVAL: Final = 2.0
"""Seconds after which the client tries the routes of runs again, in case of an upgrade."""
_missing_since: WeakKeyDictionary[ClusterConnection, dict[str, float]] = WeakKeyDictionary()


class NewRun(NamedTuple):
    """The arguments with which a run begins, as for `Client.saga`."""

    urls: dict[str, None]
    timeout: float
    options: TrackedOptions


def lacks_routes(connection: ClusterConnection, prefix: str = "") -> bool:
    """Return whether a route under /v1/runs has recently been refused, for all sagas or for one."""
    times = _missing_since.get(connection)
    return times is not None and any(
        each in times and now() < times[each] + PROBE_INTERVAL for each in ("", prefix)
    )


def note_missing_route(connection: ClusterConnection, prefix: str = "") -> None:
    """Make `lacks_routes` true for a while: for the saga with this prefix, or else for all."""
    _missing_since.setdefault(connection, {})[prefix] = now()


def begin_run(
    connection: ClusterConnection, new: NewRun, *, for_workers: bool = True
) -> Coroutine[Any, Any, dict[str, Any]]:
    """Begin a run, or find it by its key, even if it began with the steps of another version.

    Args:
        for_workers: the caller does not execute the run, so a worker may take it at once.
    """
    return begin_tracked(
        connection,
        new.urls,
        new.options,
        "in_order",
        new.timeout,
        any_participants=True,
        post=_post_for_workers if for_workers else post_begin,
    )


async def _post_for_workers(connection: ClusterConnection, body: dict[str, Any]) -> Response:
    if lacks_routes(connection):
        return await post_begin(connection, body)
    async with connection.admission("ordinary"):
        # One key for both routes, because a newer node may have executed an earlier attempt.
        with connection.lanes.key() as key:
            post = partial(connection.request, "POST", body=body, key=key, traffic=None)
            try:
                return await post("/v1/runs")
            except NotFound as error:
                note_missing_route(connection)
                may_have_begun = error.repeated
            try:
                return await post("/v1/transactions")
            except (ClusterError, Forbidden, Unauthenticated) as error:
                if may_have_begun:
                    raise connection.final_error(error, unsure=True) from error
                raise
