"""The standby: an idle connection to a second node, so that a failover needs no handshake.

When the leader fails, all its clients must renew elsewhere within their leases. A new connection
costs a node as much as 5 renewals, and 30 with TLS. A fleet that the leader has carried with ease
then loses its locks while its handshakes queue. Neither patience nor a grace at the nodes helps,
because each client's own count ends its lease. The handshakes must happen at another time.

So a client that has renewed for a while connects to a second node, and goes on there when the first
fails. That node forwards the renewals to the new leader. The move to the leader and the next
standby need handshakes again, but these are not urgent, and clients spread them over minutes.

This depends on four rules:

- A standby may be stale, as after a NAT's timeout, and a write that was sent there would have an
  unknown outcome. So it must first respond to a ping. That is an attempt like any other (see
  `handshakes`): the client tries a new connection beside it when it is overdue.
- A standby gives way at a node's limits (see `server.flow.standbys`).
- An address says nothing about the node behind it, so nodes are compared by the id in their status.
- A client may have been given only the address of the node at which it waits for its move. If that
  node stops, the client needs the other members' addresses, and any of them may lead by then.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.addresses import peer_url
from raftcoord.client.transport.handshakes import Spawn, race
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, NodeConnection, NoResponse, Stream
from raftcoord.errors import RaftcoordError

if TYPE_CHECKING:
    from raftcoord.client.transport.dialer import Connected, Dialer, Idle

FIRST_DELAY: Final = (10.0, 20.0)
"""Least and most seconds from a client's start to its first standby."""
SPREAD: Final = (10.0, 120.0)
"""Least and most seconds until a client replaces a standby, or an idle one moves to the leader."""
LONGEST_RETRY_DELAY: Final = 600.0
"""Most seconds between two searches that find no standby."""
PONG_TIMEOUT: Final = 1.0
"""Most seconds for which a silent standby delays a new connection."""
STALE_AFTER: Final = 40.0
"""Seconds without a frame after which a standby is replaced. A node pings it every 15 s."""
BUSY: Final = 10
"""Requests in one second from which a client moves to the leader at once."""


