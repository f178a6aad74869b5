"""Request dispatch, shared by ordinary HTTP requests, the fast path and the stream.

`HttpApp.handle` serves any request by running its handler in a task. `DirectRequest` serves lock
writes and keepalives with callbacks instead, which saves a task and a future per request. It leaves
every request that the local state cannot authorize to `HttpApp.handle`.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from raftcoord.commands import KeepAlive, KeptAlive
from raftcoord.commands.access import NOBODY
from raftcoord.errors import InternalError, RaftcoordError, Unauthenticated
from raftcoord.server.api import fields
from raftcoord.server.api.auth import SIMPLE_PATHS, is_public, is_read
from raftcoord.server.api.conditions import reject_conditions
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import NO_STORE, SAFE_METHODS, Response
from raftcoord.server.api.router import Handler, Router, decode
from raftcoord.server.context import AppContext, authorize_rejection, to_response
from raftcoord.server.gateway.in_flight import GroupMember, OnGroupDone, PlainGroup, Submission
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult
from raftcoord.server.gateway.waiters import AcquireWait
from raftcoord.server.http.origins import Origins
from raftcoord.server.operations.quotas import is_vital, network
from raftcoord.server.operations.request_log import RequestLog
from raftcoord.server.routes import locks, sessions

_log = logging.getLogger("raftcoord.door")

CANCELLED = 499
"""Status recorded when the client cancels a request or disconnects."""


class HttpApp:
    """The application: routes, authorizes, handles and records requests.

    Args:
        context: the first argument of every handler.
        revision: returns the current revision, for responses that have none of their own.
        incident: returns a new id for an unexpected error, shown in the log and to the client.
    """

    def __init__(
        self,
        router: Router,
        origins: Origins,
        context: AppContext,
        revision: Callable[[], int],
        incident: Callable[[], str],
    ) -> None:
        self._router = router
        self.origins = origins
        self.context = context
        self.revision = revision
        self._incident = incident
        self.request_log = RequestLog(
            context.gateway, context.requests, context.slow, context.stalls_since
        )
        self._active = 0
        self._idle: asyncio.Future[None] | None = None

    def request_started(self) -> None:
        """Count a request as active, so that `drained` waits for it."""
        self._active += 1

    def request_finished(self) -> None:
        """Stop counting a request as active."""
        self._active -= 1
        if self._idle is not None and not self._active and not self._idle.done():
            self._idle.set_result(None)

    async def drained(self, seconds: float) -> None:
        """Wait until no request is active, for at most `seconds`."""
        if self._active:
            self._idle = asyncio.get_running_loop().create_future()
            await asyncio.wait([self._idle], timeout=seconds)

    async def handle(self, request: Request) -> Response:
        """Run the request's handler. Every error becomes a response."""
        handler, traces = None, self.context.traces
        span = None if traces is None else traces.begin(request)
        request.began, request.pacer = self.context.requests.now(), self.context.pacer
        try:
            request.path, _, request.query_string = request.target.partition("?")
            handler, request.names = self._resolve(request)
            response = await self._run_authorized(handler, request)
        except asyncio.CancelledError:  # the client disconnected; the request is still audited
            self._audit(handler, request, Response(None, status=CANCELLED))
            if span is not None:
                span.end()
            raise
        except Exception as error:  # noqa: BLE001  # even a bug gets a response
            response = self.error_response(error, request.method, request.target)
        self._audit(handler, request, response)
        # Set for errors too: an acquire with an unknown outcome can still be granted.
        response.wait = request.wait
        self.context.requests.answered(handler, response, request)
        if traces is not None and span is not None:
            route = None if handler is None else self.context.requests.routes.get(handler)
            traces.end(span, request, route, response)
        return response

    def _resolve(self, request: Request) -> tuple[Handler, list[str]]:
        try:
            return self._router.resolve(request.method, request.path)
        except RaftcoordError:
            self._charge(request)  # requests for unknown routes count too
            raise

    async def _run_authorized(self, handler: Handler, request: Request) -> Response:
        """Run the handler, checking the caller's permissions before and after."""
        context, gateway = self.context, self.context.gateway
        routes = context.requests.routes
        if gateway.machine.access.begun:
            route = routes[handler]
            await context.auth.admit(gateway, request, route, partial(self._charge, request))
        else:
            self._charge(request)
        is_write = request.method not in SAFE_METHODS
        if is_write and not (handler in routes and routes[handler].conditional):
            reject_conditions(request.http)
        response = await handler(context, request)
        # A watch is always guarded, because access control can be enabled while it is open.
        if gateway.machine.access.begun or response.messages is not None:
            context.auth.check_response(gateway, request, routes[handler], response)
        return response

    def _charge(self, request: Request) -> None:
        if self.context.quotas is not None:
            identity = "" if request.anonymous else request.caller.identity
            priority = is_vital(request.method, request.target)
            self.charge_quota(identity, request.http.remote or "", priority=priority)

    def charge_quota(self, identity: str, address: str, *, priority: bool) -> None:
        """Count a request against the quota of its identity, or else of its client's network.

        Args:
            priority: whether to use the separate quota for renewals, releases and decisions.

        Raises:
            RateLimited: the quota is used up.
        """
        quotas = self.context.quotas
        if quotas is not None:
            quotas.take(identity or network(address), vital=priority)

    def _audit(self, handler: Handler | None, request: Request, response: Response) -> None:
        audit = self.context.audit
        if audit is not None and handler is not None:
            route = self.context.requests.routes[handler]
            read = is_read(route) and not is_public(route)
            audit.answered(route, request, response, self.request_log.name, read=read)

    def error_response(self, error: Exception, method: str, target: str) -> Response:
        """Build the response for an error. An unexpected one is logged as an incident."""
        if isinstance(error, RaftcoordError):
            # The simple protocol must not be cached, even if its handler was never reached.
            simple = target.partition("?")[0].endswith(SIMPLE_PATHS)
            return problem(error, headers=NO_STORE if simple else b"")
        incident = self._incident()
        _log.error("incident %s: %s %.200s", incident, method, target, exc_info=error)
        detail = f"internal error; search this node's log for incident {incident}"
        return problem(InternalError(detail, incident=incident))


