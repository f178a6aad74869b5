"""Requests that read transactions."""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Annotated, get_args

from raftcoord.commands import (
    LockBounds,
    Need,
    Vote,
    name_of_key,
    transaction_need,
)
from raftcoord.errors import (
    Forgotten,
    Malformed,
    UnknownTransaction,
)
from raftcoord.machine.transactions import errors, listing
from raftcoord.machine.transactions.table import LISTED, Selection, selection_of
from raftcoord.machine.transactions.views import TransactionView
from raftcoord.server.context import (
    AppContext,
    PageQuery,
    ReadQuery,
    page,
    read,
    read_paced,
)
from raftcoord.server.handling import queries
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes import declare
from raftcoord.server.routes.transactions.problems import Problems, Wanted
from raftcoord.server.routes.transactions.views import (
    add_saga,
    add_schedule,
    may_read_transaction,
    view_of,
)
from raftcoord.server.runs.names import saga_infix, saga_of
from raftcoord.server.schemas import transactions as schemas

GUARD_BYTES = 2_048
"""Bytes of a page that a guard counts for if it must be checked against up to 64 roles."""


class _Get(ReadQuery):
    """The wait for a transaction.

    Attributes:
        wait: seconds to wait, at most 3,600. After that, the response has the present state.
            Default: 0.
        until: the state to wait for. Default: decided.
    """

    wait: Annotated[int, queries.seconds(LockBounds.WAIT)] = 0
    until: Annotated[str, queries.choice("decided", "finished")] = "decided"


async def get_transaction(context: AppContext, request: Request, params: _Get) -> Response:
    """Get a transaction, optionally waiting until it is decided or finished."""
    number = transaction_id(request)
    pending = LISTED if params.until == "finished" else ("open",)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + params.wait / 1000
    is_admitted = False
    while True:
        # A decision wakes all its waiters at once; the limit on reads would reject most of them.
        result = await _read(context, request, params, number, priority=is_admitted)
        is_admitted = True
        state = "undoing" if "undoing" in result.value else result.value["state"]
        if state not in pending or (remaining := deadline - loop.time()) <= 0:
            return Response(result.value, result.revision, headers=result.headers)
        record = context.machine.transactions.find(number)
        if record is None or selection_of(record) not in pending:
            continue  # it changed before this task resumed, so its event has already passed
        request.end_with_input()
        await context.gateway.decisions.wait(number, remaining, request.caller.identity)
        request.waited += remaining - (deadline - loop.time())


async def _read(
    context: AppContext, request: Request, params: ReadQuery, number: int, *, priority: bool
) -> Response:
    def query() -> schemas.Transaction:
        # The checks before and after the handler may find no record, and then accept any prefix.
        context.auth.check(context.gateway, request, request.route)
        if context.machine.founding.skipped_transaction(number):
            raise errors.unknown(number)
        view = view_of(context, request.caller, context.machine.transactions.get(number))
        add_saga(view)
        if "saga" in view:
            add_schedule(context, view)
        return view

    try:
        return await read(context, params, query, priority=priority)
    except (UnknownTransaction, Forgotten):
        # Participants act on "unknown" and "forgotten", so these must never come from stale state.
        if params.consistency != "stale":
            raise
        linearizable = ReadQuery(min_revision=params.min_revision)
        return await read(context, linearizable, query, priority=priority)


class _Filters(PageQuery):
    """The filters of a list of transactions.

    Attributes:
        state: only transactions in this state. `undoing` ones are aborted, with work left to undo;
            `lost` ones were open in the backup that the cluster was restored from. Default: all but
            the lost ones.
        key: only the transaction with this key, whatever the other parameters say.
        prefix: only transactions whose key starts with this text.
    """

    state: Annotated[Selection | None, queries.choice(*get_args(Selection))] = None
    key: Annotated[str | None, queries.TEXT] = None
    prefix: Annotated[str, queries.TEXT] = ""
    after: Annotated[int | None, queries.ID_CURSOR] = None


