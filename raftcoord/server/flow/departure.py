"""The wait of a stopping node for its clients to connect elsewhere.

If a node closed its streams at once, their holders could not renew until a handshake elsewhere had
succeeded. With thousands of them, that takes longer than a lease. So the node asks them to move,
and serves them meanwhile. A client responds once it has moved, or as soon as it knows that it
cannot. The node asks only the clients that have offered this in their handshake.

It asks a few at a time, so that the queues of the other nodes stay shorter than a client's
patience, and a client that has lost its connection still gets through.
"""

import asyncio
import logging
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Final

_log = logging.getLogger("raftcoord.process")

HEADER: Final = "Raftcoord-Can-Move"
TIMEOUT: Final = 60.0
"""Most seconds to wait. The unit, the manifest and the compose file in docs/deploy allow them."""
STUCK_AFTER: Final = 5.0
"""Seconds after which a client that was asked makes way for the next. The node gives up once it has
asked all, and none has responded for as long. A client tries its next address after 3 s."""
AT_ONCE: Final = 256
"""Clients that are asked and have not responded. Their TLS handshakes take about a second."""


class Departure:
    """The clients that can move to another node.

    Attributes:
        has_begun: whether the node is stopping.
    """

    def __init__(self) -> None:
        self.has_begun = False
        self._unasked: dict[Hashable, Callable[[], None]] = {}  # the oldest comes first
        self._asked: dict[Hashable, float] = {}  # with the times at which they count as stuck
        self._stuck: set[Hashable] = set()
        self._responded = asyncio.Event()

    def __len__(self) -> int:
        return len(self._unasked) + len(self._asked) + len(self._stuck)

    def add(self, client: Hashable, ask: Callable[[], None]) -> None:
        """Count a client, which `ask` tells to move."""
        if not self.has_begun:  # a late one may be an idle standby, which would not respond
            self._unasked[client] = ask

    def discard(self, client: Hashable) -> None:
        """Stop counting a client, because it has responded or its connection has ended."""
        self._unasked.pop(client, None)
        if client in self._asked or client in self._stuck:
            self._asked.pop(client, None)
            self._stuck.discard(client)
            self._responded.set()

    async def wait(self, node: str) -> None:
        """Ask the clients to move, and wait while they do.

        Args:
            node: the node's id, for the log.
        """
        self.has_begun = True
        if len(self) > AT_ONCE:
            _log.info("%s serves %d clients until they have moved to other nodes", node, len(self))
        with suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT):
                await self._wait_while_clients_move()
        if self:
            _log.warning("%s stops before its clients have moved: %d remain", node, len(self))

    async def _wait_while_clients_move(self) -> None:
        now = asyncio.get_running_loop().time
        give_up_at = now() + STUCK_AFTER
        while self:
            self._ask_more(now())
            if not self._asked and now() >= give_up_at:
                return
            self._responded.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(next(iter(self._asked.values()), give_up_at)):
                    await self._responded.wait()
                give_up_at = now() + STUCK_AFTER

    def _ask_more(self, now: float) -> None:
        while self._asked and next(iter(self._asked.values())) <= now:
            client = next(iter(self._asked))
            del self._asked[client]
            self._stuck.add(client)
        while self._unasked and len(self._asked) < AT_ONCE:
            client = next(iter(self._unasked))
            self._asked[client] = now + STUCK_AFTER
            self._unasked.pop(client)()
