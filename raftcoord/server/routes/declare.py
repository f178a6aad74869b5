"""Declaration of the routes that submit one command or run one query.

A route is declared with two functions: one from the request to a command or query, and one from the
result to the response. The first names the operation in /openapi.json, and its docstring describes
it. Before it is called, the query string and the path's `{name}` and `{slot}` have been validated.
"""

from collections.abc import Awaitable, Callable
from functools import update_wrapper
from inspect import iscoroutinefunction
from typing import Any, get_type_hints

from msgspec import structs

from raftcoord.commands import Need
from raftcoord.commands.base import Kind
from raftcoord.errors import Malformed
from raftcoord.machine import COLLECTIONS
from raftcoord.server.context import READ_PARAMS, AppContext, read, submit, to_response
from raftcoord.server.gateway.outcomes import CommandResult, too_many
from raftcoord.server.handling import fields
from raftcoord.server.handling.bodies import Body, body_of
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Handler, Route

Execute = Callable[[AppContext, Request, Any], Awaitable[CommandResult]]
Respond = Callable[[AppContext, Request, Any, CommandResult], Response]
_NAMES = ("name", "slot")

LISTS: dict[str, tuple[Handler, bool]] = {}
"""The arguments of `lists`: collection → its handler, and whether that takes a prefix."""


def write(
    method: str,
    path: str,
    to_command: Callable[..., Any],
    schema: Any,
    render: Callable[[Any], Any] = lambda reply: reply,
    *,
    respond: Respond | None = None,
    execute: Execute = submit,
    **options: Any,
) -> Route:
    """Declare a route that submits a command.

    Args:
        to_command: takes the context, the request and, if it has a parameter `body`, the body as
            the struct that this parameter is annotated with. It is annotated with its command,
            and is a coroutine function if its work needs several turns.
        schema: type of the response body.
        render: converts a successful reply to the response body.
        respond: builds the response to a command, if `render` is not enough.
        execute: replaces `submit`, which it must call for any change of the state.
        options: further fields of `Route`. By default, the route has the command's priority, and
            needs only the command's permissions.
    """
    body, names, query = _body(to_command), _names(path), options.get("query", ())
    is_priority = get_type_hints(to_command)["return"].priority
    is_paced = iscoroutinefunction(to_command)

    async def handler(context: AppContext, request: Request) -> Response:
        gateway = context.gateway
        if not is_priority and gateway.is_open and gateway.submissions.is_overloaded():
            return problem(too_many())  # before parsing, which would add to the overload
        _validate(request, names, query)
        if body is None:
            command = to_command(context, request)
        else:
            command = to_command(context, request, await request.body(body))
        if is_paced:
            command = await command
        result = await execute(context, request, command)
        if respond is None:
            return to_response(result, render)
        return respond(context, request, command, result)

    options = {"priority": is_priority, "needs": None, **options}
    return Route(method, path, update_wrapper(handler, to_command), schema, body, **options)


def query(method: str, path: str, to_query: Callable[..., Callable[[], Any]], schema: Any) -> Route:
    """Declare a route that runs a short query with the consistency that the client requests.

    Args:
        to_query: takes the same arguments as `to_command` in `write`. Its result is called after
            the read barrier, and returns the response body.
        schema: type of the response body.
    """
    body, names = _body(to_query), _names(path)

    async def handler(context: AppContext, request: Request) -> Response:
        params = _validate(request, names, READ_PARAMS)
        if body is None:
            evaluate = to_query(context, request)
        else:
            evaluate = to_query(context, request, await request.body(body))
        result = await read(context, params, evaluate)
        return Response(result.value, result.revision, 200, result.headers)

    update_wrapper(handler, to_query)
    return Route(method, path, handler, schema, body, READ_PARAMS, is_query=True)


def group(*routes: Route, **options: Any) -> tuple[Route, ...]:
    """Give all of these routes the same further fields of `Route`."""
    return tuple(structs.replace(route, **options) for route in routes)


def collection(kind: Kind, **parameters: str) -> Callable[..., tuple[Route, ...]]:
    """Return a function that declares its arguments as the routes of an `events.Collection`.

    A read needs the permission for the name in its path, or else for the `prefix` in its query. A
    write needs the permissions of its command.

    Args:
        parameters: path parameter → its meaning.
    """
    has_names = COLLECTIONS[kind].has_names

    def to_read(request: Request) -> Need:
        return Need("read", kind, request.names[0] if request.names else _prefix(request))

    reads = to_read if has_names else Need("read", kind)

    def declare(route: Route) -> Route:
        return structs.replace(
            route,
            needs=reads if route.is_read else None,
            audit_name=f"{kind}/{{}}".format,
            tag=kind,
            parameters=parameters,
            numbered=not has_names,
        )

    return lambda *routes: tuple(map(declare, routes))


def _prefix(request: Request) -> str:
    """Return the name prefix that a list request is limited to; empty if there is none."""
    try:
        return request.query(*request.route.query).get("prefix", "")
    except Malformed:
        return ""  # the handler rejects the request


def lists(collection: str, *, by_prefix: bool) -> Callable[[Handler], Handler]:
    """Declare the handler that lists a collection for a watcher that has missed events.

    Args:
        by_prefix: its query parameter `prefix` selects entries by name.
    """

    def declare(handler: Handler) -> Handler:
        LISTS[collection] = handler, by_prefix
        return handler

    return declare


def _body(function: Callable[..., Any]) -> Body[Any] | None:
    schema = get_type_hints(function).get("body")
    return None if schema is None else body_of(schema)


def _names(path: str) -> list[tuple[int, str]]:
    """Return the position and the word of each path parameter that is a name."""
    parameters = [part[1:-1] for part in path.split("/") if part.startswith("{")]
    return [(at, word) for at, word in enumerate(parameters) if word in _NAMES]


def _validate(
    request: Request, names: list[tuple[int, str]], allowed: tuple[str, ...]
) -> dict[str, str]:
    """Check the query string and the names in the path. Return the query's parameters."""
    params = request.query(*allowed) if request.query_string else {}
    for at, word in names:
        fields.name(word, request.names[at])
    return params
