"""Rescue of requests that wait at a node which has lost touch with its cluster.

A node holds an acquire until it applies the grant. If its disk hangs or it is cut off from the
others, it never does, but it still responds to pings. The session is renewed through another node,
so the lock would be granted to a client that is never told.

The simpler ways fail:

- If the node ended its waits, they would lose their places in an outage of the whole cluster.
- A timeout in the client would do the same, and would cost a log entry for each waiter.
- A failed renewal does not tell: `AsyncClient` renews over another connection than it waits on.

So a client asks a node for its status while it waits there. It closes the connection only if that
node is not ready while another one is. The requests then fail as after any lost connection, and are
resent. In an outage of the whole cluster no node is ready, so they stay.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, Protocol

from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, NodeConnection
from raftcoord.errors import RaftcoordError

CHECK_INTERVAL: Final = 3.0
"""Seconds between two checks. On a WebSocket they take the place of the pings."""
CATCH_UP: Final = 1.0
"""Seconds by which a node may become ready after another one, at the end of an outage."""


class Nodes(Protocol):
    """The client's choice of a node; see the class of this name in `nodes`."""

    async def is_ready(self, connection: NodeConnection) -> bool: ...

    def fail_over(self, connection: NodeConnection) -> None: ...

    async def connect(self, until: float) -> NodeConnection: ...


async def close_when_stuck(nodes: Nodes, connection: NodeConnection) -> None:
    """Check a connection until it ends, and close it if another node could serve its requests."""
    while connection.is_open or connection.load:
        await asyncio.sleep(CHECK_INTERVAL)
        if connection.is_awaited and await _is_left_behind(nodes, connection):
            await connection.close("the node is not ready, but another one is")


async def _is_left_behind(nodes: Nodes, connection: NodeConnection) -> bool:
    if await nodes.is_ready(connection):
        return False
    nodes.fail_over(connection)
    began = now()
    try:
        other = await nodes.connect(began + CONNECT_TIMEOUT)
    except RaftcoordError:
        return False
    if not await nodes.is_ready(other):
        nodes.fail_over(other)
        return False
    seconds = CATCH_UP + now() - began  # the links to all nodes may be slow
    with suppress(TimeoutError):  # a node that is still silent is not catching up
        for pause in (0.0, CATCH_UP):
            await asyncio.sleep(pause)
            async with asyncio.timeout(seconds):
                if await nodes.is_ready(connection):
                    return False
    return True
