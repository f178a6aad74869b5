"""What every handler gets, and the ways most of them go."""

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
"""What may be said of every read in its query."""
PAGES = ("prefix", "limit", "after", *READ)
"""And of a list by name."""

NO_URLS = AllowList(())

_T = TypeVar("_T")


@dataclass(frozen=True)
class AppContext:
    """The house behind the door.

    callbacks: the URLs that may be told of decisions.
    snapshot: gives a snapshot that holds a revision; None where nothing is on a disk.
    members: changes them; None where there is only this one.
    requests: counts them.
    auth: knows who asks.
    quotas: how often one caller may ask; None where that is not limited.
    audit: tells who changed what; None where nobody wants to know.
    slow: seconds from which on a request is worth a line in the log; 0: never.
    held_up: what took long at this node since a time of `requests.now`.
    traces: makes spans; None where none are wanted.
    worries: sentences for what is wrong at this node, besides what consensus knows.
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
        """The state; its tables are reached anew each time, a snapshot replaces them."""
        return self.gateway.machine


class Found(NamedTuple):
    """What a read gave. headers: for its answer."""

    value: Any
    revision: int
    headers: bytes


async def submit(front: AppContext, call: Request, command: AnyCommand) -> CommandResult:
    """Put a call's command into the log, under the key that the call has for it. All writes of
    the routes go this way; an acquire is answered after its wait.

    Raises:
        As `Gateway.submit`.
    """
    key = idempotency_key(call)
    await authorize(front, call, command)
    ended = await _send(front, call, command, key)
    if isinstance(ended.reply, Unauthenticated) and call.caller == NOBODY:
        # This node had not heard yet that callers are asked who they are. It has now.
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
    """An acquire that was refused hears of others, perhaps after a long wait, and without an entry:
    see that its caller still may.

    Raises:
        Unauthenticated, Forbidden: he is not to hear it.
    """
    if isinstance(ended.reply, RaftcoordError) and isinstance(command, Acquire):
        try:
            front.machine.access.check(command, *caller)
        except (Unauthenticated, Forbidden) as error:
            if front.audit is not None and ended.reply != error:
                front.audit.withheld(asked, command, caller, error)
            raise


async def authorize(front: AppContext, call: Request, command: AnyCommand) -> None:
    """Refuse a command that the machine would refuse for want of a right, without an entry.

    Raises:
        Unauthenticated, Forbidden; as `Gateway.read`.
    """

    def check() -> None:
        front.machine.access.check(command, *call.caller)

    if front.machine.access.begun:
        try:
            check()
        except (Unauthenticated, Forbidden):
            await front.gateway.read(check)


def still_may(front: AppContext, call: Request, command: AnyCommand) -> None:
    """See that the caller may hear what became of a command without an entry of its own, by the
    state here, which may have heard of more since `authorize`.

    Raises:
        Unauthenticated, Forbidden: he may not.
    """
    access = front.machine.access
    if access.begun:
        if call.caller == NOBODY:
            front.auth.identify(access, call)
        access.check(command, *call.caller)


def idempotency_key(call: Request) -> str | None:
    """The caller's own key for its request. Raises Malformed."""
    keys = call.request.headers.getall(KEY, None)
    if keys is None:
        return None
    if len(keys) > 1:
        raise Malformed(f"{KEY} is given twice", field=KEY, allowed="one value")
    return fields.name(KEY, keys[0])


def settled(ended: CommandResult, shape: Callable[[Any], Any], headers: bytes = b"") -> Response:
    """The answer for a reply of the machine; an error of it is a problem."""
    headers += replayed(ended)
    if isinstance(ended.reply, RaftcoordError):
        return problem(ended.reply, ended.revision, headers=headers)
    return Response(shape(ended.reply), ended.revision, headers=headers)


def replayed(ended: CommandResult) -> bytes:
    """The header that marks the answer to an earlier request under the same key."""
    return REPLAYED if ended.replayed else b""


async def read(front: AppContext, asked: dict[str, str], query: Callable[[], Any]) -> Found:
    """Read the machine as the query's fields say.

    Raises:
        Malformed: a field. What the gateway and the query raise.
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
    """How many entries of a list are wanted."""
    return whole_number(asked, "limit", DEFAULT_PAGE, 1, PAGE) or DEFAULT_PAGE


def page(rows: list[_T], size: int, key: Callable[[_T], Any]) -> tuple[list[_T], Any]:
    """A list that was asked for one row more than a page: the page, and where to go on."""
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
    """A list that is read by prefix and page by page, as `?prefix&limit&after` say.

    Args:
        what: the field it stands in. rows: of a prefix, behind a name, at most so many; by the
            machine's tables as they are when it is called.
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
    """A duration on the wire."""
    return milliseconds / 1000


def ago(front: AppContext, milliseconds: int) -> float:
    """Seconds since what the state shows to be so long ago."""
    return (milliseconds + front.gateway.behind()) / 1000


def left(front: AppContext, milliseconds: int) -> float:
    """Seconds left now of a duration that the state shows; never quite 0, it is not over."""
    return max(milliseconds - front.gateway.behind(), 1) / 1000