@dataclass(slots=True)
class Channel:
    """The connection on which direct requests arrive.

    Attributes:
        address: the client's IP address; empty if unknown.
        certificate: the client certificate, or None.
        msgpack: whether request bodies are MessagePack rather than JSON.
        on_outcome: called with a request that was submitted individually, and its outcome.
        on_group: called with requests that were submitted as a group, and their outcome. Requests
            are grouped only if this is the same object.
    """

    app: HttpApp
    address: str
    certificate: Any
    msgpack: bool
    on_outcome: Callable[[Any, CommandOutcome], None]
    on_group: OnGroupDone


Dispatched = Literal["submitted", "overloaded", "needs-handler"]


class DirectRequest:
    """A request that is submitted without running its handler. Implements `PendingRequest`.

    Attributes:
        operation: the kind of lock write; set it before calling `submit_lock_write`.
        caller: the authenticated caller, if access control is enabled.
        group: the group in which the command was submitted, if any.
        seq: the command's sequence number, if it is in a group.
        wait: the pending acquire, if it was submitted individually.
    """

    __slots__ = (
        "began",
        "caller",
        "channel",
        "command",
        "group",
        "id",
        "operation",
        "seq",
        "submission",
        "wait",
    )

    waited = 0.0
    command: Any
    operation: locks.Operation
    seq: int

    def __init__(self, channel: Channel, began: float) -> None:
        self.channel = channel
        self.began = began
        self.id = ""
        self.caller = NOBODY
        self.group: PlainGroup | None = None
        self.submission: Submission | GroupMember | None = None
        self.wait: AcquireWait | None = None

    def line(self) -> tuple[str, str]:
        """Return the method and target."""
        raise NotImplementedError

    def submit_lock_write(self, segment: str, body: bytes, authorization: str | None) -> Dispatched:
        """Check load, permission and quota, then submit the acquire, release or refresh.

        Args:
            segment: the lock name as it appears in the path.
            authorization: the Authorization header, or None.

        Raises:
            RaftcoordError: the same errors as the route's handler.
        """
        channel = self.channel
        context = channel.app.context
        gateway, is_acquire = context.gateway, self.operation is locks.ACQUIRE
        if is_acquire and gateway.submissions.is_overloaded():
            return "overloaded"  # before parsing, so a rejection costs a fraction of a grant

        identifies = authorization is not None or channel.certificate is not None
        if identifies or gateway.machine.access.begun:
            try:
                is_plain = self._parse(segment, body)
            except RaftcoordError:
                return "needs-handler"  # only authenticated callers may see validation errors
            if not self._admit(authorization, priority=not is_acquire):
                return "needs-handler"
        else:
            if context.quotas is not None:  # before parsing: malformed requests count too
                channel.app.charge_quota("", channel.address, priority=not is_acquire)
            is_plain = self._parse(segment, body)

        if is_plain:
            self.group = gateway.send_plain(self, channel.on_group)
            if self.group is not None:
                return "submitted"
        on_done = partial(channel.on_outcome, self)
        if is_acquire:
            self.wait = gateway.send_acquire(self.command, on_done, caller=self.caller)
            self.submission = self.wait.submission
        else:
            self.submission = gateway.send(self.command, on_done, caller=self.caller)
        return "submitted"

    def submit_keepalive(self, session: int, authorization: str | None) -> Dispatched:
        """Check permission and quota, then submit a keepalive. Raises like its handler."""
        self.command = KeepAlive((session,))
        if not self._admit(authorization, priority=True):
            return "needs-handler"
        self.channel.app.context.gateway.send_keep_alive(session, self._on_keepalive)
        return "submitted"

    def _parse(self, segment: str, body: bytes) -> bool:
        """Set `command`, and return whether it is plain, meaning that it can join a group."""
        name, operation, msgpack = parse_lock_name(segment), self.operation, self.channel.msgpack
        self.command = operation.plain(name, body, msgpack)
        if self.command is not None:
            return True
        self.command = operation.command(name, operation.body.decode(body, msgpack=msgpack))
        return False

    def _admit(self, authorization: str | None, *, priority: bool) -> bool:
        """Authorize the command and charge the quota. Return False if the handler has to decide."""
        channel = self.channel
        context = channel.app.context
        access = context.gateway.machine.access
        caller = context.auth.try_authorize(
            access, authorization, channel.certificate, self.command
        )
        if caller is None:
            return False
        self.caller = caller
        channel.app.charge_quota(caller.identity, channel.address, priority=priority)
        return True

    def _on_keepalive(
        self, expires_in: int | None, revision: int, error: RaftcoordError | None
    ) -> None:
        if error is None:  # a merged keepalive has no caller in the log, so authorize it again
            access = self.channel.app.context.machine.access
            try:
                access.check(self.command, *self.caller)
            except RaftcoordError as denied:
                error = denied
            if access.begun and self.caller == NOBODY:  # access control was enabled meanwhile
                error = Unauthenticated("this cluster requires a credential", reason="missing")
        self.channel.on_outcome(self, error or CommandResult(KeptAlive((expires_in,)), revision))

    def build_response(self, outcome: CommandOutcome) -> Response:
        """Build the response for the command's outcome. Every error becomes a response."""
        if self.group is not None:
            self.link_submission()
        if isinstance(outcome, RaftcoordError):
            return self.error_response(outcome)
        context, command = self.channel.app.context, self.command
        try:
            if type(command) is KeepAlive:
                session = int(command.ids[0])
                return to_response(outcome, partial(sessions.kept_alive, context, session))
            authorize_rejection(context, self, command, self.caller, outcome)
            return to_response(outcome, self.operation.render)
        except Exception as error:  # noqa: BLE001  # even a bug gets a response
            return self.error_response(error)

    def error_response(self, error: Exception) -> Response:
        """Build the response for an error of this request."""
        return self.channel.app.error_response(error, *self.line())

    def link_submission(self) -> None:
        """Set `submission` for a grouped command, so that the request log can name it.

        This is done on demand, because a timely success does not need it.
        """
        if self.group is not None:
            self.submission = GroupMember(self.group, self.seq)

    def abandon_wait(self) -> None:
        """Cancel an individually submitted acquire; its client will not see the response."""
        wait, self.wait = self.wait, None
        if wait is not None:
            self.channel.app.context.gateway.acquires.abandon(wait)

    def release_grant(self, outcome: CommandOutcome) -> None:
        """Undo a grouped acquire; its client will not see the response."""
        if self.operation is locks.ACQUIRE:
            self.channel.app.context.gateway.acquires.release_abandoned(self, outcome)


def parse_lock_name(segment: str) -> str:
    """Decode and validate the lock name in a path. Raises Malformed."""
    return fields.name("name", decode(segment) if "%" in segment else segment)
