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
import random
import secrets
from collections.abc import Callable, Coroutine
from contextlib import suppress
from copy import copy
from typing import Any, Final, NoReturn

import aiohttp

from raftcoord.client.errors import Misused, Unavailable
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.addresses import Tls
from raftcoord.client.transport.dialer import CONNECTING, UNREACHABLE, Dialer, Found, OtherCluster
from raftcoord.client.transport.http_connection import HttpConnection
from raftcoord.client.transport.retries import (
    Pause,
    _is_cut_off,
    _is_final,
    _is_timeout,
    _passes,
    rest_after,
)
from raftcoord.client.transport.stream import (
    MOST,
    Answer,
    ConnectionOver,
    Sent,
    Stream,
    Told,
    Wire,
    error_of,
    passed_on,
)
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

LOOK: Final = 10.0
"""Seconds between checks for a new leader. A request to a follower takes an extra hop."""
AVOIDED: Final = 5.0
"""Seconds for which a failed node is not used, even if it is reported as the leader."""
_log = logging.getLogger("raftcoord.client")
_HARMLESS: Final = ("/check", "/lookup", "/keepalive", "/v1/sessions")
"""Path suffixes for which a POST is safe to repeat: reads, renewals, and new sessions, which expire
if no client uses them.
"""
_SESSIONS: Final = "/v1/sessions/"
"""Session ids are never reused, so deleting a session twice is safe."""
_REVOCABLE: Final = (Unauthenticated, Forbidden, ClusterError)
"""Errors that a retry may get although an earlier attempt was executed."""


