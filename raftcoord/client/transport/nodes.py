"""The choice of a node: connecting, following the leader, and failing over."""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from copy import copy
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

from raftcoord.client.errors import Misused, Unavailable
from raftcoord.client.runtime import imports, jitter
from raftcoord.client.runtime.clock import now
from raftcoord.client.runtime.forks import check_process
from raftcoord.client.transport.addresses import TlsProvider, peer_url
from raftcoord.client.transport.credentials import Credential
from raftcoord.client.transport.departure import Way, move_when_asked
from raftcoord.client.transport.handshakes import PATIENCE, Handshakes, cause_of, successor_in
from raftcoord.client.transport.retries import (
    Backoff,
    is_node_specific,
    is_permanent,
    requested_delay,
)
from raftcoord.client.transport.standby import PONG_TIMEOUT, Standby, member_urls
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, MAX_IN_FLIGHT, NodeConnection, Stream
from raftcoord.client.transport.stuck_requests import close_when_stuck
from raftcoord.client.transport.terms import ReportedTerm
from raftcoord.client.transport.watch_nodes import WatchNodes
from raftcoord.errors import (
    Forbidden,
    LimitReached,
    NotLeader,
    Overloaded,
    RaftcoordError,
    RateLimited,
    Unauthenticated,
)
from raftcoord.shared.cluster_name import ClusterName

if TYPE_CHECKING:
    import aiohttp

    from raftcoord.client.transport.dialer import Connected, Dialer

AVOID_FOR: Final = 5.0
"""Seconds for which a failed node is not used, even if it is reported as the leader."""
SILENCE_LIMIT: Final = 2.0
"""Seconds for which all calls to a node may time out before the client leaves it.

A single timeout is no reason: reconnecting adds load to a cluster that is merely slow.
"""
_log = logging.getLogger("raftcoord.client")
_REJECTIONS: Final = (Unauthenticated, Forbidden, RateLimited, LimitReached, Overloaded)
"""Errors with which a running node of the cluster rejects a connection."""


@cache
def _load_dialer() -> type[Dialer]:
    """Import the dialer with aiohttp, which takes longer than the rest of the client.

    The constructor of a process's first client does this, so no lease or timeout is running yet.
    """
    imports.preload_standard_library()
    imports.load("raftcoord.client.runtime.connector")
    imports.load("raftcoord.client.transport.dialer")
    from raftcoord.client.transport.dialer import Dialer

    return Dialer


