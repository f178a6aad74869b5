"""/v1/budget: the memory budget, its use, and changes to its limits."""

from heapq import nlargest
from operator import itemgetter
from typing import TYPE_CHECKING, Annotated, Any, Final

from msgspec import defstruct

from raftcoord.commands import BudgetBounds, BudgetSet, Command, Need, SetBudget
from raftcoord.errors import Malformed
from raftcoord.machine.budget import HISTORY, MEMORY, NAMES
from raftcoord.machine.requests.lanes import lane_owner
from raftcoord.server.context import (
    AppContext,
    ReadQuery,
    read,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.operations.health.capacity import Outlook
from raftcoord.server.operations.health.checks import memory_problems, warnings_of
from raftcoord.server.operations.health.shares import may_name
from raftcoord.server.operations.health_problems import report
from raftcoord.server.routes import declare
from raftcoord.server.schemas import budget as schemas
from raftcoord.shared.inputs import parse_size
from raftcoord.shared.kinds import LIMITS
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.meanings import means

_DEFAULT: Final = "default"
_SIZES: Final = "1 MiB to 1 TiB, in bytes or with a unit such as 2GiB or 300MB; none; default"
_LISTED_IDENTITIES: Final = 10


def _size(field: str, value: int | str) -> int | str:
    """Return a limit in bytes, 0 for none, or `_DEFAULT`. Raises Malformed."""
    text = str(value).strip().lower()
    if text == _DEFAULT:
        return text
    size = 0 if text == "none" else parse_size(text)
    if size is None or size < 0:
        shown = repr(str(value)[: fields.MAX_QUOTED])
    elif not size or BudgetBounds.MEMORY_LIMIT_MIN <= size <= BudgetBounds.MEMORY_LIMIT_MAX:
        return size
    else:
        shown = f"{size:,} bytes"
    raise Malformed(f"{field} is {shown}; allowed: {_SIZES}", field=field, allowed=_SIZES)


_Limit = Annotated[int | str | None, fields.Allowed(_SIZES, _size)]


_Shrink = Annotated[
    bool | None,
    fields.Allowed("true lets the oldest finished transactions shrink"),
    means("whether the oldest finished transactions lose their details when space is short."),
]

if TYPE_CHECKING:
    _Settings = Any
else:
    _Settings = defstruct(
        "_Settings",
        [
            *((name, Annotated[_Limit, means(it.meaning)], None) for name, it in LIMITS.items()),
            ("shrink", _Shrink, None),
        ],
        bases=(Fields,),
        namespace={"__doc__": "The settings to change. An omitted one stays as it is."},
    )


async def get_budget(context: AppContext, request: Request, params: ReadQuery) -> Response:
    """Get the memory budget, and each feature's limit, use and estimated time left."""
    headers = (await read(context, params, lambda: None)).headers
    largest = await context.capacity.largest_owners(context.machine)
    caller = request.caller.identity

    def identity(name: str, used: int) -> schemas.LargestOwner:
        is_visible = may_name(context.machine.access, caller, name)
        return {"name": name if is_visible else None, "used": used}

    def feature(outlook: Outlook) -> schemas.FeatureUsage:
        usage, left = outlook.usage, outlook.seconds_left
        owner: schemas.LargestOwner | None = None
        if usage.name in largest:
            name, used = largest[usage.name]
            is_own = name == lane_owner(caller)
            is_visible = is_own or may_name(context.machine.access, caller, name)
            owner = {"name": name if is_visible else None, "used": used}
        return {
            "name": usage.name,
            "used": usage.used,
            "rows": usage.rows,
            "limit": usage.limit,
            "free": usage.free,
            "largest": owner,
            "seconds_left": None if left is None else round(left, 3),
            "low": outlook.is_low,
        }

    def view() -> schemas.Budget:
        machine = context.machine
        identities = nlargest(_LISTED_IDENTITIES, machine.budget.identities.items(), itemgetter(1))
        return {
            "enforced": True,
            "memory": machine.budget.limit(MEMORY),
            "used": machine.budget.used,
            "shrink": machine.budget.shrinks,
            "features": [feature(outlook) for outlook in context.capacity.outlooks(machine)],
            "identities": [identity(name, used) for name, used in identities],
            "history": {
                "used": machine.key_store.history.size,
                "limit": machine.budget.limit(HISTORY),
            },
            **report(list(memory_problems(context, caller)), warnings_of(machine)),
        }

    return Response(*context.gateway.reads.stale(view), headers=NO_STORE + headers)


def set_budget(context: AppContext, request: Request, body: _Settings) -> SetBudget:
    """Change the memory budget or the limits of features. Omitted settings stay as they are."""
    given = {name: limit for name in NAMES if (limit := getattr(body, name)) is not None}
    limits = {name: None if limit == _DEFAULT else limit for name, limit in given.items()}
    return SetBudget(limits, body.shrink)


def _changed(
    context: AppContext, request: Request, command: Command, result: CommandResult
) -> Response:
    budget = context.machine.budget
    used = {MEMORY: budget.used, **{usage.name: usage.used for usage in budget.usage()}}

    def render(reply: BudgetSet) -> schemas.BudgetChanged:
        return {
            "limits": {name: reply.limits.get(name) for name in NAMES},
            "shrink": reply.shrink,
            "exceeded": [
                {"name": name, "limit": limit, "used": used[name]}
                for name, limit in reply.limits.items()
                if name != HISTORY and used[name] > limit
            ],
        }

    return to_response(result, render)


ROUTES = declare.group(
    declare.route(
        "GET",
        "/v1/budget",
        get_budget,
        schemas.Budget,
        needs=Need("read", "cluster"),
    ),
    declare.write(
        "POST",
        "/v1/budget",
        set_budget,
        schemas.BudgetChanged,
        respond=_changed,
        needs=Need("admin", "cluster"),
    ),
    tag="budget",
)
