"""Reads of one key, and lists by prefix."""

from collections.abc import Sequence
from itertools import chain
from operator import itemgetter
from typing import Annotated, Any

from msgspec import Raw

from raftcoord.commands import KeyBounds, Span
from raftcoord.commands.refusals import refuse
from raftcoord.errors import PreconditionFailed, UnknownKey, UnknownVersion
from raftcoord.machine import Machine
from raftcoord.machine.keys.reads import read_span
from raftcoord.machine.keys.records import Packed, unpack
from raftcoord.server.collector import paused
from raftcoord.server.context import (
    AppContext,
    ListQuery,
    ReadQuery,
    page,
    read,
    read_paced,
)
from raftcoord.server.handling import conditions, queries
from raftcoord.server.handling.encoded import to_json, to_msgpack
from raftcoord.server.handling.media import wants_msgpack
from raftcoord.server.handling.request import PACED_BODY, Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes import declare
from raftcoord.server.routes.keys.folders import Folder, Row
from raftcoord.server.routes.keys.values import (
    as_text,
    is_on_stream,
    parse_key,
    parse_prefix,
    preview,
    view,
)
from raftcoord.server.schemas import keys as schemas
from raftcoord.shared.incremental import Incremental

ONE_KEY = "/v1/keys/{key}"
MAX_PREVIEW = 1_024
SMALL_ROWS = KeyBounds.VALUE_BYTES
"""Stored bytes of the rows that make a page without being measured. One row may take as long."""


class _GetOptions(queries.Query):
    """The options of a read of one key.

    Attributes:
        text: `true` adds `text` to a key whose value is JSON. Default: false.
    """

    text: Annotated[bool, queries.SWITCH] = False


class _Get(ReadQuery, _GetOptions):
    """The parameters of a read of one key, in the order that generated clients know."""


async def get_key(context: AppContext, request: Request, params: _Get) -> Response:
    """Get a key."""
    name = request.names[0]
    key = parse_key("key", name)
    result = await read(context, params, lambda: context.machine.key_store.get(key))
    entry = result.value
    if entry is None:
        error = refuse(UnknownKey, key=name)
        error.revision = result.revision
        raise error
    tag = conditions.entity_tag(request.headers, entry.version)
    headers = b"%bCache-Control: no-cache\r\nETag: %b\r\n" % (result.headers, tag.encode())
    if "If-Match" in request.headers and conditions.is_excluded(request.headers, tag):
        detail = f"key {name} is at version {entry.version}, which If-Match does not list"
        raise PreconditionFailed(detail, name=name, version=entry.version)
    if "If-None-Match" in request.headers and conditions.is_cached(request.headers, tag):
        return Response(None, result.revision, 304, headers)
    if len(entry.value) > PACED_BODY:
        await request.next_turn()
    shown = view(context, name, entry)
    if params.text and entry.is_json:
        shown["text"] = entry.value.decode()
    return Response(shown, result.revision, 200, headers)


class _ListOptions(queries.Query):
    """The options of a list of keys.

    Attributes:
        version: list the keys as they were at this version. Pass that of the first page, so that
            all pages show the same moment. Default: the current one.
        values: `false` returns the `size` of each value instead of the value. Default: true.
        delimiter: such as `/`. Keys that contain it after `prefix` are replaced by their `folders`,
            which count towards `limit`. Default: none.
        preview: return the `size` of each value and a `preview` of at most this many bytes, instead
            of the value. Default: none.
        text: `true` adds `text` to each key whose value is JSON. Default: false.
    """

    version: Annotated[int | None, queries.integer(1)] = None
    values: Annotated[bool, queries.SWITCH] = True
    delimiter: Annotated[str, queries.PREFIX] = ""
    preview: Annotated[int | None, queries.integer(1, MAX_PREVIEW)] = None
    text: Annotated[bool, queries.SWITCH] = False


class _List(ListQuery, _ListOptions):
    """The parameters of a list of keys, in the order that generated clients know.

    Attributes:
        prefix: only keys that start with this text. Default: all.
    """

    prefix: Annotated[str, queries.TEXT] = ""
    after: Annotated[str | None, queries.TEXT] = None


