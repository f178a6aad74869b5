"""Handlers of dtm's routes.

dtm's clients read status 200 as success, and 409 or the word FAILURE as a definite rejection. Only
the state of a transaction produces those. All other errors keep their usual status and body.
"""

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from msgspec import Raw

from raftcoord.commands import (
    AnyCommand,
    Need,
    RegisterDtmBranch,
    TransactionAnswer,
    transaction_need,
)
from raftcoord.errors import (
    Malformed,
    NoLeader,
    OutcomeUnknown,
    RaftcoordError,
    TransactionDecided,
    UnknownTransaction,
)
from raftcoord.machine.transactions.dtm import DtmTransaction
from raftcoord.machine.transactions.dtm_plan import OPS
from raftcoord.server.context import AppContext
from raftcoord.server.handling.encoded import to_json
from raftcoord.server.handling.media import wants_msgpack
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import Protocol, Route
from raftcoord.server.handling.router import DTM_PREFIX
from raftcoord.server.handling.submit import submit
from raftcoord.server.routes import declare
from raftcoord.server.routes.dtm import bodies

LEADER_TIMEOUT = 30.0
"""Seconds for which a request waits for a leader. dtm's clients do not retry."""
RESULT_TIMEOUT = 10.0
"""Seconds for which `wait_result` waits if the client sets no `request_timeout`."""
RESULT_MARGIN = 2.0
"""Seconds by which that wait outlasts a longer `dtm.branch_timeout`, as in dtm."""
MAX_ID = (1 << 31) - 1
"""Largest `id` that the C# client can read. A restore continues above it."""
_GID_PARAMETER = re.compile("(?:^|&)(gid=[^&]*)")
_STATUS = {"SUCCESS": 200, "FAILURE": 409, "ONGOING": 425}
_VOTED = {None: "prepared", "commit": "succeed", "abort": "failed"}
_REASONS = {"vote": "a branch failed", "attempts": "a branch exceeded retry_limit"}


async def new_gid(context: AppContext, request: Request) -> Response:
    """Generate a gid."""
    return _result("SUCCESS", gid=context.random_bytes(16).hex())


async def prepare(context: AppContext, request: Request) -> Response:
    """Begin a TCC, or store a message without delivering it."""
    body = await request.body(bodies.GLOBAL)
    command = bodies.begin_command(body, context, submit=False)
    return await _execute(context, request, command)


async def register_branch(context: AppContext, request: Request) -> Response:
    """Add a branch to a TCC."""
    command = bodies.register_command(await request.body(bodies.BRANCH), context.callbacks)
    return await _execute(context, request, command)


async def submit_transaction(context: AppContext, request: Request) -> Response:
    """Start a saga, confirm a TCC or deliver a message."""
    body = await request.body(bodies.GLOBAL)
    command = bodies.begin_command(body, context, submit=True)
    return await _execute_and_wait(context, request, command, body, "succeed")


async def abort(context: AppContext, request: Request) -> Response:
    """Cancel a TCC or discard a prepared message."""
    body = await request.body(bodies.GLOBAL)
    return await _execute_and_wait(context, request, bodies.abort_command(body), body, "failed")


async def _execute(context: AppContext, request: Request, command: AnyCommand) -> Response:
    result = await submit(context, request, command, LEADER_TIMEOUT)
    reply, revision = result.reply, result.revision
    if isinstance(reply, TransactionAnswer):
        return _result("SUCCESS", revision)
    assert isinstance(reply, RaftcoordError)
    unprepared = isinstance(reply, UnknownTransaction) and isinstance(command, RegisterDtmBranch)
    if isinstance(reply, TransactionDecided) or unprepared:
        return _result("FAILURE", revision, message=reply.detail)
    if reply.status == _STATUS["FAILURE"]:  # a conflict that says nothing about the transaction
        reply = OutcomeUnknown(reply.detail, reason=reply.slug)
    return problem(reply, revision)


async def _execute_and_wait(
    context: AppContext, request: Request, command: AnyCommand, body: bodies.GlobalBody, goal: str
) -> Response:
    """Execute a command and, with `wait_result`, wait for the status `goal`."""
    now = asyncio.get_running_loop().time
    default = max(RESULT_TIMEOUT, context.dtm.branch_timeout + RESULT_MARGIN)
    # The client applies `request_timeout` to this request too, so respond before it gives up.
    deadline = now() + (0.9 * bodies.request_timeout(body) / 1000 or default)
    response = await _execute(context, request, command)
    accepted = response.status == _STATUS["SUCCESS"]
    # A repeated submit of an aborted transaction gets the same reason as the first.
    if not body.wait_result or not (accepted or response.status == _STATUS["FAILURE"]):
        return response
    found, began = None, now()
    # The command was executed, so an error must not report otherwise. A decision is final, so the
    # local state suffices, even during an election.
    with suppress(RaftcoordError):
        await context.gateway.reads.wait_for_revision(response.revision, deadline - now())
        while (found := context.machine.dtm.find(body.gid)) and not _has_ended(found):
            if not accepted or now() >= deadline or not context.gateway.is_open:
                break
            request.end_with_input()
            await context.gateway.decisions.wait(
                found.number, deadline - now(), request.caller.identity
            )
    request.waited += now() - began
    if found is not None and found.record.decision == "abort" and goal == "succeed":
        return _result("FAILURE", message=_rollback_reason(found))
    if not accepted:
        return response
    if found is not None and found.plan.status(found.record) == goal:
        return _result("SUCCESS")
    return _result("ONGOING", message="the transaction has not ended yet; query its status")


