"""The path of every write from its handler to the gateway: authorization and idempotency."""

import asyncio
from typing import Protocol

from raftcoord.commands import AnyCommand, SessionOpened
from raftcoord.commands.access import NOBODY
from raftcoord.errors import (
    Forbidden,
    Malformed,
    RaftcoordError,
    RevisionNotReached,
    Unauthenticated,
    UpgradeUnfinished,
)
from raftcoord.server.gateway.gateway import SUBMIT_TIMEOUT, Gateway
from raftcoord.server.gateway.outcomes import CommandResult, resolve_future
from raftcoord.server.gateway.remaining import WITH_LEASE, as_of_now
from raftcoord.server.gateway.waiters import Acquire
from raftcoord.server.handling.auth import Auth
from raftcoord.server.handling.request import Request
from raftcoord.validation import fields

IDEMPOTENCY_KEY = "Idempotency-Key"
LEVEL_WAIT = 1.0
"""Seconds that a request waits for the feature level that it needs, which may be about to rise."""


class _Audit(Protocol):
    def withheld(self, request: Request, command: AnyCommand, error: RaftcoordError) -> None: ...


class WriteContext(Protocol):
    """The part of `AppContext` that a write needs. Importing that class would be a cycle."""

    @property
    def gateway(self) -> Gateway:
        """The gateway to the log and the state machine."""

    @property
    def auth(self) -> Auth:
        """Access control."""

    @property
    def audit(self) -> _Audit | None:
        """The audit log; None if disabled."""


async def submit(
    context: WriteContext,
    request: Request,
    command: AnyCommand,
    timeout: float = SUBMIT_TIMEOUT,
    *,
    takes_key: bool = True,
) -> CommandResult:
    """Authorize a command and submit it under the request's idempotency key.

    Handlers submit every write through this function. An acquire returns when its wait has ended.

    Args:
        timeout: seconds to wait for a leader and the outcome; does not apply to an acquire.
        takes_key: False ignores the idempotency key, for a command that is safe to repeat.

    Raises:
        The errors of `authorize` and `Gateway.submit`.
    """
    key = idempotency_key(request) if IDEMPOTENCY_KEY in request.headers and takes_key else None
    gateway = context.gateway
    if isinstance(command, Acquire):
        request.end_with_input()
    if gateway.machine.access.begun:
        await authorize(context, request, command)
    try:
        result = await _send(gateway, request, command, key, timeout)
    except UpgradeUnfinished as error:
        if not await _level_rises(context, error.fields["level"]):
            raise
        result = await _send(gateway, request, command, key, timeout)
    if type(result.reply) is Unauthenticated and request.caller == NOBODY:
        # This node has only now learned that access control is enabled.
        await authorize(context, request, command)
        result = await _send(gateway, request, command, key, timeout)
    if type(result.reply) in WITH_LEASE:
        lag = await gateway.lease_lag()
        result = as_of_now(result, command, gateway.machine, lag)
    elif type(result.reply) is SessionOpened:
        await gateway.lease_lag()  # the reply has only the ttl, so the route states what is left
    if request.sent is None:
        reauthorize(context, request, command)
        return result
    request.submitted = True
    if isinstance(result.reply, RaftcoordError) and isinstance(command, Acquire):
        _authorize_rejection(context, request, command, result.reply)
    return result


def _send(
    gateway: Gateway, request: Request, command: AnyCommand, key: str | None, timeout: float
) -> asyncio.Future[CommandResult]:
    future: asyncio.Future[CommandResult] = gateway.loop.create_future()
    on_done = resolve_future(future)
    request.sent = gateway.send(command, on_done, key, request.caller, timeout, request.mark)
    return future


async def _level_rises(context: WriteContext, above: int) -> bool:
    """Return whether the feature level exceeds `above` within `LEVEL_WAIT`."""
    try:
        async with asyncio.timeout(LEVEL_WAIT):
            while context.gateway.machine.level <= above:
                await context.gateway.reads.wait_for_revision(
                    context.gateway.machine.revision + 1, LEVEL_WAIT
                )
    except (TimeoutError, RevisionNotReached):
        return False
    return True


def _authorize_rejection(
    context: WriteContext, request: Request, command: AnyCommand, rejection: RaftcoordError
) -> None:
    """Check that the caller may still see the rejection of its acquire.

    A rejection names the holders, and it can come after a long wait or without a log entry.

    Raises:
        Unauthenticated, Forbidden: the rejection must not be sent.
    """
    try:
        reauthorize(context, request, command)
    except (Unauthenticated, Forbidden) as error:
        if context.audit is not None and rejection != error:
            context.audit.withheld(request, command, error)
        raise


async def authorize(context: WriteContext, request: Request, command: AnyCommand) -> None:
    """Reject a command that the caller has no permission for, without spending a log entry.

    Raises:
        Unauthenticated, Forbidden; the errors of `Gateway.read`.
    """
    request.command = command
    try:
        reauthorize(context, request, command)
    except (Unauthenticated, Forbidden):
        await context.gateway.read(lambda: reauthorize(context, request, command))


def reauthorize(context: WriteContext, request: Request, command: AnyCommand) -> None:
    """Check the caller's permission for a command in the present local state.

    Since the request arrived, the node may have applied a revocation, or the credential may have
    expired. A node that is catching up may also have learned that access control is on, and
    authenticates the request only now.

    Raises:
        Unauthenticated, Forbidden: neither the command nor its result must be sent.
    """
    access = context.gateway.machine.access
    if access.begun:
        if request.caller == NOBODY:
            context.auth.identify(access, request)
        if request.caller.credential in access.lifetimes.rows:
            context.auth.require_unexpired(access, request.caller.credential)
        access.check(command, *request.caller)


def idempotency_key(request: Request) -> str | None:
    """Return the request's idempotency key, or None. Raises Malformed."""
    keys = request.headers.getall(IDEMPOTENCY_KEY, None)
    if keys is None:
        return None
    if len(keys) > 1:
        raise Malformed(
            f"{IDEMPOTENCY_KEY} is given twice", field=IDEMPOTENCY_KEY, allowed="one value"
        )
    return fields.name(IDEMPOTENCY_KEY, keys[0])
