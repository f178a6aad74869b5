"""The move away from a node that is stopping, which waits for it; see `server.flow.departure`.

Unlike a failover, it is not urgent: the client renews at the old node until another one is ready.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.handshakes import PATIENCE, race
from raftcoord.client.transport.stream import Stream
from raftcoord.errors import NotReady, RaftcoordError

if TYPE_CHECKING:
    from raftcoord.client.transport.dialer import Connected

READY: Final = "/readyz"

Way = Callable[[], Awaitable["Connected"]]
"""Connects to a node, and raises as `Dialer.open`."""


async def move_when_asked(
    stream: Stream,
    *,
    find_ways: Callable[[], Awaitable[list[Way]]],
    replace: Callable[[Connected], None],
    unreachable: tuple[type[Exception], ...],
) -> None:
    """Wait until the node of a stream is stopping, move to another if possible, and tell it so.

    Args:
        find_ways: returns the ways to other nodes in the order to try them; none if the client has
            another connection already.
        replace: takes the new connection.
        unreachable: `Dialer.UNREACHABLE`.
    """

    async def attempt(way: Way) -> bool:
        with suppress(*unreachable, RaftcoordError):
            connected = await way()
            if await _keep_if_ready(connected):
                replace(connected)
                return True
        return False

    await stream.asked_to_move.wait()
    while stream.is_open:
        began = now()
        has_moved = await race(partial(attempt, way) for way in await find_ways())
        if has_moved or now() - began < PATIENCE:  # only an abandoned attempt is worth a retry
            break
    stream.let_node_stop()


async def _keep_if_ready(connected: Connected) -> bool:
    """Return whether a node can serve requests; otherwise close the connection.

    The status of a standby is old. This request also keeps its node from closing it as a standby.
    """
    is_ready = False
    try:
        is_ready = (await connected.connection.request("GET", READY)).status != NotReady.status
    finally:
        if not is_ready:
            await connected.connection.close()
    return is_ready
