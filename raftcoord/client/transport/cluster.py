"""Request routing: to the leader if it is known, and to another node if that fails.

A request has one of three outcomes, which callers can distinguish:

- A node responded, with a result or an error.
- It was not executed, because no node was reachable or the cluster could not execute it. It is
  retried for `retry_timeout` seconds, counted from the first failure.
- The outcome is unknown: it was sent, but no node responded. A proxy's error page does not count as
  a response. It is retried if it is safe to execute twice; otherwise `OutcomeUnknown` is raised.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from copy import copy
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NoReturn, get_args

from raftcoord.client.errors import Misused, Unavailable
from raftcoord.client.runtime import imports, jitter
from raftcoord.client.runtime.clock import now
from raftcoord.client.runtime.forks import check_process
from raftcoord.client.transport.addresses import TlsProvider, peer_url
from raftcoord.client.transport.credentials import Credential
from raftcoord.client.transport.retries import (
    Backoff,
    CredentialReplaced,
    KeyLanes,
    is_node_specific,
    is_permanent,
    is_timeout,
    is_transient,
    requested_delay,
)
from raftcoord.client.transport.stream import (
    CONNECT_TIMEOUT,
    MAX_IN_FLIGHT,
    NodeConnection,
    NoResponse,
    OnPartial,
    OtherCluster,
    Response,
    SentRequest,
    Stream,
    error_of,
    trace_headers,
)
from raftcoord.client.transport.watch_nodes import WatchNodes
from raftcoord.client.transport.window import SLOTS, Slot, Traffic, Window
from raftcoord.errors import (
    ClusterError,
    Forbidden,
    LimitReached,
    NoLeader,
    NotLeader,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    RaftcoordError,
    RateLimited,
    Unauthenticated,
)

if TYPE_CHECKING:
    import aiohttp

    from raftcoord.client.transport.dialer import Connected, Dialer

LEADER_CHECK_INTERVAL: Final = 10.0
"""Seconds between checks for a new leader. A request to a follower takes an extra hop."""
AVOID_FOR: Final = 5.0
"""Seconds for which a failed node is not used, even if it is reported as the leader."""
_log = logging.getLogger("raftcoord.client")
_REVOCABLE: Final = (Unauthenticated, Forbidden, ClusterError)
"""Errors that a retry may get although an earlier attempt was executed."""
_REJECTIONS: Final = (Unauthenticated, Forbidden, RateLimited, LimitReached, Overloaded)
"""Errors with which a running node of the cluster rejects a connection."""


@cache
def _load_dialer() -> type[Dialer]:
    """Import the dialer with aiohttp, which takes longer than the rest of the client.

    The constructor of a process's first client does this, so no lease or timeout is running yet.
    """
    imports.preload_standard_library()
    imports.load("raftcoord.client.transport.dialer")
    from raftcoord.client.transport.dialer import Dialer

    return Dialer


class ClusterConnection:
    """Connections from one event loop to a cluster, with failover and retries.

    Args:
        urls: node URLs.
        retry_timeout: seconds to keep retrying while the cluster cannot serve a request.
        connector: factory for the aiohttp connector; None for TCP.
        tls: returns the TLS context for https:// addresses.
        credential: sent with each request and each handshake.
    """

    def __init__(
        self,
        urls: tuple[str, ...],
        retry_timeout: float,
        connector: Callable[[], aiohttp.BaseConnector] | None = None,
        tls: TlsProvider = lambda: None,
        credential: Credential | None = None,
    ) -> None:
        self.retry_timeout = retry_timeout
        self.lanes = KeyLanes()
        self._process = os.getpid()
        self._urls = urls
        self._windows = {kind: Window(kind, self.unavailable) for kind in get_args(Traffic)}
        self._leader_url: str | None = None
        self._avoided_until: dict[str, float] = {}  # of nodes that failed when they were last used
        self._left_until: dict[str, float] = {}
        self._credential = credential or Credential()
        self._dialer = _load_dialer()(connector, tls, self._credential)
        self._watch_nodes = WatchNodes(urls, self._dialer, lambda old: self._spawn(_retire(old)))
        self._connections: list[NodeConnection] = []
        self._connecting = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        self._connect_error: RaftcoordError | None = None
        self._monitored: NodeConnection | None = None

    @property
    def cluster(self) -> str | None:
        """The name of the cluster; None until a node has responded."""
        return self._dialer.cluster

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    async def request(
        self,
        method: str,
        target: str,
        body: Any = None,
        *,
        key: str | bool | None = None,
        repeatable: bool = False,
        once: bool = False,
        retry_timeout: float | None = None,
        wait: float = 0.0,
        version: int | None = None,
        if_absent: bool = False,
        sent: SentRequest | None = None,
        traffic: Traffic | None = "ordinary",
    ) -> Response:
        """Send a request, retrying if that is safe, and return its successful response.

        Args:
            target: percent-encoded path and query.
            body: JSON value of the request.
            key: idempotency key, with which the cluster executes the request only once; True for a
                new one, False for none. PUT and DELETE get one by default, because repeating them
                could undo another client's change.
            repeatable: an attempt whose response is lost needs no clean-up, as with a read or a
                renewal, so the request never raises OutcomeUnknown. A GET is always repeatable.
            once: never resend the request if it may have been executed, and add no default key.
            retry_timeout: overrides the connection's value.
            wait: seconds for which the node may hold the request.
            version: ring version that the change is conditional on.
            if_absent: create the resource only if it does not exist; needs feature level 2.
            sent: the first attempt, if the fast path has already made it.
            traffic: the window in which the request queues. None sends it at once, for the upkeep
                of a session and for a caller that has a `slot`.

        Raises:
            Unavailable: no node could serve the request in time; nothing was executed.
            OutcomeUnknown: no response arrived, and retries were unsafe or failed.
            RaftcoordError: the node responded with this error.
            CredentialReplaced: only for a write that has a `wait`.
        """
        repeatable = repeatable or method == "GET"
        retry_timeout = self.retry_timeout if retry_timeout is None else retry_timeout
        needs_key = key is True or (key is None and not once and method in ("PUT", "DELETE"))
        async with self.slot(None if sent else traffic, retry_timeout):
            # The key is taken after the slot, because the cluster stores each lane.
            new = self.lanes.take() if needs_key else None
            try:
                key = key if isinstance(key, str) else new
                headers = _headers(key or None, version, if_absent=if_absent)
                return await self._send(
                    (method, target, body, headers),
                    retry_timeout,
                    wait,
                    sent,
                    repeatable=repeatable,
                    once=once and not key,
                )
            finally:
                if new is not None:
                    self.lanes.retire(new)

    def slot(
        self, traffic: Traffic | None, retry_timeout: float | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that queues for a slot; see `request` for the arguments.

        A call of several steps takes one slot for all, and makes its requests with `traffic=None`.
        """
        if traffic is None:
            return nullcontext()
        window = self._windows[traffic]
        if window.is_full:
            check_process(self._process)  # the parent's calls never end in a forked child
        return Slot(window, self.retry_timeout if retry_timeout is None else retry_timeout)

    async def _send(
        self,
        request: tuple[str, str, Any, dict[str, str]],
        retry_timeout: float,
        wait: float,
        sent: SentRequest | None,
        *,
        repeatable: bool,
        once: bool,
    ) -> Response:
        """Send a method, target, body and headers, with retries; see `request`."""
        until, backoff, unsure, is_replaced = 0.0, Backoff(), False, False
        failure: Exception | None = None
        while True:
            first, sent = sent, None
            try:
                connection = first.connection if first else self._available()
                connection = connection or await self._connect(until or now() + retry_timeout)
            except RaftcoordError as error:
                if self._closed:
                    raise
                self._give_up(error, failure, unsure=unsure)
            # The fast path's request may have carried an earlier credential.
            presented = None if first else self._credential.value
            try:
                response = (
                    first.response() if first else await connection.request(*request, wait=wait)
                )
            except NoResponse as error:
                unsure = unsure or (error.sent and not repeatable)
                failure = error
            else:
                if response.status < 300:
                    return response
                failure = error_of(response)
                unsure = unsure or (isinstance(failure, OutcomeUnknown) and not repeatable)
                if isinstance(failure, Unauthenticated) and await self._replace_credential(
                    presented, now() + retry_timeout
                ):
                    if wait and not repeatable and not unsure:
                        raise CredentialReplaced
                    if not is_replaced:  # repeat at once, even if no time for retries is left
                        is_replaced = True
                        continue
                elif not is_transient(failure):
                    failure.repeated = unsure
                    revoked = isinstance(failure, _REVOCABLE)
                    self._give_up(failure, unsure=unsure and revoked)
                await self._leave_node(connection, failure)
            until = until or now() + retry_timeout
            if (unsure and once) or now() >= until:
                self._give_up(failure, unsure=unsure)
            await backoff.sleep(until, requested_delay(failure))

    async def _replace_credential(self, rejected: str | None, until: float) -> bool:
        """Return whether a rejected credential has a replacement; see `Credential.replace`."""
        until = min(until, now() + self.retry_timeout)  # an unlimited wait must notice an eviction
        return await self._credential.replace(rejected, until, expects_new=self.cluster is not None)

    def _give_up(
        self, failure: Exception, earlier: Exception | None = None, *, unsure: bool
    ) -> NoReturn:
        """Raise the final error of a request.

        Args:
            earlier: failure of the last attempt that had a connection. It is more informative than
                a later failure to connect.
        """
        if earlier is not None and isinstance(failure, Unavailable):
            failure = earlier
        error = self._final_error(failure, unsure=unsure)
        # Programs follow `__cause__` to its end, so an error must not be its own cause.
        raise error from (None if error is failure else failure)

    def _final_error(self, failure: Exception, *, unsure: bool) -> Exception:
        if unsure:
            text = (
                f"the request was sent, and no node answered; it may have been executed: {failure}"
            )
            fields = {"retry_after": delay} if (delay := requested_delay(failure)) else {}
            return OutcomeUnknown(text, reason="no-answer", idempotency_key=None, **fields)
        if isinstance(failure, NoLeader):
            text = f"{', '.join(self._urls)} cannot serve requests at the moment: {failure}"
            return Unavailable(text, reason=failure.slug, addresses=list(self._urls))
        if isinstance(failure, RaftcoordError) and not isinstance(failure, OutcomeUnknown):
            return failure
        return self.unavailable(str(failure))

    def unavailable(self, reason: str) -> Unavailable:
        """Return the error for a cluster in which no node responds."""
        text = f"no node of {', '.join(self._urls)} answers: {reason}"
        return Unavailable(text, reason="unreachable", addresses=list(self._urls))

    async def listen(self, target: str, on_partial: OnPartial, headers: dict[str, str]) -> Response:
        """Run a watch request until it ends, and return its final response.

        Args:
            on_partial: called with each response before the final one.

        Raises NoResponse, Unavailable.
        """
        main = self._available() or await self._connect(now() + self.retry_timeout)
        presented = self._credential.value
        connection, response = await self._watch_nodes.listen(main, target, on_partial, headers)
        error = error_of(response)
        if isinstance(error, NotReady | NoLeader):
            self.fail_over(connection)
        if isinstance(error, Unauthenticated) and await self._replace_credential(
            presented, math.inf
        ):
            raise NoResponse(error.detail, sent=True)  # the caller resumes after its last message
        return response

    # Connections.

    def stream(self, traffic: Traffic = "ordinary") -> Stream | None:
        """Return a WebSocket whose load is so low that a request needs no slot, or None."""
        connection = self._available()
        if isinstance(connection, Stream) and connection.load < SLOTS:
            return None if self._windows[traffic].is_full else connection
        return None

    def _available(self) -> NodeConnection | None:
        """Return an open connection with capacity for another request, or None."""
        check_process(self._process)  # a forked child shares the parent's sockets
        for connection in self._connections:
            if connection.is_open and connection.load < MAX_IN_FLIGHT:
                return connection
        return None

    async def _connect(self, until: float) -> NodeConnection:
        """Return a connection to a node, the leader if possible.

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
            return await self._keep_connecting(until)
        finally:
            self._connecting.release()

    def _too_late(self) -> RaftcoordError:
        """Return the error of a request whose time ran out while other requests were connecting."""
        return copy(self._connect_error) or self.unavailable("there was no time to connect")

    async def _keep_connecting(self, until: float) -> NodeConnection:
        """See `_connect`. One request at a time runs this."""
        backoff = Backoff()
        while True:
            if self._closed:
                raise Misused("the client is closed", reason="closed")
            free = self._available()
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
                failures = await self._connect_any(list(dict.fromkeys(urls)), until)
            except Unauthenticated as error:
                if not await self._replace_credential(presented, until):
                    raise
                failures = {urls[0]: error}
            if not failures or self._available():  # a suspected node may have responded meanwhile
                self._connect_error = None
                continue
            # Keep the earlier error if the last attempt merely ran out of time.
            if self._connect_error is None or not all(map(is_timeout, failures.values())):
                self._connect_error = self._summary(failures)
            if now() >= until:
                raise copy(self._connect_error)  # copied: each raise extends the traceback
            await backoff.sleep(until, max(map(requested_delay, failures.values())))

    async def _connect_any(self, urls: list[str], until: float) -> dict[str, Exception]:
        """Connect to the first node that accepts; otherwise return each node's failure.

        If none accepts and a successor cluster has replaced this one, later requests go to the
        successor, and the client finds that everything it held is lost.

        Raises the most informative error if all nodes reject the connection permanently.
        """
        failures, successor = dict[str, Exception](), None
        for url in urls:
            if self._closed:
                raise Misused("the client is closed", reason="closed")
            if successor is not None and now() < self._left_until.get(url, 0.0):
                continue  # it could not serve requests, so it may have lost its majority
            self._avoid(url)  # beforehand, because the caller's timeout can cancel the attempt
            try:
                async with asyncio.timeout(min(CONNECT_TIMEOUT, max(until - now(), 0.1))):
                    connected = await self._open(url)
            except (*self._dialer.UNREACHABLE, RaftcoordError) as error:
                failures[url] = error
                if isinstance(error, OtherCluster):
                    successor = error.successor or successor
            else:
                self._connections.append(connected.connection)
                self._watch_nodes.status = connected.status
                if self._monitored not in self._connections:
                    self._spawn(self._follow_leader(*connected))
                return {}
        if successor is not None:
            _log.warning("cluster %s was replaced by its successor %s", self.cluster, successor)
            self._dialer.cluster = successor
        elif failures and all(map(is_permanent, failures.values())):
            raise max(failures.values(), key=lambda failure: isinstance(failure, _REJECTIONS))
        return failures

    def _summary(self, failures: dict[str, Exception]) -> RaftcoordError:
        """Return the error to raise if no node accepts a connection in time."""
        for failure in failures.values():  # a node's response says more than another's silence
            if isinstance(failure, _REJECTIONS):
                return failure
        return self.unavailable("; ".join(_cause(url, error) for url, error in failures.items()))

    def _in_order(self) -> list[str]:
        """Return the URLs in the order to try them.

        The last known leader comes first, and the others are shuffled to spread clients over the
        nodes. Those that have failed come last, in the order of their failures.
        """
        urls = [url for url in self._urls if url != self._leader_url]
        jitter.shuffle(urls)
        if self._leader_url is not None:
            urls.insert(0, self._leader_url)
        return sorted(urls, key=lambda url: self._avoided_until.get(url, 0.0))

    async def _open(self, url: str) -> Connected:
        """Connect to a node. Raises as `Dialer.open`."""
        connected = await self._dialer.open(url)
        self._avoided_until.pop(url, None)
        return connected

    async def _follow_leader(self, connection: NodeConnection, status: dict[str, Any]) -> None:
        """Switch to the leader, now and after each leader change.

        Also retry the WebSocket if it failed at a proxy without being declined.
        """
        self._monitored = connection
        while connection in self._connections and connection.is_open:
            self._watch_nodes.status = status
            if status["role"] == "leader":
                self._leader_url = connection.url
            elif status["leader_http"] is not None:
                leader = await self._try_open(peer_url(connection.url, status["leader_http"]))
                if leader is not None:
                    self._replace(connection, leader)
                    return
            await asyncio.sleep(LEADER_CHECK_INTERVAL * jitter.uniform(0.8, 1.2))
            if connection.is_fallback:
                again = await self._try_open(connection.url)
                if again is not None:
                    self._replace(connection, again)
                    return
            with suppress(*self._dialer.UNREACHABLE, RaftcoordError):
                status = await self._dialer.status(connection)
        if self._monitored is connection:
            self._monitored = None

    async def _try_open(self, url: str) -> Connected | None:
        """Connect to a node, or return None: its address may belong to a private network."""
        if now() < self._avoided_until.get(url, 0.0):
            return None
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                return await self._open(url)
        except (*self._dialer.UNREACHABLE, RaftcoordError):
            return None

    async def _leave_node(self, connection: NodeConnection, failure: RaftcoordError) -> None:
        """Switch to the leader or to another node, if that may avoid the failure."""
        is_follower = isinstance(failure, NotLeader)
        address = failure.fields.get("leader_http") if is_follower else None
        leader = await self._try_open(peer_url(connection.url, address)) if address else None
        if leader is not None:
            self._replace(connection, leader)
        elif (is_follower or is_node_specific(failure)) and len(self._urls) > 1:
            self.fail_over(connection)  # another node may reach the leader

    def _replace(self, connection: NodeConnection, connected: Connected) -> None:
        """Switch to a new connection, or close it if the old one has already been replaced."""
        if connection not in self._connections:
            self._spawn(connected.connection.close())
            return
        old, self._connections = self._connections, [connected.connection]
        for one in old:
            self._spawn(_retire(one))
        self._spawn(self._follow_leader(*connected))

    def fail_over(self, connection: NodeConnection) -> None:
        """Stop using a node that is shutting down or unresponsive.

        Requests in flight may still get their responses.
        """
        if connection in self._connections:
            for one in self._detach_all():
                self._spawn(_retire(one))

    def suspect(self, overdue: asyncio.Task[bool]) -> None:
        """Fail over, but return to the current node if it responds before another one does.

        If all nodes are slow, a new connection takes several round trips, and the old one none.

        Args:
            overdue: a request in flight; its result is whether it has succeeded.
        """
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
        if self._connections or self._closed or overdue.cancelled() or not overdue.result():
            await _retire(connection)
            return
        self._connections = [connection]
        if self._monitored is not connection:
            await self._follow_leader(connection, self._watch_nodes.status)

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

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Close all connections. Nodes withdraw the waiting requests, which raise Misused."""
        self._closed = True
        connections, self._connections = self._connections, []
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for connection in connections:
            await connection.close()
        await self._watch_nodes.close()
        await self._dialer.close()


def _headers(key: str | None, version: int | None, *, if_absent: bool) -> dict[str, str]:
    """Return the headers for these arguments of `ClusterConnection.request`."""
    headers = trace_headers()
    if key is not None:
        headers["Idempotency-Key"] = key
    if version is not None:
        headers["If-Match"] = f'"{version}"'
    if if_absent:
        headers["If-None-Match"] = "*"
    return headers


def _cause(url: str, error: Exception) -> str:
    """Return the reason of a failed connection, with the node's URL."""
    if isinstance(error, RaftcoordError):
        return error.detail  # it names the node
    reason = getattr(error, "strerror", None) or str(error)  # aiohttp has the cause in strerror
    return f"{url}: {reason or 'timed out'}"


async def _retire(connection: NodeConnection) -> None:
    """Close a replaced connection once its requests have completed."""
    try:
        while connection.is_open and connection.load:  # noqa: ASYNC110  # a lock wait may take an hour
            await asyncio.sleep(1.0)
    finally:
        await connection.close()
