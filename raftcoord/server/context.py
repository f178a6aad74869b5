"""The context that every handler receives, and the helpers for its writes and reads."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar

from raftcoord.commands import AnyCommand
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.consensus.bootstrap.backups import Download
from raftcoord.consensus.settings import NodeStatus
from raftcoord.errors import Forbidden, Malformed, RaftcoordError, Unauthenticated
from raftcoord.machine.machine import Machine
from raftcoord.server.api import fields
from raftcoord.server.api.auth import Auth
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.callbacks.urls import AllowList
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.gateway.waiters import Acquire
from raftcoord.server.operations.audit import Audit
from raftcoord.server.operations.members import Members
from raftcoord.server.operations.quotas import Quotas
from raftcoord.server.operations.request_metrics import PendingRequest, RequestMetrics
from raftcoord.server.operations.traces import Traces

PAGE = 1_000
DEFAULT_PAGE = 100
MAX_REVISION = (1 << 63) - 1
KEY = "Idempotency-Key"
REPLAYED = b"Idempotency-Replayed: true\r\n"
READ = ("consistency", "min_revision")
"""Query parameters of every read."""
PAGES = ("prefix", "limit", "after", *READ)
"""Query parameters of `list_by_name`."""

NO_URLS = AllowList(())

_T = TypeVar("_T")


@dataclass(frozen=True)
class AppContext:
    """The components of a node that handlers use.

    Attributes:
        callbacks: URLs that may be notified of transaction decisions.
        snapshot: opens a snapshot that includes a given revision; None for an in-memory node.
        members: changes the cluster membership; None for an in-memory node.
        requests: request counts and latencies.
        auth: access control.
        quotas: per-caller rate limits; None if disabled.
        audit: the audit log; None if disabled.
        slow: requests that take longer than this many seconds are logged; 0 disables it.
        stalls_since: returns the causes of delays at this node since a time of `requests.now`.
        traces: creates tracing spans; None if disabled.
        extra_problems: returns descriptions of this node's problems outside consensus.
    """

    gateway: Gateway
    status: Callable[[], NodeStatus]
    callbacks: AllowList = NO_URLS
    snapshot: Callable[[int], Awaitable[Download]] | None = None
    members: Members | None = None
    requests: RequestMetrics = field(default_factory=RequestMetrics)
    auth: Auth = field(default_factory=Auth)
    quotas: Quotas | None = None
    audit: Audit | None = None
    slow: float = 0.0
    held_up: Callable[[float], dict[str, float]] = lambda began: {}
    traces: Traces | None = None
    worries: Callable[[], list[str]] = list

    @property
    def machine(self) -> Machine:
        """The state machine. Do not keep references to its tables: a snapshot replaces them."""
        return self.gateway.machine


class Found(NamedTuple):
    """The value of a read, with the revision and headers for its response."""

    value: Any
    revision: int
    headers: bytes


async def submit(front: AppContext, call: Request, command: AnyCommand) -> CommandResult:
    """Authorize a command and submit it under the request's idempotency key.

    Handlers submit every write through this function. An acquire returns when its wait has ended.

    Raises:
        The errors of `authorize` and `Gateway.submit`.
    """
    key = idempotency_key(call)
    await authorize(front, call, command)
    ended = await _send(front, call, command, key)
    if isinstance(ended.reply, Unauthenticated) and call.caller == NOBODY:
        # This node has only now learned that access control is enabled.
        front.auth.identify(front.machine.access, call)
        await authorize(front, call, command)
        ended = await _send(front, call, command, key)
    call.judged = True
    check_refusal(front, call, command, call.caller, ended)
    return ended


async def _send(
    front: AppContext, call: Request, command: AnyCommand, key: str | None
) -> CommandResult:
    gateway, caller = front.gateway, call.caller
    if isinstance(command, Acquire):
        return await gateway.acquire(
            command, key=key, caller=caller, mark=call.mark, begun=call.acquires
        )
    return await gateway.submit(command, key=key, caller=caller, mark=call.mark, begun=call.submits)


def check_refusal(
    front: AppContext,
    asked: PendingRequest,
    command: AnyCommand,
    caller: Caller,
    ended: CommandResult,
) -> None:
    """Check that the caller may still see the rejection of its acquire.

    A rejection names the holders, and it can come after a long wait or without a log entry.

    Raises:
        Unauthenticated, Forbidden: the rejection must not be sent.
    """
    if isinstance(ended.reply, RaftcoordError) and isinstance(command, Acquire):
        try:
            front.machine.access.check(command, *caller)
        except (Unauthenticated, Forbidden) as error:
            if front.audit is not None and ended.reply != error:
                front.audit.withheld(asked, command, caller, error)
            raise


async def authorize(front: AppContext, call: Request, command: AnyCommand) -> None:
    """Reject a command that the caller has no permission for, without spending a log entry.

    Raises:
        Unauthenticated, Forbidden; the errors of `Gateway.read`.
    """

    def check() -> None:
        front.machine.access.check(command, *call.caller)

    if front.machine.access.begun:
        try:
            check()
        except (Unauthenticated, Forbidden):
            await front.gateway.read(check)


def still_may(front: AppContext, call: Request, command: AnyCommand) -> None:
    """Check that the caller may see the result of a command that has no log entry of its own.

    The local state may have applied a revocation since `authorize`.

    Raises:
        Unauthenticated, Forbidden: the result must not be sent.
    """
    access = front.machine.access
    if access.begun:
        if call.caller == NOBODY:
            front.auth.identify(access, call)
        access.check(command, *call.caller)


def idempotency_key(call: Request) -> str | None:
    """Return the request's idempotency key, or None. Raises Malformed."""
    keys = call.request.headers.getall(KEY, None)
    if keys is None:
        return None
    if len(keys) > 1:
        raise Malformed(f"{KEY} is given twice", field=KEY, allowed="one value")
    return fields.name(KEY, keys[0])


