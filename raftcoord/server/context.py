"""The context that every handler receives, and the helpers for its reads and responses."""

import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Annotated, Any, TypeVar

from raftcoord.consensus.bootstrap.backups import Download
from raftcoord.consensus.status import NodeStatus
from raftcoord.errors import (
    RaftcoordError,
)
from raftcoord.machine.machine import Machine
from raftcoord.server.collector import paused
from raftcoord.server.config.sections import DtmConfig, HealthConfig
from raftcoord.server.flow.departure import Departure
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.flow.quotas import Quotas
from raftcoord.server.flow.standbys import Standbys
from raftcoord.server.flow.start_queue import StartQueue
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling import queries
from raftcoord.server.handling.auth import Auth
from raftcoord.server.handling.encoded import to_json
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.operations.audit.log import Audit
from raftcoord.server.operations.certificates.expiry import Expiry
from raftcoord.server.operations.health.backlog import Surveyor
from raftcoord.server.operations.health.capacity import Capacity
from raftcoord.server.operations.health_problems import HealthProblem
from raftcoord.server.operations.leader.members import Members
from raftcoord.server.operations.telemetry.request_metrics import RequestMetrics
from raftcoord.server.operations.telemetry.traces import Traces
from raftcoord.server.saga_callbacks.urls import AllowList
from raftcoord.server.schemas.cluster import StandIn

MAX_PAGE_SIZE = 1_000
PAGE_BYTES = 1 << 20
"""Bytes of JSON at which a page ends early. A thousand locks can have 400 MB."""
CONTAINER_BYTES = 16
"""Bytes of a page that a list or object counts for besides its own, since it is slow to build."""
REPLAYED = b"Idempotency-Replayed: true\r\n"

NO_URLS = AllowList(())

_T = TypeVar("_T")


@dataclass(frozen=True)
class AppContext:
    """The components of a node that handlers use.

    Attributes:
        callbacks: URLs that may be notified of transaction decisions.
        callback_attempts: requests sent to participants, by phase and outcome.
        snapshot: opens a snapshot that includes a given revision; None for an in-memory node.
        members: changes the cluster membership; None for an in-memory node.
        requests: request counts and latencies.
        auth: access control.
        quotas: per-caller rate limits; None if disabled.
        audit: the audit log; None if disabled.
        slow: requests that take longer than this many seconds are logged; 0 disables it.
        stalls_since: returns the causes of delays at this node since a time of `requests.now`.
        traces: creates tracing spans; None if disabled.
        extra_problems: returns this node's problems outside consensus.
        extra_warnings: returns this node's advice that is no problem yet.
        expiries: returns the expiries of the certificates that this node depends on.
        health: ages at which problems are reported.
        dtm: defaults for dtm transactions.
        surveyor: finds the owed handoffs, the failing callbacks and the stalled runs of sagas.
        capacity: estimates how long the memory budget lasts.
        require_reached: `Restarts.require_reached`; None for an in-memory node.
        starts: decides which requests start.
        standbys: the idle connections that clients keep for a failover.
        stand_in: further fields of the status; see `raftcoord.shared.cluster_name`.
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
    stalls_since: Callable[[float], dict[str, float]] = lambda began: {}
    traces: Traces | None = None
    extra_problems: Callable[[], list[HealthProblem]] = list
    extra_warnings: Callable[[], list[HealthProblem]] = list
    require_reached: Callable[[], Awaitable[None]] | None = None
    random_bytes: Callable[[int], bytes] = os.urandom
    callback_attempts: Mapping[tuple[str, str], int] = field(default_factory=dict)
    expiries: Callable[[], list[Expiry]] = list
    health: HealthConfig = field(default_factory=HealthConfig)
    dtm: DtmConfig = field(default_factory=DtmConfig)
    surveyor: Surveyor = field(default_factory=Surveyor)
    capacity: Capacity = field(default_factory=Capacity)
    starts: StartQueue = field(default_factory=StartQueue)
    standbys: Standbys = field(default_factory=Standbys)
    departure: Departure = field(default_factory=Departure)
    stand_in: StandIn = field(default_factory=StandIn)

    @property
    def machine(self) -> Machine:
        """The state machine. Do not keep references to its tables: a snapshot replaces them."""
        return self.gateway.machine

    @cached_property
    def names(self) -> tuple[str, str]:
        """The cluster's name and this node's id, without the cost of `status`."""
        status = self.status()
        return status.cluster, status.id

    @cached_property
    def pacer(self) -> Pacer:
        """The scheduler of all requests' long work."""
        return Pacer(self.requests.now)


class ReadQuery(queries.Query):
    """The query parameters of every read.

    Attributes:
        consistency: `stale` reads this node's state, however old, even without a leader. Default:
            `linearizable`, which reflects all acknowledged writes.
        min_revision: wait up to 5 seconds until this node has reached this revision.
    """

    consistency: Annotated[str, queries.choice("linearizable", "stale")] = "linearizable"
    min_revision: Annotated[int, queries.integer()] = 0