def _has_ended(found: DtmTransaction) -> bool:
    # The permanent marker of a forgotten commit has no `forget_at`.
    return found.record.is_bare or found.record.forget_at is not None


def _result(result: str, revision: int = 0, **fields: str) -> Response:
    body = {"dtm_result": result, **fields}
    return Response(body, revision, status=_STATUS[result], headers=NO_STORE)


async def query(context: AppContext, request: Request) -> Response:
    """Get a transaction and its branches."""
    gid = _queried_gid(request)
    now = asyncio.get_running_loop().time
    deadline = now() + LEADER_TIMEOUT
    while True:
        try:
            found, revision = await context.gateway.read(lambda: context.machine.dtm.find(gid))
            break
        except NoLeader:
            if now() >= deadline:
                raise
    view: object = _view(found)
    if not wants_msgpack(request.headers):
        # The C# client takes this word for an error anywhere, even in a `rollback_reason`.
        view = Raw(to_json(view).replace(b"FAILURE", rb"\u0046AILURE"))
    return Response(view, revision, headers=NO_STORE)


def _queried_gid(request: Request) -> str:
    """Return the gid in the query string. Raises Malformed."""
    # dtm skips other parameters, and the PHP client sends any that its caller passes.
    given = _GID_PARAMETER.search(request.query_string)
    request.query_string = "" if given is None else given[1]
    return bodies.check_gid(request.query("gid").get("gid", ""))


def _need_to_query(request: Request) -> Need:
    try:
        return transaction_need("read", _queried_gid(request))
    except Malformed:
        return transaction_need("read", None)  # the handler rejects the request


def _view(found: DtmTransaction | None) -> dict[str, Any]:
    if found is None:
        return {"transaction": None, "branches": []}
    record, plan = found.record, found.plan
    transaction = {
        "id": found.number if found.number <= MAX_ID else 0,
        "gid": plan.gid,
        "trans_type": plan.kind,
        "status": plan.status(record),
        "protocol": "http",
        "concurrent": plan.options.concurrent,
    }
    if found.record.is_bare:
        transaction["shrunk"] = True
    if plan.query_prepared:
        transaction["query_prepared"] = plan.query_prepared
    if record.decision == "abort":
        transaction["rollback_reason"] = _rollback_reason(found)
    return {"transaction": transaction, "branches": list(_operations(found))}


def _operations(found: DtmTransaction) -> Iterator[dict[str, Any]]:
    """Yield a row for each operation of each branch."""
    record, plan = found.record, found.plan
    participants, reached = {one.name: one for one in record.participants}, plan.reached(record)
    for branch in plan.branches:
        participant = participants[branch.id]
        for decision, op in OPS[plan.kind].items():
            status = _VOTED[participant.vote if decision is None else None]
            if decision == record.decision and participant.acked:
                status = "succeed"
            yield {
                "gid": plan.gid,
                "branch_id": branch.id,
                "op": op,
                "url": branch.undo if decision == "abort" else branch.do,
                "bin_data": branch.payload,
                "status": status if branch.id in reached else "prepared",
            }


def _rollback_reason(found: DtmTransaction) -> str:
    for participant in found.record.participants:
        if participant.vote == "abort":
            text = found.refusal and found.refusal[1]
            return f"branch {participant.name} failed" + (f": {text}" if text else "")
    reason = str(found.record.reason)
    return found.plan.reason or _REASONS.get(reason, reason)


_of_transactions = declare.collection("transactions")

ROUTES = declare.group(
    *declare.group(
        *_of_transactions(Route("GET", f"{DTM_PREFIX}newGid", new_gid)),
        needs=transaction_need("read", None),
    ),
    *_of_transactions(
        Route("POST", f"{DTM_PREFIX}prepare", prepare),
        Route("POST", f"{DTM_PREFIX}submit", submit_transaction),
        Route("POST", f"{DTM_PREFIX}abort", abort, priority=True),
        # Metrics and logs name a handler's last route.
        Route("POST", f"{DTM_PREFIX}registerTccBranch", register_branch),
        Route("POST", f"{DTM_PREFIX}registerXaBranch", register_branch),
        Route("POST", f"{DTM_PREFIX}registerBranch", register_branch),
    ),
    *declare.group(
        *_of_transactions(Route("GET", f"{DTM_PREFIX}query", query)), needs=_need_to_query
    ),
    protocol=Protocol(default_identity="always"),
)