class Standby:
    """The standby of one event loop, if it has one, and the times at which it may connect.

    Args:
        urls: the configured node URLs.

    Attributes:
        delays_moves: whether the client has had a standby, so that `delay_move` applies to it.
    """

    def __init__(self, urls: tuple[str, ...], dialer: Dialer, spawn: Spawn) -> None:
        self._urls = urls
        self._dialer = dialer
        self._spawn = spawn
        self._idle: Idle | None = None
        self._search: asyncio.Task[None] | None = None
        self._search_at: float | None = now() + jitter.uniform(*FIRST_DELAY)  # None after a success
        self._retry_delay = FIRST_DELAY[0]
        self._reaches_members = False  # whether the last standby was at a member's own address
        self.delays_moves = False

    @property
    def node(self) -> str | None:
        """The id of the standby's node; None without a standby."""
        idle = self._idle
        return idle.status["node"] if idle is not None and self._is_usable(idle) else None

    def _is_usable(self, idle: Idle) -> bool:
        # After a restore, it may still lead to a node of the abandoned cluster.
        is_ours = idle.status["cluster"] == self._dialer.cluster
        return is_ours and idle.stream.is_open and now() - idle.socket.heard_at < STALE_AFTER

    # Opening.

    def keep(self, main: NodeConnection, status: dict[str, Any]) -> None:
        """Look for a standby in the background, if one is missing and its time has come.

        Args:
            main: the connection over which a renewal has just succeeded.
            status: that of its node.
        """
        if self.node not in (None, status.get("node")):
            return
        if self._idle is not None:
            self._spawn(self._idle.stream.close())
            self._idle = None
        if self._search_at is None:  # other clients may have lost theirs at the same time
            self._search_at = now() + jitter.uniform(*SPREAD)
        # The placeholder for a rate-limited status has no peers.
        is_possible = isinstance(main, Stream) and status.get("peers")
        is_searching = self._search is not None and not self._search.done()
        if is_possible and not is_searching and now() >= self._search_at:
            self._search = self._spawn(self._find(main, status))

    async def _find(self, main: NodeConnection, status: dict[str, Any]) -> None:
        """Try the other members' own addresses, and then the configured ones."""
        members = member_urls(main, status)
        configured = [url for url in self._urls if url != main.url]
        jitter.shuffle(configured)
        # The address in use may be that of a load balancer.
        urls = dict.fromkeys(members + (configured or [main.url]))
        attempts = [
            partial(self._open, url, status["node"], is_member=url in members) for url in urls
        ]
        if not await race(attempts):
            self._search_at = now() + self._retry_delay * jitter.uniform(0.5, 1.0)
            self._retry_delay = min(2 * self._retry_delay, LONGEST_RETRY_DELAY)

    async def _open(self, url: str, main_node: str, *, is_member: bool) -> bool:
        """Open the standby at this address, and return whether that has succeeded."""
        with suppress(*self._dialer.UNREACHABLE, RaftcoordError):
            idle = await self._dialer.open_standby(url)
            # The count includes this one, unless a proxy has removed its header.
            is_suitable = idle.status.get("standbys") and idle.status["node"] != main_node
            if is_suitable and self._idle is None:
                self._idle = idle
                self._search_at = None
                self._retry_delay = FIRST_DELAY[0]
                self._reaches_members = is_member
                self.delays_moves = True
                return True
            await idle.stream.close()
        return False

    # Using.

    async def take(self) -> Connected:
        """Return the standby as a regular connection once it has responded to a ping.

        Its status is as old as the standby. Raises NoResponse, and as `QuietSocket.ping`.
        """
        idle, self._idle = self._idle, None
        if idle is None:
            raise NoResponse("the standby is gone", sent=False)
        try:
            await idle.socket.ping()
        except (Exception, asyncio.CancelledError):
            await idle.stream.close()
            raise
        if not self._is_usable(idle):
            await idle.stream.close()
            raise NoResponse("the standby is gone", sent=False)
        self._spawn(_close_when_silent(idle))
        return idle.connected

    async def take_for_move(self, leader: str | None) -> Connected | None:
        """Return the standby if it leads to this node and responds; otherwise None."""
        if leader is None or leader != self.node:
            return None
        self._search_at = now()  # the moves are spread already
        with suppress(*self._dialer.UNREACHABLE):
            async with asyncio.timeout(CONNECT_TIMEOUT):
                return await self.take()
        return None

    def fallback_urls(self, main: NodeConnection, status: dict[str, Any]) -> list[str]:
        """Return the other members' own addresses, if a standby has reached one of them.

        Behind a proxy, they may drop packets, and each would delay a failover by its timeout.
        """
        return member_urls(main, status) if self._reaches_members else []

    async def delay_move(self, main: NodeConnection) -> None:
        """Wait until the client is busy, or for its turn to move from a follower to the leader."""
        end = now() + jitter.uniform(*SPREAD)
        while isinstance(main, Stream) and main.is_open and now() < end:
            before = main.requests
            await asyncio.sleep(1.0)
            if main.requests - before >= BUSY:
                return

    async def close(self) -> None:
        """Close the standby. The search for one must have ended."""
        idle, self._idle = self._idle, None
        if idle is not None:
            await idle.stream.close()


def member_urls(main: NodeConnection, status: dict[str, Any]) -> list[str]:
    """Return the URLs of a node's peers in random order, the connected ones first."""
    peers = [peer for peer in status["peers"].values() if peer["http"]]
    jitter.shuffle(peers)
    peers.sort(key=lambda peer: not peer["connected"])
    return [peer_url(main.url, peer["http"]) for peer in peers]


async def _close_when_silent(idle: Idle) -> None:
    await idle.socket.ping_until_silent()
    await idle.stream.close("the node did not respond to a ping")
