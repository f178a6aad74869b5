"""Requests to the cluster, and their retries. `nodes` chooses the node for each attempt.

A request has one of three outcomes, which callers can distinguish:

- A node responded, with a result or an error.
- It was not executed, because no node was reachable or the cluster could not execute it. It is
  retried for `retry_timeout` seconds, counted from the first failure.
- The outcome is unknown: it was sent, but no node responded. A proxy's error page does not count as
  a response. It is retried if it is safe to execute twice; otherwise `OutcomeUnknown` is raised.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, Any, Final, NoReturn, get_args

from raftcoord.client.errors import Unavailable
from raftcoord.client.runtime.clock import now
from raftcoord.client.runtime.environment import REAL
from raftcoord.client.runtime.forks import check_process
from raftcoord.client.transport.addresses import TlsProvider
from raftcoord.client.transport.credentials import Credential
from raftcoord.client.transport.deadlines import Deadlines
from raftcoord.client.transport.nodes import Nodes
from raftcoord.client.transport.retries import (
    Backoff,
    KeyLanes,
    WaitInterrupted,
    is_transient,
    requested_delay,
)
from raftcoord.client.transport.stream import (
    NodeConnection,
    NoResponse,
    OnPartial,
    Response,
    SentRequest,
    Stream,
    error_of,
    trace_headers,
)
from raftcoord.client.transport.terms import ReportedTerm
from raftcoord.client.transport.window import WINDOW_SIZE, Admission, Traffic, Window
from raftcoord.errors import (
    ClusterError,
    Forbidden,
    NoLeader,
    NotReady,
    OutcomeUnknown,
    RaftcoordError,
    Unauthenticated,
)
from raftcoord.shared.cluster_name import ClusterName

if TYPE_CHECKING:
    import aiohttp


_REVOCABLE: Final = (Unauthenticated, Forbidden, ClusterError)
"""Errors that a retry may get although an earlier attempt was executed."""


class ClusterConnection:
    """Connections from one event loop to a cluster, with failover and retries.

    Args:
        urls: node URLs.
        retry_timeout: seconds to keep retrying while the cluster cannot serve a request.
        connector: factory for the aiohttp connector.
        tls: returns the TLS context for https:// addresses.
        credential: sent with each request and each handshake.
        request_timeout: seconds that a call may take beyond its `wait`; see `deadlines`.
        expected: the cluster that the nodes must belong to; None for the first one that responds.
        term: shared by the connections of one client.
        standby: whether renewals make the connection keep a `standby`.
        renews: whether the connection renews the client's leases, so that a node that is stopping
            waits for it. The loop of any other may be blocked for long.
    """

    def __init__(
        self,
        urls: tuple[str, ...],
        retry_timeout: float,
        connector: Callable[[], aiohttp.BaseConnector] = REAL.new_connector,
        tls: TlsProvider = lambda: None,
        credential: Credential | None = None,
        request_timeout: float = math.inf,
        expected: ClusterName | None = None,
        term: ReportedTerm | None = None,
        *,
        standby: bool = True,
        renews: bool = False,
    ) -> None:
        self.retry_timeout = retry_timeout
        self.lanes = KeyLanes()
        self._credential = credential or Credential()
        expected, term = expected or ClusterName(), term or ReportedTerm()
        self.nodes = Nodes(
            urls=urls,
            connector=connector,
            tls=tls,
            credential=self._credential,
            replace_credential=self._replace_credential,
            expected=expected,
            term=term,
            standby=standby,
            renews=renews,
        )
        self.unavailable = self.nodes.unavailable
        self.deadlines = Deadlines(request_timeout, self.nodes)
        self._windows = {kind: Window(kind, self.unavailable) for kind in get_args(Traffic)}

    @property
    def cluster(self) -> str | None:
        """The name of the cluster; None until a node has responded."""
        return self.nodes.cluster

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self.nodes.is_closed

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
        until: float = 0.0,
        wait: float = 0.0,
        version: int | None = None,
        if_absent: bool = False,
        sent: SentRequest | None = None,
        traffic: Traffic | None = "ordinary",
        patient: bool = False,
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
            until: end of the retries (`clock.now`) if the caller has begun them; otherwise 0.
            wait: seconds for which the node may hold the request. A write then needs `once`.
            version: ring version that the change is conditional on.
            if_absent: create the resource only if it does not exist.
            sent: the first attempt, if the fast path has already made it.
            traffic: the window in which the request queues. None sends it at once and sets no
                deadline, for the upkeep of a session and for a caller that has its `admission`.
            patient: a short `retry_timeout` does not cut an attempt to connect short.

        Raises:
            Unavailable: no node could serve the request in time; nothing was executed.
            OutcomeUnknown: no response arrived, and retries were unsafe or failed.
            RaftcoordError: the node responded with this error.
            WaitInterrupted: only for a write that has a `wait`.
        """
        repeatable = repeatable or method == "GET"
        retry_timeout = self.retry_timeout if retry_timeout is None else retry_timeout
        needs_key = key is True or (key is None and not once and method in ("PUT", "DELETE"))
        async with self.admission(None if sent else traffic, retry_timeout):
            if wait:
                self.deadlines.allow_wait(wait)
            # The key is taken after the admission, because the cluster stores each lane.
            new = self.lanes.take() if needs_key else None
            try:
                key = key if isinstance(key, str) else new
                headers = _headers(key or None, version, if_absent=if_absent)
                return await self._send(
                    (method, target, body, headers),
                    retry_timeout,
                    until,
                    wait,
                    sent,
                    repeatable=repeatable,
                    once=once,
                    patient=patient,
                )
            finally:
                if new is not None:
                    self.lanes.retire(new)

    def admission(
        self, traffic: Traffic | None, retry_timeout: float | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that queues for a window and sets a deadline; see `request`.

        A call of several steps is admitted once, and makes its requests with `traffic=None`.
        """
        if traffic is None:
            return nullcontext()
        window = self._windows[traffic]
        if window.is_full:
            check_process(self.nodes.process)  # the parent's calls never end in a forked child
        retry_timeout = self.retry_timeout if retry_timeout is None else retry_timeout
        admission = Admission(window, retry_timeout)
        return self._with_deadline(admission) if self.deadlines.is_enabled else admission

    @asynccontextmanager
    async def _with_deadline(self, admission: Admission) -> AsyncIterator[None]:
        async with self.deadlines.limit(), admission:
            yield

    async def _connect(self, until: float, *, patient: bool) -> NodeConnection:
        if self.deadlines.is_enabled:
            await self.nodes.connect_in_background(until, patient=patient)
        return await self.nodes.connect(until, patient=patient)

    async def _send(
        self,
        request: tuple[str, str, Any, dict[str, str]],
        retry_timeout: float,
        until: float,
        wait: float,
        sent: SentRequest | None,
        *,
        repeatable: bool,
        once: bool,
        patient: bool,
    ) -> Response:
        """Send a method, target, body and headers, with retries; see `request`."""
        backoff, unsure, is_replaced = Backoff(), False, False
        is_waiting_write = wait > 0 and not repeatable
        failure: Exception | None = None
        while True:
            first, sent = sent, None
            try:
                connection = first.connection if first else self.nodes.available()
                connection = connection or await self._connect(
                    until or now() + retry_timeout, patient=patient
                )
            except RaftcoordError as error:
                if self.nodes.is_closed:
                    raise
                self._give_up(error, failure, unsure=unsure)
            # The fast path's request may have carried an earlier credential.
            presented = None if first else self._credential.value
            try:
                response = (
                    first.response()
                    if first
                    else await self.deadlines.attempt(
                        connection, request, wait, repeatable=repeatable
                    )
                )
            except NoResponse as error:
                unsure = unsure or (error.sent and not repeatable)
                failure = error
            else:
                if response.status < 300:
                    self.nodes.record_response()
                    return response
                failure = error_of(response)
                unsure = unsure or (isinstance(failure, OutcomeUnknown) and not repeatable)
                if isinstance(failure, Unauthenticated) and await self._replace_credential(
                    presented, now() + retry_timeout
                ):
                    if is_waiting_write:
                        raise WaitInterrupted(None)
                    if not is_replaced:  # repeat at once, even if no time for retries is left
                        is_replaced = True
                        continue
                elif not is_transient(failure):
                    failure.repeated = unsure
                    revoked = isinstance(failure, _REVOCABLE)
                    self._give_up(failure, unsure=unsure and revoked)
                await self.nodes.leave(connection, failure)
            until = until or now() + retry_timeout
            if (unsure and once) or now() >= until:
                self._give_up(failure, unsure=unsure)
            if is_waiting_write:
                raise WaitInterrupted(self.final_error(failure, unsure=False))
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
        error = self.final_error(failure, unsure=unsure)
        # Programs follow `__cause__` to its end, so an error must not be its own cause.
        raise error from (None if error is failure else failure)

    def final_error(self, failure: Exception, *, unsure: bool) -> RaftcoordError:
        """Return the error that a program gets if this is the last failure of its request."""
        if unsure:
            why = str(failure)
            if isinstance(failure, ClusterError) and not isinstance(failure, Unavailable):
                # A node's rejection says that nothing was executed, but knows only its own attempt.
                why = f"a later attempt failed with {type(failure).__name__}"
            text = f"the request was sent, and no node answered; it may have been executed: {why}"
            fields = {"retry_after": delay} if (delay := requested_delay(failure)) else {}
            return OutcomeUnknown(text, reason="no-answer", idempotency_key=None, **fields)
        if isinstance(failure, NoLeader | NotReady) and not isinstance(failure, Unavailable):
            text = f"{', '.join(self.nodes.urls)} cannot serve requests at the moment: {failure}"
            cause = failure.fields if isinstance(failure, NotReady) else {"reason": failure.slug}
            return Unavailable(text, **cause | {"addresses": list(self.nodes.urls)})
        if isinstance(failure, RaftcoordError) and not isinstance(failure, OutcomeUnknown):
            return failure
        return self.unavailable(str(failure))

    async def listen(self, target: str, on_partial: OnPartial, headers: dict[str, str]) -> Response:
        """Run a watch request until it ends, and return its final response.

        Args:
            on_partial: called with each response before the final one.

        Raises NoResponse, Unavailable.
        """
        main = self.nodes.available() or await self.nodes.connect(now() + self.retry_timeout)
        presented = self._credential.value
        connection, response = await self.nodes.watches.listen(main, target, on_partial, headers)
        error = error_of(response)
        if isinstance(error, NotReady | NoLeader):
            self.nodes.fail_over(connection)
        if isinstance(error, Unauthenticated) and await self._replace_credential(
            presented, math.inf
        ):
            raise NoResponse(error.detail, sent=True)  # the caller resumes after its last message
        return response

    def stream(self, traffic: Traffic = "ordinary") -> Stream | None:
        """Return a WebSocket whose load is so low that a request needs no admission, or None."""
        connection = self.nodes.available()
        if isinstance(connection, Stream) and connection.load < WINDOW_SIZE:
            return None if self._windows[traffic].is_full else connection
        return None

    async def close(self) -> None:
        """Close all connections. Nodes withdraw the waiting requests, which raise Misused."""
        await self.nodes.close()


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