class Caller:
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
        patience: float,
        connector: Callable[[], aiohttp.BaseConnector] | None = None,
        tls: Tls = lambda: None,
        credential: str | None = None,
    ) -> None:
        self.patience = patience
        self._urls = urls
        self._first: str | None = None
        self._last: str | None = None
        self._avoided_until = 0.0
        self._left_until: dict[str, float] = {}
        self._dialer = Dialer(connector, tls, credential)
        self._wires: list[Wire] = []
        self._connecting = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        self._why: RaftcoordError | None = None
        self._followed: Wire | None = None

    @property
    def cluster(self) -> str | None:
        """The name of the cluster; None until a node has responded."""
        return self._dialer.cluster

    async def ask(
        self,
        method: str,
        target: str,
        body: Any = None,
        *,
        key: str | None = None,
        once: bool = False,
        patience: float | None = None,
        wait: float = 0.0,
        version: int | None = None,
        sent: Sent | None = None,
    ) -> Answer:
        """Send a request, retrying if that is safe, and return its successful response.

        Args:
            target: percent-encoded path and query.
            body: JSON value of the request.
            key: idempotency key, with which the cluster executes the request only once. PUT and
                DELETE get one by default, because repeating them could undo another client's
                change.
            once: never resend the request if it may have been executed, and add no default key.
            retry_timeout: overrides the connection's value.
            wait: seconds for which the node may hold the request.
            version: ring version that the change is conditional on.
            sent: the first attempt, if the fast path has already made it.

        Raises:
            Unavailable: no node could serve the request in time; nothing was executed.
            OutcomeUnknown: no response arrived, and retries were unsafe or failed.
            RaftcoordError: the node responded with this error.
        """
        headers, harmless = passed_on(), method == "GET" or target.endswith(_HARMLESS)
        key = key or (None if once else _own_key(method, target))
        if key is not None:
            headers["Idempotency-Key"] = key
        if version is not None:
            headers["If-Match"] = f'"{version}"'
        patience = self.patience if patience is None else patience
        until, pause, unsure = 0.0, Pause(), False
        failure: Exception | None = None
        while True:
            first, sent = sent, None
            try:
                wire = first.wire if first else self._free()
                wire = wire or await self._connect(until or now() + patience)
            except RaftcoordError as error:
                if self._closed:
                    raise
                self._give_up(error, failure, unsure=unsure)
            try:
                answer = (
                    first.answer()
                    if first
                    else await wire.ask(method, target, body, headers, wait=wait)
                )
            except ConnectionOver as error:
                unsure = unsure or (error.sent and not harmless)
                failure = error
            else:
                if answer.status < 300:
                    return answer
                failure = error_of(answer)
                unsure = unsure or (isinstance(failure, OutcomeUnknown) and not harmless)
                if not _passes(failure):
                    failure.repeated = unsure
                    revoked = isinstance(failure, _REVOCABLE)
                    self._give_up(failure, unsure=unsure and revoked)
                if isinstance(failure, NotLeader):
                    await self._go_over(wire, failure)
                elif _is_cut_off(failure) and len(self._urls) > 1:
                    self.leave(wire)  # another node may reach the leader
            until = until or now() + patience
            if (unsure and once and key is None) or now() >= until:
                self._give_up(failure, unsure=unsure)
            await pause.rest(until, rest_after(failure))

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
        error = self._final(failure, unsure=unsure)
        # Programs follow `__cause__` to its end, so an error must not be its own cause.
        raise error from (None if error is failure else failure)

    def _final(self, failure: Exception, *, unsure: bool) -> Exception:
        if unsure:
            text = (
                f"the request was sent, and no node answered; it may have been executed: {failure}"
            )
            fields = {"retry_after": rest} if (rest := rest_after(failure)) else {}
            return OutcomeUnknown(text, reason="no-answer", idempotency_key=None, **fields)
        if isinstance(failure, NoLeader):
            text = f"{', '.join(self._urls)} could do nothing for now: {failure}"
            return Unavailable(text, reason=failure.slug, addresses=list(self._urls))
        if isinstance(failure, RaftcoordError) and not isinstance(failure, OutcomeUnknown):
            return failure
        return self.unavailable(str(failure))

    def unavailable(self, why: str) -> Unavailable:
        """Return the error for a cluster in which no node responds."""
        text = f"no node of {', '.join(self._urls)} answers: {why}"
        return Unavailable(text, reason="unreachable", addresses=list(self._urls))

    async def listen(self, target: str, told: Told, headers: dict[str, str]) -> Answer:
        """Run a watch request until it ends, and return its final response.

        Args:
            on_partial: called with each response before the final one.

        Raises NoResponse, Unavailable.
        """
        wire = self._free() or await self._connect(now() + self.patience)
        answer = await wire.ask("GET", target, None, headers, more=told)
        if isinstance(error_of(answer), NotReady | NoLeader):
            self.leave(wire)
        return answer

    # Connections.

    def stream(self) -> Stream | None:
        """Return a WebSocket with capacity for another request, or None."""
        wire = self._free()
        return wire if isinstance(wire, Stream) else None

    def _free(self) -> Wire | None:
        """Return an open connection with capacity for another request, or None."""
        for wire in self._wires:
            if wire.is_open and wire.load < MOST:
                return wire
        return None

    async def _connect(self, until: float) -> Wire:
        """Return a connection to a node, the leader if possible.

        Raises:
            Unavailable: no node was reachable before `until`.
            RaftcoordError: the nodes rejected the connection with this error.
        """
        async with self._connecting:
            pause = Pause()
            while True:
                if self._closed:
                    raise Misused("the client is closed", reason="closed")
                free = self._free()
                if free is not None:
                    return free
                if now() >= until:  # other requests have tried while this one waited for the lock
                    raise copy(self._why) or self.unavailable("there was no time to connect")
                for wire in self._wires:
                    if not wire.is_open:
                        self._avoid(wire.url)
                self._wires = [wire for wire in self._wires if wire.is_open]
                # If all connections are full, open another one to the same node.
                urls = [wire.url for wire in self._wires[:1]] or self._in_order()
                failures = await self._try(urls, until)
                if not failures:
                    self._why = None
                    continue
                # Keep the earlier error if the last attempt merely ran out of time.
                if self._why is None or not all(map(_is_timeout, failures.values())):
                    self._why = self._summary(failures)
                if now() >= until:
                    raise copy(self._why)  # copied: each raise extends the traceback
                await pause.rest(until, max(map(rest_after, failures.values())))

    async def _try(self, urls: list[str], until: float) -> dict[str, Exception]:
        """Connect to the first node that accepts; otherwise return each node's failure.

        If none accepts and a successor cluster has replaced this one, later requests go to the
        successor, and the client finds that everything it held is lost.

        Raises the first node's error if all nodes reject the connection permanently.
        """
        failures, heir = dict[str, Exception](), None
        for url in urls:
            if self._closed:
                raise Misused("the client is closed", reason="closed")
            if heir is not None and now() < self._left_until.get(url, 0.0):
                continue  # it could not serve requests, so it may have lost its majority
            try:
                async with asyncio.timeout(min(CONNECTING, max(until - now(), 0.1))):
                    found = await self._open(url)
            except (*UNREACHABLE, RaftcoordError) as error:
                failures[url] = error
                if isinstance(error, OtherCluster):
                    heir = error.heir or heir
            else:
                self._wires.append(found.wire)
                if self._followed not in self._wires:
                    self._begin(self._follow(found))
                return {}
        if heir is not None:
            _log.warning("cluster %s goes on as %s", self.cluster, heir)
            self._dialer.cluster = heir
        elif failures and all(map(_is_final, failures.values())):
            raise next(iter(failures.values()))
        return failures

    def _summary(self, failures: dict[str, Exception]) -> RaftcoordError:
        """Return the error to raise if no node accepts a connection in time."""
        first = next(iter(failures.values()))
        if isinstance(first, RateLimited | LimitReached | Overloaded) and len(failures) == 1:
            return first
        return self.unavailable("; ".join(_cause(url, error) for url, error in failures.items()))

    def _in_order(self) -> list[str]:
        """Return the URLs in the order to try them.

        The last known leader comes first and the node that failed most recently last. The others
        are shuffled to spread clients over the nodes.
        """
        others = [url for url in self._urls if url not in (self._first, self._last)]
        random.shuffle(others)
        if self._first is not None and self._first != self._last:
            others.insert(0, self._first)
        if self._last is not None:
            others.append(self._last)
        return others

    async def _open(self, url: str) -> Found:
        """Connect to a node. Raises as `Dialer.open`."""
        return await self._dialer.open(url)

    async def _follow(self, found: Found) -> None:
        """Switch to the leader, now and after each leader change.

        Also retry the WebSocket if it failed at a proxy without being declined.
        """
        wire, status = found
        self._followed = wire
        while wire in self._wires and wire.is_open:
            if status["role"] == "leader":
                self._first = wire.url
            elif status["leader_http"] is not None:
                leader = await self._reach(_beside(wire, status["leader_http"]))
                if leader is not None:
                    self._replace(wire, leader)
                    return
            await asyncio.sleep(LOOK * random.uniform(0.8, 1.2))
            if isinstance(wire, HttpConnection) and wire.is_fallback:
                again = await self._reach(wire.url)
                if again is not None:
                    self._replace(wire, again)
                    return
            with suppress(*UNREACHABLE, RaftcoordError):
                status = await self._dialer.status(wire)

    async def _reach(self, url: str) -> Found | None:
        """Connect to a node, or return None: its address may belong to a private network."""
        if url == self._last and now() < self._avoided_until:
            return None
        try:
            async with asyncio.timeout(CONNECTING):
                return await self._open(url)
        except (*UNREACHABLE, RaftcoordError):
            return None

    async def _go_over(self, wire: Wire, refusal: NotLeader) -> None:
        """Switch to the leader after a leader-only request, or to another node if that fails."""
        address = refusal.fields.get("leader_http")
        leader = await self._reach(_beside(wire, address)) if address else None
        if leader is not None:
            self._replace(wire, leader)
        elif len(self._urls) > 1:
            self.leave(wire)

    def _replace(self, wire: Wire, found: Found) -> None:
        """Switch to a new connection, or close it if the old one has already been replaced."""
        if wire not in self._wires:
            self._begin(found.wire.close())
            return
        old, self._wires = self._wires, [found.wire]
        for one in old:
            self._begin(_retire(one))
        self._begin(self._follow(found))

    def leave(self, wire: Wire | None = None) -> None:
        """Stop using a node, by default the current one, that is shutting down or unresponsive.

        Requests in flight may still get their responses.
        """
        if wire is None or wire in self._wires:
            old, self._wires = self._wires, []
            for one in old:
                self._avoid(one.url)
                self._left_until[one.url] = self._avoided_until
                self._begin(_retire(one))

    def _avoid(self, url: str) -> None:
        """Try this node last for a while."""
        self._last, self._avoided_until = url, now() + AVOIDED

    def _begin(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Close all connections. Nodes withdraw the waiting requests, which raise Misused."""
        self._closed = True
        wires, self._wires = self._wires, []
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for wire in wires:
            await wire.close()
        await self._dialer.close()


def _own_key(method: str, target: str) -> str | None:
    """Return an idempotency key if the request needs one by default."""
    needed = method in ("PUT", "DELETE") and not target.startswith(_SESSIONS)
    return secrets.token_hex(16) if needed else None


def _beside(wire: Wire, address: str) -> str:
    """Return the URL of another node, with the scheme of this connection."""
    return f"{wire.url.partition('://')[0]}://{address}"


def _cause(url: str, error: Exception) -> str:
    """Return the reason of a failed connection, with the node's URL."""
    if isinstance(error, RaftcoordError):
        return error.detail  # it names the node
    said = getattr(error, "strerror", None) or str(error)  # aiohttp has the cause in strerror
    return f"{url}: {said or 'it took too long'}"


async def _retire(wire: Wire) -> None:
    """Close a replaced connection once its requests have completed."""
    try:
        while wire.is_open and wire.load:  # noqa: ASYNC110  # a wait there may take an hour
            await asyncio.sleep(1.0)
    finally:
        await wire.close()
