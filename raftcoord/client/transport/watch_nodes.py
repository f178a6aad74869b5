"""Choice of the node for a client's watches.

Requests go to the leader, but any node can serve a watch, and each node limits their number. So
each client watches at a random node, and moves on when that node rejects a watch or fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftcoord.client.runtime import jitter
from raftcoord.client.transport.addresses import peer_url
from raftcoord.client.transport.handshakes import race
from raftcoord.client.transport.stream import (
    CONNECT_TIMEOUT,
    MAX_IN_FLIGHT,
    NodeConnection,
    NoResponse,
    OnPartial,
    Response,
    error_of,
)
from raftcoord.errors import (
    LimitReached,
    NoLeader,
    NotReady,
    Overloaded,
    RaftcoordError,
    RevisionNotReached,
)

if TYPE_CHECKING:
    from raftcoord.client.transport.dialer import Dialer

SHORT_CONNECT_TIMEOUT: Final = 0.5
"""Seconds allowed for connecting to a node that may be down, if the connection for requests can
serve instead."""
BRIEF_OVERLOAD: Final = 1.0
"""Longest `retry_after`, in seconds, of an overload that a watch waits out at the same node."""


class WatchNodes:
    """The nodes in the order in which a client tries them for a watch.

    Args:
        urls: the configured node URLs.
        retire: closes a connection once its requests have completed.

    Attributes:
        status: the latest status of the node that serves the requests.
        is_status_old: whether renewals have replaced a status request since. They name no peers.
    """

    def __init__(
        self, urls: tuple[str, ...], dialer: Dialer, retire: Callable[[NodeConnection], object]
    ) -> None:
        self.status: dict[str, Any] = {}
        self.is_status_old = False
        self._urls = urls
        self._dialer = dialer
        self._retire = retire
        self._order: list[str] = []
        self._own: NodeConnection | None = None
        self._cluster: str | None = None
        self._rejecting: NodeConnection | None = None
        self._connecting = asyncio.Lock()
        self._closed = False

    def set_status(self, status: dict[str, Any]) -> None:
        """Store a status that has just arrived."""
        self.status, self.is_status_old = status, False

    async def listen(
        self, main: NodeConnection, target: str, on_partial: OnPartial, headers: dict[str, str]
    ) -> tuple[NodeConnection, Response]:
        """Run a watch at the first node that accepts it, until it ends.

        Args:
            main: the connection for requests. It is shared if it leads to the chosen node.

        Returns the last connection that was tried, and its final response. Raises NoResponse.
        """
        has_begun, tried = False, set[str]()

        def forward(message: Response) -> None:
            nonlocal has_begun
            has_begun = True
            on_partial(message)

        if self.is_status_old:
            self.is_status_old = False  # beforehand, so that a silent node delays only one watch
            with suppress(*self._dialer.UNREACHABLE, RaftcoordError):
                async with asyncio.timeout(SHORT_CONNECT_TIMEOUT):
                    self.set_status(await self._dialer.status(main))
        connection = await self._connect(main, tried) or main
        while True:
            try:
                response = await connection.request(
                    "GET", target, None, headers, on_partial=forward
                )
            except NoResponse:
                self._postpone(connection.url)
                raise
            except asyncio.CancelledError:
                if not has_begun:  # the caller's deadline may be shorter than the node's timeouts
                    self._leave(connection)
                raise
            error = error_of(response)
            is_full = _is_at_limit(error)
            if is_full or isinstance(error, NotReady | NoLeader | RevisionNotReached):
                self._leave(connection)
            if has_begun or not is_full:  # after a message, only the caller knows where to resume
                return connection, response
            self._discover(main.url)
            following = await self._connect(main, tried)
            if following is None:
                return connection, response
            connection = following

    async def _connect(self, main: NodeConnection, tried: set[str]) -> NodeConnection | None:
        """Return a connection for another watch, or None if no further node is reachable.

        Args:
            tried: URLs to skip. The URLs that this call tries are added.
        """
        async with self._connecting:
            own = self._own
            if own is not None and self._is_usable(own) and own.url not in tried:
                tried.add(own.url)
                return own
            self._release()
            if not self._order:
                self._order = list(self._urls)
                jitter.shuffle(self._order)
            # A load balancer may lead a new connection to another node than the rejecting one.
            can_share = main.is_open and main is not self._rejecting and main.url not in tried
            is_healthy = all(peer.get("connected") for peer in self._peers())
            seconds = SHORT_CONNECT_TIMEOUT if can_share and not is_healthy else CONNECT_TIMEOUT
            urls = [url for url in self._order if url not in tried]
            if can_share and main.url in urls:
                urls = urls[: urls.index(main.url)]
            # The last attempt ends the race, because the main connection is open already.
            await race([*(partial(self._open, url, tried) for url in urls), _give_up], seconds)
            if self._own is not None:
                return self._own
            if main.url in tried:
                return None
            tried.add(main.url)
            return main

    def _is_usable(self, own: NodeConnection) -> bool:
        # After a restore, the connection may still lead to a node of the abandoned cluster.
        return own.is_open and own.load < MAX_IN_FLIGHT and self._cluster == self._dialer.cluster

    async def _open(self, url: str, tried: set[str]) -> bool:
        """Open the watches' own connection, and return whether that succeeded."""
        tried.add(url)
        self._postpone(url)  # beforehand, because the caller's deadline can cancel this
        if self._closed:
            return False
        with suppress(*self._dialer.UNREACHABLE, RaftcoordError):
            connection = (await self._dialer.open(url)).connection
            if self._own is None and not self._closed:
                self._own = connection
                self._cluster = self._dialer.cluster
                self._order.sort(key=lambda each: each != url)
                return True
            await connection.close()
        return False

    def _leave(self, connection: NodeConnection) -> None:
        """Prefer other nodes from now on, because this one rejected or ended a watch."""
        self._postpone(connection.url)
        if connection is self._own:
            self._release()
        else:
            self._rejecting = connection

    def _peers(self) -> list[dict[str, Any]]:
        return list(self.status.get("peers", {}).values())

    def _discover(self, url: str) -> None:
        """Add the other members of the cluster: the client may have been given only one address."""
        found = [peer_url(url, peer["http"]) for peer in self._peers() if peer["http"]]
        jitter.shuffle(found)
        kept = [url for url in self._order if url in (*self._urls, *found)]
        self._order = list(dict.fromkeys([*kept, *found]))

    def _postpone(self, url: str) -> None:
        if url in self._order:
            self._order.remove(url)
            self._order.append(url)

    def _release(self) -> None:
        own, self._own = self._own, None
        if own is not None:
            self._retire(own)

    async def close(self) -> None:
        """Close the watches' own connection, and open no other."""
        own, self._own, self._closed = self._own, None, True
        if own is not None:
            await own.close()


async def _give_up() -> bool:
    return True


def _is_at_limit(error: RaftcoordError) -> bool:
    """Return whether the rejection will last. A new connection adds to an overload."""
    if isinstance(error, Overloaded):
        return bool(error.fields.get("retry_after", 0) > BRIEF_OVERLOAD)
    return isinstance(error, LimitReached)
