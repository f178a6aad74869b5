"""What a worker or a relay does when it meets a node of 0.8.0.

Such a node sends no `calls`. Nodes are upgraded before workers, but they can also be rolled back,
and a worker that stopped then would let its runs time out. The node's `step` and `next_in` are
enough to go on safely, at the price of a read after each function.

Each response is judged by itself, so the process notices an upgraded node at once.
"""

import logging
from functools import cache
from typing import Any

from raftcoord.client.sagas.backoff import View
from raftcoord.client.transactions import Post
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import Response
from raftcoord.errors import Malformed, UpgradeUnfinished
from raftcoord.shared.results import Call
from raftcoord.shared.saga_hooks import GATE, is_hook_of

_log = logging.getLogger("raftcoord.sagas")


def is_unknown(error: Malformed, *names: str) -> bool:
    """Return whether a node has rejected a request for one of these fields or parameters."""
    return error.fields.get("field") in names


def lacks_pauses(error: Malformed | UpgradeUnfinished) -> bool:
    """Return whether a pause was rejected because some node is of 0.8.0."""
    return isinstance(error, UpgradeUnfinished) or is_unknown(error, "pause")


async def post_with(
    new_fields: dict[str, Any], post: Post, connection: ClusterConnection, body: dict[str, Any]
) -> Response:
    """Send a begin with fields that a node of 0.8.0 rejects. If it does, repeat it without them.

    Raises UpgradeUnfinished for a run with a row. That node would accept it, and hand it to workers
    that ignore the row.
    """
    has_row = GATE in body["participants"]
    if has_row:
        new_fields = {"queued": False, **new_fields}
    try:
        return await post(connection, body | new_fields)
    except Malformed as error:
        if not is_unknown(error, *new_fields):
            raise
        if has_row:
            text = "a node of 0.8.0 cannot begin the run of a Saga with db=: upgrade all nodes"
            raise UpgradeUnfinished(text) from error
    return await post(connection, body)


def calls_in(view: View) -> list[Call]:
    """Return the `calls` of an unfinished run that has been claimed or read without them."""
    parts = view["participants"]
    if view["decision"] == "commit":
        names = [name for name, part in parts.items() if not part["acked"]]
    elif view["decision"] == "abort" and view.get("options", {}).get("undo") != "in_order":
        pending = [name for name, part in reversed(parts.items()) if not part["acked"]]
        names = [name for name in pending if not is_hook_of(name, "abort")] or pending
    else:
        names = [view["step"]] if "step" in view else []
    return [
        Call(participant=name, due_in=parts[name].get("failure", {}).get("next_in", 0.0))
        for name in names
    ]


@cache
def warn_once(prefix: str) -> None:
    """Tell the operator that the nodes of a saga are older than this process."""
    _log.warning(
        "a node of 0.8.0 serves the runs of %s: upgrade the nodes before the workers. Until then,"
        " each function costs one more request",
        prefix,
    )
