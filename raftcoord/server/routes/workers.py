"""/v1/workers: the processes that execute sagas and pollers."""

from typing import Annotated

from raftcoord.commands import Need
from raftcoord.server.context import AppContext, PageQuery, page, read
from raftcoord.server.handling import queries
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.operations.workers import Process, WorkerScan
from raftcoord.server.routes import declare
from raftcoord.server.routes.sessions import need_to_list
from raftcoord.server.schemas import workers as schemas


class _List(PageQuery):
    """The parameters of a list of workers.

    Attributes:
        own: `true` lists only the workers of the caller's identity, and needs no permission.
            Default: false, which needs the permission to read sessions.
    """

    after: Annotated[int | None, queries.ID_CURSOR] = None
    own: Annotated[bool, queries.SWITCH] = False


async def list_workers(context: AppContext, request: Request, params: _List) -> Response:
    """List the processes that execute sagas or pollers.

    Each process of `raftcoord worker` is listed. Any other process is listed while it executes a
    run or is a member of a poller's ring. Runs, and the status of pollers, appear only if the
    caller may read their transactions and locks, or their rings.
    """

    def allows(need: Need) -> bool:
        access = context.machine.access
        return not access.begun or access.allows(request.caller.identity, need)

    result = await read(context, params, lambda: None)
    backlog = await context.surveyor.survey(context.gateway, context.health, must_be_complete=True)
    scan = WorkerScan(
        context.gateway,
        identity=request.caller.identity if params.own else None,
        allows=allows,
        overdue=set(backlog.runs.overdue.ids),
    )
    processes = await context.pacer.run(scan.processes())
    await request.next_turn()
    rows = (process for process in processes if process.first.id > (params.after or 0))
    entries, cursor = page(rows, params.limit, lambda process: process.first.id, Process.view)
    view: schemas.Workers = {"workers": entries, "next": cursor}
    if backlog.runs.uncertain and any(worker["runs"] for worker in entries):
        view["incomplete"] = True
    return Response(view, result.revision, headers=result.headers)


ROUTES = (
    declare.route(
        "GET", "/v1/workers", list_workers, schemas.Workers, needs=need_to_list, tag="sessions"
    ),
)