def settled(ended: CommandResult, shape: Callable[[Any], Any], headers: bytes = b"") -> Response:
    """Build the response to a command: `render` applied to its reply, or a problem."""
    headers += replayed(ended)
    if isinstance(ended.reply, RaftcoordError):
        return problem(ended.reply, ended.revision, headers=headers)
    return Response(shape(ended.reply), ended.revision, headers=headers)


def replayed(ended: CommandResult) -> bytes:
    """Return the header that marks a replayed response; empty if it is not replayed."""
    return REPLAYED if ended.replayed else b""


async def read(front: AppContext, asked: dict[str, str], query: Callable[[], Any]) -> Found:
    """Run a query on the state machine with the consistency that the parameters request.

    Raises:
        Malformed: a parameter is invalid. Errors of the gateway and the query pass through.
    """
    consistency = asked.get("consistency", "linearizable")
    if consistency not in ("linearizable", "stale"):
        raise Malformed(
            f"consistency is {consistency[:40]!r}; allowed: linearizable, stale",
            field="consistency",
            allowed="linearizable, stale",
        )
    wanted = whole_number(asked, "min_revision", 0, 0, MAX_REVISION) or 0
    stale = consistency == "stale"
    value, revision = await front.gateway.read(query, stale=stale, min_revision=wanted)
    return Found(value, revision, _age(front) if stale else b"")


def _age(front: AppContext) -> bytes:
    age = front.gateway.reading.age()
    return b"Raftcoord-Age: unknown\r\n" if age is None else b"Raftcoord-Age: %.3f\r\n" % age


def page_size(asked: dict[str, str]) -> int:
    """Return the requested page size."""
    return whole_number(asked, "limit", DEFAULT_PAGE, 1, PAGE) or DEFAULT_PAGE


def page(rows: list[_T], size: int, key: Callable[[_T], Any]) -> tuple[list[_T], Any]:
    """Return a page and the cursor of the next page, given up to `size` + 1 rows."""
    if len(rows) <= size:
        return rows, None
    return rows[:size], key(rows[size - 1])


async def list_by_name(
    front: AppContext,
    call: Request,
    what: str,
    rows: Callable[[str, str | None, int], list[Any]],
    view: Callable[[AppContext, Any], Any],
) -> Response:
    """Respond with one page of a collection, selected by `prefix`, `limit` and `after`.

    Args:
        collection: name of the response field that holds the entries.
        rows: takes prefix, after and limit. It must look up the machine's tables on each call.
        view: converts a row into an entry.
    """
    asked = call.query(*PAGES)
    size = page_size(asked)
    prefix = fields.text("prefix", asked["prefix"]) if asked.get("prefix") else ""
    after = fields.name("after", asked["after"]) if "after" in asked else None

    def query() -> dict[str, Any]:
        some, following = page(rows(prefix, after, size + 1), size, lambda item: item.name)
        return {what: [view(front, item) for item in some], "next": following}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


def seconds(milliseconds: int) -> float:
    """Convert milliseconds to seconds, the unit of the API."""
    return milliseconds / 1000


def ago(front: AppContext, milliseconds: int) -> float:
    """Convert an age at the state's cluster time into seconds as of now."""
    return (milliseconds + front.gateway.behind()) / 1000


def left(front: AppContext, milliseconds: int) -> float:
    """Convert a remaining time at the state's cluster time into seconds as of now.

    The result is at least 1 ms, because the expiry has not been applied yet.
    """
    return max(milliseconds - front.gateway.behind(), 1) / 1000
