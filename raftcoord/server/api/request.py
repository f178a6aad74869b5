"""The request object that handlers receive: path parameters, query and body."""

import asyncio
import re
from codecs import BOM_UTF8
from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Generic, NoReturn, TypeVar, cast, get_args, get_origin

import msgspec
from aiohttp.web import BaseRequest, RequestPayloadError

from raftcoord.commands.access import NOBODY
from raftcoord.errors import BodyTooLarge, Malformed, UnsupportedMedia
from raftcoord.server.api import fields
from raftcoord.server.api.media import is_msgpack, media_type
from raftcoord.server.api.pacing import Pacer
from raftcoord.server.gateway.in_flight import Submission
from raftcoord.server.gateway.request_ids import given_id
from raftcoord.server.gateway.waiters import AcquireWait

MAX_BODY = 1 << 20
PACED_BODY = 2_048
"""Bytes above which a body waits for the pacer: validating it can take milliseconds."""
BODY_TIMEOUT = 10.0
"""Seconds to wait for a request body."""
MAX_LIST = 20_000
"""Entries above which a list is not decoded. Each route has a lower limit, and a better error."""
MAX_QUERY_FIELDS = 32
MAX_QUOTED = 200
"""Maximum number of characters of client input that an error quotes."""

_T = TypeVar("_T")
_AT = re.compile(r" - at (?:`key` in )?`\$\.?(.*)`$")
_NAMED = re.compile(r"(?:unknown|required) field `([^`]*)`")
_LONE_PERCENT = re.compile(b"%(?![0-9A-Fa-f]{2})")
_QUOTED = re.compile("`([^`]*)`?")
_WORDS = {
    "int": "a whole number",
    "float": "a number",
    "str": "a string",
    "bool": "true or false",
    "array": "an array",
    "object": "an object",
}
"""JSON terms for the type names in msgspec's error messages."""
_BODY_TYPES = ("application/json", "application/msgpack")
_FREE_FORM = {Any: "value", dict[str, Any] | None: "object"}
"""Types of the fields that take arbitrary JSON, and their names in errors."""
_BOUNDED_LIST: Any = Annotated[list[msgspec.Raw], msgspec.Meta(max_length=MAX_LIST)] | None


class Body(Generic[_T]):
    """Decoder for one type of request body, in JSON or MessagePack.

    Args:
        schema: the struct to decode into.
        allowed: description of each field's allowed values, for errors and /openapi.json.
    """

    def __init__(self, schema: type[_T], allowed: dict[str, str]) -> None:
        self.schema, self.allowed = schema, allowed
        self._json = msgspec.json.Decoder(schema)
        self._msgpack = msgspec.msgpack.Decoder(schema)
        declared = msgspec.structs.fields(cast(type[msgspec.Struct], schema))
        self._free_form = {it.name: _FREE_FORM[it.type] for it in declared if it.type in _FREE_FORM}
        self._outline = msgspec.defstruct(
            "Outline",
            [(name, msgspec.Raw, msgspec.Raw()) for name in self._free_form]
            + [(it.name, _BOUNDED_LIST, None) for it in declared if _is_list(it.type)],
        )

    def decode(self, data: bytes, *, msgpack: bool) -> _T:
        """Decode a body. Raises Malformed, naming the field and its allowed values."""
        try:
            if len(data) > fields.MAX_ENCODED:
                self._check_sizes(data, msgpack=msgpack)
            if msgpack:
                return self._msgpack.decode(data or b"\x80")
            return self._json.decode(data or b"{}")
        except msgspec.ValidationError as error:
            self._reject(str(error))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            if data.startswith(BOM_UTF8) and not msgpack:  # added by editors (RFC 8259 §8.1)
                return self.decode(data.removeprefix(BOM_UTF8), msgpack=False)
            kind = "MessagePack" if msgpack else "JSON"
            raise Malformed(
                f"the body is not {kind}: {error}", field="body", allowed=f"a {kind} object"
            ) from None
        except RecursionError:
            raise Malformed(
                "the body is nested too deep", field="body", allowed="less nesting"
            ) from None

    def _check_sizes(self, data: bytes, *, msgpack: bool) -> None:
        """Reject oversized lists and free-form fields: a megabyte decodes to a million objects."""
        decode = msgspec.msgpack.decode if msgpack else msgspec.json.decode
        outline = decode(data, type=self._outline)
        for field, kind in self._free_form.items():
            fields.check_encoded(field, bytes(getattr(outline, field)), kind)

    def _reject(self, text: str) -> NoReturn:
        at = _AT.search(text)
        message = _AT.sub("", text)
        # Errors quote the client's input, truncated because it can be a megabyte long.
        named = _NAMED.search(message)
        if named is not None:
            field = named[1] if at is None or not at[1] else f"{at[1]}.{named[1]}"
        else:
            field = "body" if at is None or not at[1] else at[1]
        field = field[:MAX_QUOTED]
        if "unknown field" in message:
            allowed = ", ".join(self.allowed) or "no fields"
            raise Malformed(f"{field} is not a field of this request", field=field, allowed=allowed)
        word = re.split(r"[.\[]", field, maxsplit=1)[0]
        allowed = self.allowed.get(word, "a JSON object with " + ", ".join(self.allowed))
        if "required field" in message:
            raise Malformed(f"{field} is missing", field=field, allowed=allowed)
        message = _QUOTED.sub(_in_words, message[:MAX_QUOTED]).replace("Expected", "expected", 1)
        raise Malformed(f"{field}: {message}; allowed: {allowed}", field=field, allowed=allowed)