class PageQuery(ReadQuery):
    """The query parameters of a list by name. Other lists declare their own `after`.

    Attributes:
        limit: the most entries in one page. Default: 100.
        after: the `next` of the previous page. Default: the first page.
    """

    limit: Annotated[int, queries.integer(1, MAX_PAGE_SIZE)] = 100
    after: Annotated[Any, queries.NAME] = None


class ListQuery(PageQuery):
    """The query parameters of a list that a prefix of the names can narrow.

    Attributes:
        prefix: only names that start with this text. Default: all.
    """

    prefix: Annotated[str, queries.PREFIX] = ""


def to_response(
    result: CommandResult, render: Callable[[Any], Any], headers: bytes = b""
) -> Response:
    """Build the response to a command: `render` applied to its reply, or a problem."""
    reply, revision = result.reply, result.revision
    if result.replayed:
        headers += REPLAYED
    if isinstance(reply, RaftcoordError):
        return problem(reply, revision, headers=headers)
    return Response(render(reply), revision, 200, headers)


def replay_header(result: CommandResult) -> bytes:
    """Return the header that marks a replayed response; empty if it is not replayed."""
    return REPLAYED if result.replayed else b""


async def read(
    context: AppContext, params: ReadQuery, query: Callable[[], Any], *, priority: bool = False
) -> Response:
    """Run a query on the state machine with the consistency that the parameters request.

    The response has the query's value, its revision, and the age of a stale read as a header.

    Args:
        priority: see `Gateway.read`.

    Raises:
        The errors of the gateway and of the query.
    """
    stale, min_revision = params.consistency == "stale", params.min_revision
    value, revision = await context.gateway.read(
        query, stale=stale, min_revision=min_revision, priority=priority
    )
    return Response(value, revision, 200, _age(context) if stale else b"")


def _age(context: AppContext) -> bytes:
    age = context.gateway.reads.age()
    return b"Raftcoord-Age: unknown\r\n" if age is None else b"Raftcoord-Age: %.3f\r\n" % age


async def read_paced(
    context: AppContext, request: Request, params: ReadQuery, query: Callable[[], Any]
) -> Response:
    """Do the same as `read` for a query that can take milliseconds.

    All reads that share a barrier are evaluated in one turn, so this query runs afterwards. A later
    state is as linearizable as that at the barrier.
    """
    headers = (await read(context, params, lambda: None)).headers
    await request.next_turn()
    with paused():
        return Response(*context.gateway.reads.stale(query), headers=headers)


def page(
    rows: Iterable[_T],
    size: int,
    key: Callable[[_T], Any],
    view: Callable[[_T], Any] = lambda row: row,
    surcharge: Callable[[_T], int] = lambda row: 0,
) -> tuple[list[Any], Any]:
    """Return the entries of a page, and the cursor of the next page or None.

    Args:
        rows: the rows from the cursor on; at most `size` + 1 are consumed.
        size: maximum number of entries. The first entry is included whatever its bytes.
        key: returns the cursor that follows a row.
        view: converts a row into an entry.
        surcharge: returns the bytes to add for a row that is slow to read for its size.
    """
    entries: list[Any] = []
    cursor, spent = None, 0
    for row in rows:
        if len(entries) == size:
            return entries, cursor
        entry = view(row)
        spent += _page_bytes(entry) + surcharge(row)
        if entries and spent > PAGE_BYTES:
            return entries, cursor
        entries.append(entry)
        cursor = key(row)
    return entries, None


def _page_bytes(value: Any) -> int:
    """Return the bytes that a value and its comma count for in a page."""
    data = to_json(value)
    return len(data) + 1 + CONTAINER_BYTES * (data.count(b"[") + data.count(b"{"))


async def list_by_name(
    context: AppContext,
    request: Request,
    params: ListQuery,
    collection: str,
    rows: Callable[[str, str | None, int], Iterable[Any]],
    view: Callable[[AppContext, Any], Any],
    surcharge: Callable[[Any], int] = lambda row: 0,
) -> Response:
    """Respond with one page of a collection, selected by `prefix`, `limit` and `after`.

    Args:
        collection: name of the response field that holds the entries.
        rows: takes prefix, after and limit. It must look up the machine's tables on each call.
        view: converts a row into an entry.
        surcharge: see `page`.
    """

    def query() -> dict[str, Any]:
        found = rows(params.prefix, params.after, params.limit + 1)
        show = partial(view, context)
        entries, cursor = page(found, params.limit, lambda row: row.name, show, surcharge)
        return {collection: entries, "next": cursor}

    return await read_paced(context, request, params, query)


def seconds(milliseconds: int) -> float:
    """Convert milliseconds to seconds, the unit of the API."""
    return milliseconds / 1000


def seconds_ago(context: AppContext, milliseconds: int) -> float:
    """Convert an age at the state's cluster time into seconds as of now."""
    return (milliseconds + context.gateway.clock_lag()) / 1000


def seconds_left(context: AppContext, milliseconds: int) -> float:
    """Convert a remaining time at the state's cluster time into seconds as of now.

    The result is at least 1 ms, because the expiry has not been applied yet.
    """
    return max(milliseconds - context.gateway.clock_lag(), 1) / 1000
