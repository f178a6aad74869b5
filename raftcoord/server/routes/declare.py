"""Declaration of routes, from annotated functions.

- `write`: submits one command.
- `query`: runs one short query.
- `route`: does anything else, such as a list or a watch.

Each takes a function of the context and the request. That function names the operation in
/openapi.json, and its docstring describes it. It may have two more parameters, in this order:
`params`, annotated with a subclass of `queries.Query`, and `body`, annotated with a subclass of
`bodies.Fields`. Before it is called, both and the path's `{name}` and `{slot}` have been validated.
"""

from collections.abc import Awaitable, Callable
from functools import update_wrapper
from inspect import iscoroutinefunction
from typing import Any, TypeVar, get_type_hints

from msgspec import structs

from raftcoord.commands import Need
from raftcoord.errors import Malformed
from raftcoord.machine import COLLECTIONS
from raftcoord.server.context import AppContext, PageQuery, ReadQuery, read, to_response
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling.queries import Parser, Query, parser_of
from raftcoord.server.handling.request import PACED_BODY, Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route
from raftcoord.server.handling.submit import submit
from raftcoord.shared.kinds import Kind
from raftcoord.validation import fields
from raftcoord.validation.bodies import Body, body_of

Execute = Callable[[AppContext, Request, Any], Awaitable[CommandResult]]
Respond = Callable[[AppContext, Request, Any, CommandResult], Response]
_NAMES = ("name", "slot")

Lister = Callable[[AppContext, Request, Any], Awaitable[Response]]

LISTS: dict[str, tuple[Lister, type[PageQuery]]] = {}
"""The arguments of `lists`: collection → its handler, and the class of that handler's `params`."""

_L = TypeVar("_L", bound=Lister)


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
        to_command: is annotated with the command that it returns. It is a coroutine function if its
            work needs several turns.
        schema: type of the response body.
        render: converts a successful reply to the response body.
        respond: builds the response to a command, if `render` is not enough.
        execute: replaces `submit`, which it must call for any change of the state.
        options: further fields of `Route`. By default, the route has the command's priority, and
            needs only the command's permissions.
    """
    body, validate = _body(to_command), _validator(path, to_command)
    is_priority = get_type_hints(to_command)["return"].priority
    is_paced = iscoroutinefunction(to_command)

    async def handler(context: AppContext, request: Request) -> Response:
        arguments = validate(request)
        if body is None:
            command = to_command(context, request, *arguments)
        else:
            command = to_command(context, request, *arguments, await request.body(body))
        if is_paced:
            command = await command
        elif len(request.data or b"") > PACED_BODY:
            await request.next_turn()  # encoding the command takes as long as validating it
        result = await execute(context, request, command)
        if respond is None:
            return to_response(result, render)
        return respond(context, request, command, result)

    options = {"priority": is_priority, "needs": None, **options}
    update_wrapper(handler, to_command)
    return Route(method, path, handler, schema, body, _parser(to_command), **options)


def query(method: str, path: str, to_query: Callable[..., Callable[[], Any]], schema: Any) -> Route:
    """Declare a route that runs a short query with the consistency that the client requests.

    Args:
        to_query: its result is called after the read barrier, and returns the response body. Its
            `params`, if it has them, are a `ReadQuery`.
        schema: type of the response body.
    """
    body, names = _body(to_query), _names(path)
    parser, has_params = _parser(to_query, ReadQuery), _has_params(to_query)

    async def handler(context: AppContext, request: Request) -> Response:
        params = parser.parse(request)
        _check_names(request, names)
        arguments = (params,) if has_params else ()
        if body is None:
            evaluate = to_query(context, request, *arguments)
        else:
            evaluate = to_query(context, request, *arguments, await request.body(body))
        return await read(context, params, evaluate)

    update_wrapper(handler, to_query)
    return Route(method, path, handler, schema, body, parser, is_query=True)


def route(
    method: str,
    path: str,
    respond: Callable[..., Awaitable[Response]],
    schema: Any = None,
    **options: Any,
) -> Route:
    """Declare a route whose function builds the response itself.

    Args:
        schema: type of the response body; None for a stream or file.
        options: further fields of `Route`.
    """
    body, validate = _body(respond), _validator(path, respond)

    async def handler(context: AppContext, request: Request) -> Response:
        arguments = validate(request)
        if body is None:
            return await respond(context, request, *arguments)
        return await respond(context, request, *arguments, await request.body(body))

    update_wrapper(handler, respond)
    return Route(method, path, handler, schema, body, _parser(respond), **options)


def group(*routes: Route, **options: Any) -> tuple[Route, ...]:
    """Give all of these routes the same further fields of `Route`."""
    return tuple(structs.replace(each, **options) for each in routes)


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
        return request.query(*request.route.query.parameters).get("prefix", "")
    except Malformed:
        return ""  # the handler rejects the request


def lists(collection: str) -> Callable[[_L], _L]:
    """Declare the handler that lists a collection for a watcher that has missed events."""

    def declare(handler: _L) -> _L:
        LISTS[collection] = handler, _parser(handler).schema
        return handler

    return declare


def _has_params(function: Callable[..., Any]) -> bool:
    return "params" in function.__annotations__


def _parser(function: Callable[..., Any], default: type[Query] = Query) -> Parser[Any]:
    return parser_of(get_type_hints(function).get("params", default))


def _body(function: Callable[..., Any]) -> Body[Any] | None:
    schema = get_type_hints(function).get("body")
    return None if schema is None else body_of(schema)


def _names(path: str) -> list[tuple[int, str]]:
    """Return the position and the word of each path parameter that is a name."""
    parameters = [part[1:-1] for part in path.split("/") if part.startswith("{")]
    return [(at, word) for at, word in enumerate(parameters) if word in _NAMES]


def _check_names(request: Request, names: list[tuple[int, str]]) -> None:
    for at, word in names:
        fields.name(word, request.names[at])


def _validator(path: str, function: Callable[..., Any]) -> Callable[[Request], tuple[Query, ...]]:
    """Return a check of the query and the path's names. It returns the `params`, if any."""
    parser, has_params, names = _parser(function), _has_params(function), _names(path)

    def validate(request: Request) -> tuple[Query, ...]:
        params = parser.parse(request)
        if names:
            _check_names(request, names)
        return (params,) if has_params else ()

    return validate