def _is_list(annotation: Any) -> bool:
    """Return whether a type is a list or tuple, or an optional one."""
    return any(get_origin(one) in (list, tuple) for one in (annotation, *get_args(annotation)[:1]))


def _in_words(quoted: re.Match[str]) -> str:
    """Translate a msgspec type such as `float | null` into words such as "a number"."""
    types = quoted[1].removesuffix(" | null").split(" | ")
    return " or ".join(_WORDS.get(one, one) for one in types)


class Request:
    """A request, as its handler sees it. Implements `PendingRequest`.

    Attributes:
        http: the underlying aiohttp request.
        path: the path as sent, still percent-encoded.
        names: the decoded path parameters, in order.
        caller: the authenticated caller, if access control is enabled.
        anonymous: the client sent no credential and has the simple protocol's default identity.
        submitted: the gateway returned a result for the command, so a permission error has already
            been audited.
        mark: request id and trace context that accompany the command to the leader.
        wait: the acquire that the handler started, if any.
        pacer: schedules its long work; None for an internal request, which must not wait.
        drain: on a stream, waits until the client has read the earlier responses.
    """

    __slots__ = (
        "anonymous",
        "began",
        "caller",
        "drain",
        "http",
        "id",
        "mark",
        "method",
        "names",
        "pacer",
        "path",
        "query_string",
        "submission",
        "submitted",
        "target",
        "wait",
        "waited",
    )

    def __init__(
        self, http: BaseRequest, names: list[str], query_string: str, path: str = ""
    ) -> None:
        self.http = http
        self.names = names
        self.path = path
        self.query_string = query_string
        self.wait: AcquireWait | None = None
        self.pacer: Pacer | None = None
        self.drain: Callable[[], Awaitable[bool]] | None = None
        self.caller = NOBODY
        self.submitted = self.anonymous = False
        self.began = self.waited = 0.0
        self.id = self.mark = self.method = self.target = ""
        self.submission: Submission | None = None

    @classmethod
    def of(cls, http: BaseRequest, method: str, target: str) -> "Request":
        """Wrap a request that is not routed yet. `target` is its path and query as sent."""
        request = cls(http, [], "")
        request.method, request.target = method, target
        request.id = request.mark = given_id(http.headers)
        return request

    def set_wait(self, wait: AcquireWait) -> None:
        """Record the acquire that the handler started."""
        self.wait = wait
        self.submission = wait.submission

    def set_submission(self, submission: Submission) -> None:
        """Record the command that the handler submitted."""
        self.submission = submission

    def line(self) -> tuple[str, str]:
        """Return the method and target."""
        return self.method, self.target

    async def next_turn(self) -> None:
        """Wait until the event loop has time for milliseconds of work, and the client reads."""
        if self.pacer is not None:
            await self.pacer.next_turn()
            while self.drain is not None and await self.drain():
                await self.pacer.next_turn()

    async def read(self) -> bytes:
        """Read the raw body.

        Raises:
            BodyTooLarge: it exceeds `MAX_BODY`.
            UnsupportedMedia: it has a content encoding.
            Malformed: it is incomplete.
        """
        content, headers = self.http.content, self.http.headers
        if "Content-Encoding" in headers and headers["Content-Encoding"] != "identity":
            raise UnsupportedMedia("Content-Encoding is not supported", allowed=["identity"])
        try:
            if content.is_eof():
                data = content.read_nowait()
                if len(data) > MAX_BODY:
                    raise _too_large()
                return data
            return await self._read_chunks()
        except RequestPayloadError as error:
            raise Malformed(
                f"the body is incomplete: {error}", field="body", allowed="a complete body"
            ) from None

    async def _read_chunks(self) -> bytes:
        request = self.http
        declared = request.content_length
        if declared is not None and declared > MAX_BODY:
            raise _too_large()
        if request.headers.get("Expect", "").lower() == "100-continue":
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        data = bytearray()
        try:
            async with asyncio.timeout(BODY_TIMEOUT):
                while chunk := await request.content.readany():
                    data += chunk
                    if len(data) > MAX_BODY:
                        raise _too_large()
        except TimeoutError:
            raise Malformed(
                f"the body did not arrive within {BODY_TIMEOUT:g} s",
                field="body",
                allowed="a complete body",
            ) from None
        return bytes(data)

    async def body(self, decoder: Body[_T]) -> _T:
        """Read and decode the body. An empty body counts as an empty object.

        Raises:
            Malformed, UnsupportedMedia, BodyTooLarge.
        """
        data = await self.read()
        if len(data) > PACED_BODY:
            await self.next_turn()
        media = self.http.headers.get("Content-Type")
        if media is None or media == "application/json":
            return decoder.decode(data, msgpack=False)
        if is_msgpack(media):
            return decoder.decode(data, msgpack=True)
        if media_type(media) != "application/json" and data:
            raise UnsupportedMedia(
                f"a body of type {media[:100]!r} is not supported; send Content-Type:"
                f" {_BODY_TYPES[0]} (curl --json) or {_BODY_TYPES[1]}",
                field="Content-Type",
                allowed=list(_BODY_TYPES),
            )
        return decoder.decode(data, msgpack=False)

    def query(self, *allowed: str) -> dict[str, str]:
        """Parse the query. Raises Malformed for an unknown or repeated parameter."""
        if not self.query_string:
            return {}
        try:
            pairs = _parse_query(self.query_string)
        except ValueError as error:
            raise Malformed(
                f"the query cannot be read: {error}", field="query", allowed="key=value&…, UTF-8"
            ) from None
        found: dict[str, str] = {}
        for key, value in pairs:
            if key not in allowed:
                raise Malformed(
                    f"{key[:100]} is not a query parameter of this route",
                    field=key[:100],
                    allowed=", ".join(allowed) or "no fields",
                )
            if key in found:
                raise Malformed(f"{key} is given twice", field=key, allowed="one value")
            found[key] = value
        return found