async def list_keys(context: AppContext, request: Request, params: _List) -> Response:
    """List the keys with a prefix in ascending order, as they are now or were at a version."""
    size, span = params.limit, parse_prefix("prefix", params.prefix)
    values = params.values and params.preview is None
    if params.after is not None:
        # Appending a zero byte gives the first possible key after the cursor.
        span = Span(max(span.start, params.after.encode() + b"\0"), span.end)

    def locate() -> tuple[int, int]:
        keys = context.machine.key_store
        version = params.version or keys.version
        if version > keys.version:
            raise refuse(UnknownVersion, version=version, current=keys.version, reason="keys")
        return version, keys.history.position_after(version)

    def show(row: Row) -> schemas.KeyEntry | str:
        name, packed = row
        # A row without a value is a folder.
        if packed is None:
            return name
        entry = unpack(packed)
        shown = view(context, name, entry, values=values)
        if params.preview and (text := preview(entry.value, params.preview)) is not None:
            shown["preview"] = text
        if params.text and entry.is_json:
            shown["text"] = entry.value.decode()
        return shown

    def unshown_bytes(row: Row) -> int:
        return 0 if values or row[1] is None else len(row[1]) // 16

    result = await read_paced(context, request, params, locate)
    version, position = result.value
    rows: Sequence[Row]
    omits_names = False
    if params.delimiter:
        folder = Folder(params.prefix, params.delimiter)
        work = folder.rows(context.machine, params.after, position, size)
        rows, has_more = await context.pacer.run(work)
    else:
        # One row more than the page holds shows whether another page follows.
        first = _first_rows(context.machine, span, position, size + 1)
        rows, omits_names = await context.pacer.run(first)
        has_more = len(rows) > size

    def build_body() -> schemas.Keys:
        if _stored_bytes(rows) <= SMALL_ROWS:
            entries: list[Any] = list(map(show, rows[:size]))
            cursor = None
        else:
            entries, cursor = page(rows, size, itemgetter(0), show, unshown_bytes)
        # `page` sets the cursor if it has left rows out. Rows that it never got need one too.
        if cursor is None and has_more:
            cursor = rows[len(entries) - 1][0]
        body: schemas.Keys = {"keys": entries, "version": version, "next": cursor}
        if omits_names:
            body["omits_names"] = True
        if params.delimiter:
            body["keys"] = [entry for entry in entries if not isinstance(entry, str)]
            body["folders"] = [entry for entry in entries if isinstance(entry, str)]
        return body

    await request.next_turn()
    encode = to_msgpack if is_on_stream(request) or wants_msgpack(request.headers) else to_json
    # Once encoded, the decoded values are freed before the collector would have to examine them.
    with paused():
        encoded = Raw(encode(build_body()))
    return Response(encoded, result.revision, headers=result.headers)


def _stored_bytes(rows: Sequence[Row]) -> int:
    """Return about the bytes that the names and entries of some rows take in the store."""
    return sum(map(len, filter(None, chain.from_iterable(rows))))


def _first_rows(
    machine: Machine, span: Span, position: int, count: int
) -> Incremental[tuple[list[tuple[str, Packed]], bool]]:
    """Return the first keys of a span that are text at a position, and whether it met others."""
    rows: list[tuple[str, Packed]] = []
    rest: Span | None = span
    enough = count
    has_others = False
    while rest is not None and len(rows) < count:
        found = yield from read_span(machine, rest, position, enough)
        for key in found.keys:
            if len(rows) == count:
                break
            if (text := as_text(key)) is None:
                has_others = True
            else:
                rows.append((text, found.rows[key]))
        rest = found.rest
        enough *= 4  # some keys were newer than the position, or not text, and many may follow
    return rows, has_others


ROUTES = (
    declare.route("GET", "/v1/keys", list_keys, schemas.Keys, id_prefix="keys"),
    declare.route(
        "GET",
        ONE_KEY,
        get_key,
        schemas.KeyEntry,
        conditional=True,
        id_prefix="keys",
    ),
)