class _Outcome(queries.Query):
    """The filter by decision.

    Attributes:
        outcome: only transactions with this `decision`, finished or not. A saga that was refused
            and undone has the state `finished` and the outcome `abort`. Default: all.
    """

    outcome: Annotated[Vote | None, queries.choice(*get_args(Vote))] = None


class _Runs(queries.Query):
    """The parameters that find the runs which need an operator.

    Attributes:
        saga: only the runs of the `Saga` with this name, whatever its prefix: the transactions
            in whose key NAME follows the first `steps/`.
        problem: only transactions with this problem, or with `any`. It implies `problems`.
        problems: `true` adds the field `problems`. It can lag by a second for every 5,000
            unfinished transactions. Default: false.
    """

    saga: Annotated[str | None, queries.NAME] = None
    problem: Annotated[Wanted | None, queries.choice(*get_args(Wanted))] = None
    problems: Annotated[bool, queries.SWITCH] = False


class _Parts(queries.Query):
    """The filter for a relay.

    Attributes:
        parts: `true` lists only the committed transactions that may have prepared parts in a
            database: no run with hooks, and no message of an outbox. Default: false.
    """

    parts: Annotated[bool, queries.SWITCH] = False


class _List(_Filters, _Outcome, _Runs, _Parts):
    """The parameters of a list of transactions, in the order that generated clients know."""


@declare.lists("transactions")
async def list_transactions(context: AppContext, request: Request, params: _List) -> Response:
    """List transactions."""
    problems = None
    if params.problems or params.problem:
        await read(context, params, lambda: None)  # a follower must catch up before it surveys
        survey = context.surveyor.survey(context.gateway, context.health, must_be_complete=True)
        problems = Problems(await survey)

    def view(row: TransactionView) -> schemas.Transaction:
        entry = view_of(context, request.caller, row)
        add_saga(entry)
        if problems and (found := problems.of(row)):
            entry["problems"] = found
        return entry

    def query() -> schemas.Transactions:
        if params.key is not None:
            return {"transactions": [*map(view, _of_key(context, params.key))], "next": None}
        # The permission for `prefix` is not enough: "d" also selects all of dtm's transactions.
        is_visible = partial(may_read_transaction, context, request)
        among: Iterable[int] | None = None
        if params.parts:
            among = context.machine.transactions.stored.with_parts_after(params.after)
        elif problems and params.problem:
            among = problems.candidates(params.problem, params.after)
        rows, cursor = listing.page(
            transactions=context.machine.transactions,
            state=params.state,
            after=params.after,
            limit=params.limit,
            prefix=params.prefix,
            is_visible=is_visible,
            outcome=params.outcome,
            infix="" if params.saga is None else saga_infix(params.saga),
            among=among,
        )
        if params.saga is not None:
            rows = [row for row in rows if saga_of(row.key or "") == params.saga]
        if problems and params.problem:
            rows = [row for row in rows if problems.matches(params.problem, row)]
        per_guard = GUARD_BYTES if context.machine.access.begun else 0
        entries, last = page(
            rows, params.limit, lambda row: row.id, view, lambda row: per_guard * len(row.guards)
        )
        return {"transactions": entries, "next": cursor if last is None else last}

    result = await read_paced(context, request, params, query)
    if problems and problems.is_incomplete(params.problem):
        result.value["incomplete"] = True
    return Response(result.value, result.revision, headers=result.headers)


def _of_key(context: AppContext, key: str) -> list[TransactionView]:
    number = context.machine.transactions.named(key)
    return [] if number is None else [context.machine.transactions.get(number)]


def need(request: Request) -> Need:
    """Return the permission for the transaction in the path, or for those that a list selects."""
    try:
        if request.names:
            return transaction_need("read", transaction_id(request))
        given = request.query(*request.route.query.parameters)
    except Malformed:
        return transaction_need("read", None)  # the handler rejects the request
    return transaction_need("read", name_of_key(given.get("key", given.get("prefix"))))


def transaction_id(request: Request) -> int:
    """Return the id in the path. Raises Malformed."""
    text = request.names[0]
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise Malformed(
            f"{text[:40]!r} is not a transaction id", field="id", allowed="a whole number"
        )
    return int(text)