def _parse_query(query: str) -> list[tuple[str, str]]:
    """Do the same as a strict `parse_qsl`, which needs up to 0.3 s for the megabyte of a stream.

    Raises:
        ValueError: the query is invalid.
    """
    if query.count("&") >= MAX_QUERY_FIELDS:
        raise ValueError(f"it has more than {MAX_QUERY_FIELDS} fields")
    pairs = []
    for field in query.replace("+", " ").split("&"):
        key, equals, value = field.partition("=")
        if not equals:
            raise ValueError(f"{field[:MAX_QUOTED]!r} has no value")
        pairs.append((_unquote(key), _unquote(value)))
    return pairs


def _unquote(text: str) -> str:
    r"""Percent-decode UTF-8 in C, by rewriting each %41 as the escape \x41."""
    if "%" not in text:
        return text
    escaped = _LONE_PERCENT.sub(b"%25", text.encode().replace(b"\\", b"%5C")).replace(b"%", b"\\x")
    return escaped.decode("unicode_escape").encode("latin-1").decode()


def parse_int(
    params: dict[str, Any], field: str, default: int | None, low: int, high: int
) -> int | None:
    """Parse an integer query parameter. Raises Malformed unless `low` <= value <= `high`."""
    text = params.get(field)
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) <= 19 and low <= int(text) <= high):
        raise Malformed(
            f"{field} is {text[:40]!r}; allowed: {low} to {high}",
            field=field,
            limit=high,
            allowed=f"a whole number, {low} to {high}",
        )
    return int(text)


def _too_large() -> BodyTooLarge:
    return BodyTooLarge(f"the body is larger than {MAX_BODY} bytes", field="body", limit=MAX_BODY)