class Nodes:
    """The connections from one event loop to the node that serves its requests.

    See `ClusterConnection` for the other arguments.

    Args:
        replace_credential: given a rejected credential and a time (`clock.now`), returns whether
            the client has a new one by then.

    Attributes:
        process: id of the process that owns the sockets.
        watches: the connections for watches, which may lead to other nodes.
        connect_error: why no node accepted a connection; None after a success.
    """

    def __init__(
        self,
        urls: tuple[str, ...],
        connector: Callable[[], aiohttp.BaseConnector],
        tls: TlsProvider,
        credential: Credential,
        replace_credential: Callable[[str | None, float], Awaitable[bool]],
        expected: ClusterName,
        term: ReportedTerm,
        *,
        standby: bool,
        renews: bool,
    ) -> None:
        self.term = term
        self.process = os.getpid()
        self.urls = urls
        self._replace_credential = replace_credential
        self._leader_url: str | None = None
        self._fallback_urls: list[str] = []  # of other members, from a delayed move until its end
        self._avoided_until: dict[str, float] = {}  # of nodes that failed when they were last used
        self._left_until: dict[str, float] = {}
        self._credential = credential
        self._dialer = _load_dialer()(connector, tls, self._credential, expected)
        self.watches = WatchNodes(urls, self._dialer, lambda old: self._spawn(_retire(old)))
        self._keeps_standby = standby
        self._renews = renews
        self._standby = Standby(urls, self._dialer, self._spawn)
        self._handshakes = Handshakes(self._spawn, self._accept)
        self._connections: list[NodeConnection] = []
        self._chosen_at = -math.inf  # when the node of these connections was chosen
        self._connecting = asyncio.Lock()
        self._tasks: dict[asyncio.Task[None], None] = {}  # ordered, for the simulation
        self.is_closed = False
        self.connect_error: RaftcoordError | None = None
        self._monitored: NodeConnection | None = None
        self._silent_since: dict[NodeConnection, float] = {}  # at most one entry
        self._connects_in_background = False

    @property
    def cluster(self) -> str | None:
        """The name of the cluster; None until a node has responded."""
        return self._dialer.cluster

    def unavailable(self, reason: str) -> Unavailable:
        """Return the error for a cluster in which no node responds."""
        text = f"no node of {', '.join(self.urls)} answers: {reason}"
        return Unavailable(text, reason="unreachable", addresses=list(self.urls))

    def available(self) -> NodeConnection | None:
        """Return an open connection with capacity for another request, or None."""
        check_process(self.process)  # a forked child shares the parent's sockets
        for connection in self._connections:
            if connection.is_open and connection.load < MAX_IN_FLIGHT:
                return connection
        return None

    async def connect(self, until: float, *, patient: bool = False) -> NodeConnection:
        """Return a connection to a node, the leader if possible.

        Args:
            patient: give each node its whole CONNECT_TIMEOUT, even after `until`.

        Raises:
            Unavailable: no node was reachable before `until`.
            RaftcoordError: the nodes rejected the connection with this error.
        """
        # The request that is connecting may retry for much longer, as an unlimited wait does.
        seconds = max(until - now(), CONNECT_TIMEOUT)
        try:
            async with asyncio.timeout(None if seconds == math.inf else seconds):
                await self._connecting.acquire()
        except TimeoutError:
            raise self._too_late() from None
        try:
            return await self._keep_connecting(until, CONNECT_TIMEOUT if patient else 0.1)
        finally:
            self._connecting.release()

    async def connect_in_background(self, until: float, *, patient: bool) -> None:
        """Start a `connect` that outlives the caller, whose deadline may be too short for it."""

        async def connect() -> None:
            try:
                await self.connect(until, patient=patient)
            except RaftcoordError as error:
                self.connect_error = copy(error)  # for callers with no time left to try
            finally:
                self._connects_in_background = False

        if not self._connects_in_background:
            self._connects_in_background = True
            self._spawn(connect())
        await asyncio.sleep(0)  # the task must get `_connecting` before the caller does

    def _too_late(self) -> RaftcoordError:
        """Return the error of a request whose time ran out while other requests were connecting."""
        return copy(self.connect_error) or self.unavailable("there was no time to connect")

    async def _keep_connecting(self, until: float, least: float) -> NodeConnection:
        """See `connect`. One request at a time runs this, and tries a node for `least` seconds."""
        backoff = Backoff()
        self._handshakes.failures.clear()  # those that no request has waited for may be old
        while True:
            if self.is_closed:
                raise Misused("the client is closed", reason="closed")
            free = self.available()
            if free is not None:
                return free
            if now() >= until:  # other requests have tried while this one waited for the lock
                raise self._too_late()
            for connection in self._connections:
                if not connection.is_open:
                    self._avoid(connection.url)
            self._connections = [
                connection for connection in self._connections if connection.is_open
            ]
            # If all connections are full, prefer another one to the same node.
            urls = [connection.url for connection in self._connections[:1]] + self._in_order()
            presented = self._credential.value
            try:
                failures = await self._connect_any(list(dict.fromkeys(urls)), until, least)
            except Unauthenticated as error:
                if not await self._replace_credential(presented, until):
                    raise
                failures = {urls[0]: error}
            if not failures:
                continue
            # Keep the earlier error if the last attempt merely ran out of time.
            has_timed_out = all(isinstance(each, TimeoutError) for each in failures.values())
            if self.connect_error is None or not has_timed_out:
                self.connect_error = self._summary(failures)
            if now() >= until:
                raise copy(self.connect_error)  # copied: each raise extends the traceback
            wanted = max(map(requested_delay, failures.values()))
            await self._handshakes.pause(backoff.next_delay(until, wanted))

    async def _connect_any(
        self, urls: list[str], until: float, least: float
    ) -> dict[str, Exception]:
        """Connect to the first node that accepts; otherwise return each node's failure.

        If none accepts and a successor cluster has replaced this one, later requests go to the
        successor, and the client finds that everything it held is lost.

        Raises the most informative error if all nodes reject the connection permanently.
        """
        handshakes = self._handshakes
        if not self._connections and self._standby.node is not None:
            handshakes.start(None, self._take_standby, min(PONG_TIMEOUT, (until - now()) / 2))
            await handshakes.wait()
        for url, is_extra in handshakes.turns(urls, self.urls, until):
            if self.is_closed or self.available():
                return {}
            if successor_in(handshakes.failures) and now() < self._left_until.get(url, 0.0):
                continue  # it could not serve requests, so it may have lost its majority
            self._avoid(url)  # beforehand, because the attempt may outlast this round
            seconds = min(CONNECT_TIMEOUT, max(until - now(), least))
            handshakes.start(url, partial(self._open, url), seconds, is_extra=is_extra)
            await handshakes.wait()
        while handshakes.time_left:
            await handshakes.wait()
        if self.is_closed or self.available():
            return {}
        failures = handshakes.take_failures()
        for failure in failures.values():
            if not isinstance(failure, (*self._dialer.UNREACHABLE, RaftcoordError)):
                raise failure
        successor = successor_in(failures)
        if successor is not None:
            _log.warning("cluster %s was replaced by its successor %s", self.cluster, successor)
            self._dialer.switch_to(successor)
        elif failures and all(map(is_permanent, failures.values())):
            raise max(failures.values(), key=lambda failure: isinstance(failure, _REJECTIONS))
        return failures

    def _accept(self, connected: Connected) -> None:
        self._use([*self._connections, connected.connection])
        self.watches.set_status(connected.status)
        if self._monitored not in self._connections:
            self._spawn(self._follow_leader(*connected))

    def _summary(self, failures: dict[str, Exception]) -> RaftcoordError:
        """Return the error to raise if no node accepts a connection in time."""
        for failure in failures.values():  # a node's response says more than another's silence
            if isinstance(failure, _REJECTIONS):
                return failure
        return self.unavailable("; ".join(map(cause_of, failures, failures.values())))

    def _in_order(self) -> list[str]:
        """Return the URLs in the order to try them.

        The last known leader comes first, and the others are shuffled to spread clients over the
        nodes. The fallbacks follow. Those that have failed come last, in the order of failure.
        """
        urls = [url for url in self.urls if url != self._leader_url]
        jitter.shuffle(urls)
        if self._leader_url is not None:
            urls.insert(0, self._leader_url)
        urls += [url for url in self._fallback_urls if url not in urls]
        return sorted(urls, key=lambda url: self._avoided_until.get(url, 0.0))

    async def _take_standby(self) -> Connected:
        return self._adopt(await self._standby.take())

    async def _open(self, url: str) -> Connected:
        return self._adopt(await self._dialer.open(url, can_move=self._renews))

    def _adopt(self, connected: Connected) -> Connected:
        """Record that a node has responded on a new connection, and begin to check that."""
        self._avoided_until.pop(connected.connection.url, None)
        self._spawn(close_when_stuck(self, connected.connection))
        if self._renews and isinstance(stream := connected.connection, Stream):
            move = move_when_asked(
                stream,
                find_ways=partial(self._ways_from, stream),
                replace=partial(self._replace, stream),
                unreachable=self._dialer.UNREACHABLE,
            )
            self._spawn(move)
        return connected

    def _use(self, connections: list[NodeConnection]) -> None:
        """Send requests over these connections from now on."""
        if connections[:1] != self._connections[:1]:
            self._chosen_at = now()
        self._connections, self.connect_error = connections, None
        self._handshakes.abandon()

    async def is_ready(self, connection: NodeConnection) -> bool:
        """Return whether a node responds, and does not say that it has fallen behind."""
        try:
            return bool((await self._dialer.status(connection)).get("ready", True))
        except (*self._dialer.UNREACHABLE, RaftcoordError) as error:
            return isinstance(error, _REJECTIONS)

    async def _follow_leader(self, connection: NodeConnection, status: dict[str, Any]) -> None:
        """Switch to the leader, now and after each leader change.

        Also retry the WebSocket if it failed at a proxy without being declined.
        """
        self._monitored = connection
        while connection in self._connections and connection.is_open:
            if status["role"] != "leader":
                status = await self._delay_move(connection, status) or status
            if status["role"] == "leader":
                self._leader_url = connection.url
                self._fallback_urls = []
            # The connection may have been replaced during the delay.
            elif connection in self._connections and (
                leader := await self._open_leader(connection, status)
            ):
                self._replace(connection, leader)
                return
            # A renewal that reports the same term shows that the node still leads, which saves a
            # request for its status. A fallback connection never skips the retry below.
            is_settled = status["role"] == "leader" and not connection.is_fallback
            if await self.term.confirms(status["term"] if is_settled else None):
                self.watches.is_status_old = True
                continue
            if connection.is_fallback:
                again = await self._try_open(connection.url)
                if again is not None:
                    self._replace(connection, again)
                    return
            status = await self._read_status(connection) or status
        if self._monitored is connection:
            self._monitored = None

    async def _delay_move(
        self, connection: NodeConnection, status: dict[str, Any]
    ) -> dict[str, Any] | None:
        """Wait as `Standby.delay_move` says, and return the status afterwards, if it is new."""
        if not self._standby.delays_moves:
            return None
        self._fallback_urls = self._standby.fallback_urls(connection, status)
        self.watches.is_status_old = True
        await self._standby.delay_move(connection)
        return await self._read_status(connection)

    async def _read_status(self, connection: NodeConnection) -> dict[str, Any] | None:
        with suppress(*self._dialer.UNREACHABLE, RaftcoordError):
            status = await self._dialer.status(connection)
            if connection in self._connections:
                self.watches.set_status(status)
            return status
        return None

    async def _open_leader(
        self, connection: NodeConnection, status: dict[str, Any]
    ) -> Connected | None:
        """Connect to the leader that a follower's status names, or return None."""
        if status["leader_http"] is None:
            return None
        standby = await self._standby.take_for_move(status["leader"])
        if standby is not None:
            return self._adopt(standby)
        return await self._try_open(peer_url(connection.url, status["leader_http"]))

    async def _try_open(self, url: str) -> Connected | None:
        """Connect to a node, or return None: its address may belong to a private network."""
        if now() < self._avoided_until.get(url, 0.0):
            return None
        try:
            async with asyncio.timeout(PATIENCE):
                return await self._open(url)
        except (*self._dialer.UNREACHABLE, RaftcoordError):
            return None

    async def leave(self, connection: NodeConnection, failure: RaftcoordError) -> None:
        """Switch to the leader or to another node, if that may avoid the failure."""
        is_follower = isinstance(failure, NotLeader)
        address = failure.fields.get("leader_http") if is_follower else None
        if address:
            move = self._spawn(self._move_to(peer_url(connection.url, address), connection))
            await asyncio.wait([move], timeout=CONNECT_TIMEOUT)  # an overdue attempt goes on
        knows_others = len(self.urls) > 1 or bool(self._fallback_urls)
        if (is_follower or is_node_specific(failure)) and knows_others:
            self.fail_over(connection)  # unless it has moved; another node may reach the leader

    async def _move_to(self, url: str, connection: NodeConnection) -> None:
        if connected := await self._try_open(url):
            self._replace(connection, connected)

    async def _ways_from(self, stream: Stream) -> list[Way]:
        """Return the ways from a node that is stopping to another; see `move_when_asked`."""
        status = await self._read_status(stream) or {}
        # A client without a connection may return to this stream; see `suspect`.
        if self._connections and stream not in self._connections:
            return []
        self._avoid(stream.url)  # it stays in the list, because it may be a load balancer's
        urls = self._in_order() + (member_urls(stream, status) if "peers" in status else [])
        return [self._take_standby, *(partial(self._open, url) for url in dict.fromkeys(urls))]

    def _replace(self, connection: NodeConnection, connected: Connected) -> None:
        """Switch to a new connection, or close it if the old one has already been replaced."""
        if self.is_closed or (self._connections and connection not in self._connections):
            self._spawn(connected.connection.close())
            return
        for one in self._connections:
            self._spawn(_retire(one))
        self._use([connected.connection])
        self.watches.set_status(connected.status)
        self._spawn(self._follow_leader(*connected))

    def fail_over(self, connection: NodeConnection) -> None:
        """Stop using a node that is shutting down or unresponsive.

        Requests in flight may still get their responses.
        """
        if connection in self._connections:
            for one in self._detach_all():
                self._spawn(_retire(one))

    def record_response(self) -> None:
        """Record that a node has served a request."""
        self._silent_since.clear()

    def keep_standby(self) -> None:
        """Record that a renewal has succeeded, so that the client needs a `standby`."""
        if self._keeps_standby and self._connections:
            self._standby.keep(self._connections[0], self.watches.status)

    def record_timeout(self, connection: NodeConnection) -> None:
        """Record that a call's deadline passed without a response, and leave a silent node."""
        if connection in self._connections:
            current = self._connections[0]  # all lead to the same node
            since = self._silent_since.get(current, now())
            self._silent_since = {current: since}
            if now() - since >= SILENCE_LIMIT:
                self.fail_over(connection)

    def suspect(self, overdue: asyncio.Task[bool], sent: float) -> None:
        """Fail over, but return to the current node if it responds before another one does.

        If all nodes are slow, a new connection takes several round trips, and the old one none.

        Args:
            overdue: a request in flight; its result is whether it has succeeded.
            sent: time at which it began (`clock.now`).
        """
        self._handshakes.hurry()
        if self._chosen_at > sent:  # the request says nothing about a node that was chosen later
            return
        for one in self._detach_all():
            self._spawn(self._resume_or_retire(one, overdue))

    async def _resume_or_retire(
        self, connection: NodeConnection, overdue: asyncio.Task[bool]
    ) -> None:
        try:
            await asyncio.wait([overdue])
        except asyncio.CancelledError:
            await connection.close()
            raise
        if self._connections or self.is_closed or overdue.cancelled() or not overdue.result():
            await _retire(connection)
            return
        self._use([connection])
        if self._monitored is not connection:
            await self._follow_leader(connection, self.watches.status)

    def _detach_all(self) -> list[NodeConnection]:
        """Send no more requests over the current connections, and return them."""
        old, self._connections = self._connections, []
        for one in old:
            self._avoid(one.url)
            self._left_until[one.url] = self._avoided_until[one.url]
        return old

    def _avoid(self, url: str) -> None:
        """Try this node after all others, and do not switch to it for a while."""
        self._avoided_until[url] = now() + AVOID_FOR

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def close(self) -> None:
        """Close all connections. Nodes withdraw the waiting requests, which raise Misused."""
        self.is_closed = True
        connections, self._connections = self._connections, []
        self._handshakes.abandon()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for connection in connections:
            await connection.close()
        await self._standby.close()
        await self.watches.close()
        await self._dialer.close()


async def _retire(connection: NodeConnection) -> None:
    """Close a replaced connection once its requests have completed."""
    try:
        while connection.load:  # noqa: ASYNC110  # a lock wait may take an hour
            await asyncio.sleep(1.0)
    finally:
        await connection.close()
