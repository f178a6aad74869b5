"""The form of etcd's requests, responses and errors.

Requests may use either spelling of a name, quote their integers, give enums by name or number, and
have nulls and unknown fields. Responses quote all 64-bit integers and omit every default; clients
test for the presence of a field.
"""

import re
from binascii import a2b_base64
from copy import copy
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from http import HTTPStatus
from typing import Any, Final, TypeVar

import msgspec

from raftcoord.commands import AFTER_ALL_KEYS, Command, KeyBounds, Span
from raftcoord.errors import Malformed, RaftcoordError
from raftcoord.machine.keys.records import Entry
from raftcoord.server.context import AppContext
from raftcoord.server.handling.encoded import to_json
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import PACED_BODY, Request
from raftcoord.server.handling.response import JSON, Response
from raftcoord.server.handling.submit import submit
from raftcoord.server.routes.etcd.encoding import Body, GrpcRequest


class Code(IntEnum):
    """A status code of gRPC."""

    OK = 0
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


_STATUSES: Final = {
    Code.UNKNOWN: 500,
    Code.NOT_FOUND: 404,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}
"""HTTP status of each code other than those of 400."""
_CODES: Final = {status: code for code, status in _STATUSES.items()} | {504: Code.UNAVAILABLE}
_ERRORS: Final = {
    "session-gone": (Code.NOT_FOUND, "requested lease not found"),
    "unknown-session": (Code.NOT_FOUND, "requested lease not found"),
    "unknown-key": (Code.INVALID_ARGUMENT, "key not found"),
    "revision-forgotten": (Code.OUT_OF_RANGE, "mvcc: required revision has been compacted"),
    "unknown-version": (Code.OUT_OF_RANGE, "mvcc: required revision is a future revision"),
    "unauthenticated:missing": (Code.INVALID_ARGUMENT, "user name is empty"),
    "unauthenticated:login": (
        Code.INVALID_ARGUMENT,
        "authentication failed, invalid user ID or password",
    ),
    # gRPC carries only this text. After "invalid auth token", clients would just log in again.
    "unauthenticated:closed": (
        Code.UNAUTHENTICATED,
        "the cluster is new, and serves only the operator until `raftcoord access begin`",
    ),
    "unauthenticated": (Code.UNAUTHENTICATED, "invalid auth token"),
    "no-leader": (Code.UNAVAILABLE, "no leader"),
    "slow-reader": (Code.RESOURCE_EXHAUSTED, "the client has stopped reading"),
    "forbidden": (Code.PERMISSION_DENIED, "permission denied"),
}
"""etcd's errors by our slug, or slug and reason. Patroni compares their exact text."""
_DELETION_ADVICE: Final = (
    "delete with a limit",
    "delete in several commits with `raftcoord key delete --prefix PREFIX`",
)
"""The advice for a commit that is too large, and its replacement: etcd's deletion has no limit."""

MAX_FIELDS, MAX_ITEMS = 32, 16_384
"""Fields of an object, and items of a body. A megabyte of them would take half a second."""
_INT64: Final = range(-(1 << 63), 1 << 63)
_INTEGER: Final = re.compile("-?[0-9]{1,19}")
_CAPITAL: Final = re.compile("(?<=[a-z])[A-Z]")
_STANDARD_ALPHABET: Final = str.maketrans("-_", "+/", "=\r\n")
_decode = msgspec.json.Decoder().decode

_T = TypeVar("_T")


def etcd_error(code: Code, text: str, source: str = "etcdserver") -> Malformed:
    """Return an error that exists only in etcd's protocol."""
    return Malformed(f"{source}: {text}", field="body", code=int(code))


def too_many_operations() -> Malformed:
    """Return the error for a transaction that exceeds a limit."""
    return etcd_error(Code.INVALID_ARGUMENT, "too many operations in txn request")


class Failure(Response, kw_only=True):
    """An error response in JSON, with its status for gRPC and our error's slug and delay."""

    code: Code
    text: str
    slug: str
    retry_after: float


def translate(response: Response) -> Failure:
    """Convert a problem into etcd's form. `detail` keeps our message, which may say more."""
    code, text = _code_and_text(response)
    more = {} if text == response.value["detail"] else {"detail": response.value["detail"]}
    body = to_json({"error": text, "message": text, "code": code, **more})
    http = body, response.revision, _STATUSES.get(code, 400), response.headers
    slug, delay = response.value["type"], response.value.get("retry_after", 0)
    return Failure(*http, media=JSON, code=code, text=text, slug=slug, retry_after=delay)


def stream_error(error: RaftcoordError) -> dict[str, Any]:
    """Return the line with which etcd ends a stream that has failed.

    The fields are those of etcd 3.4, and `code`. APISIX's client needs `http_code`, and tries
    another node if it is 500 or more.
    """
    code, text = _code_and_text(problem(error))
    status = HTTPStatus(_STATUSES.get(code, 400))
    http = {"http_code": status.value, "http_status": status.phrase}
    return {"error": {"code": code, "grpc_code": code, "message": text, **http}}


def _code_and_text(response: Response) -> tuple[Code, str]:
    """Return etcd's code and text for a problem."""
    fields = response.value
    known = _ERRORS.get(f"{fields['type']}:{fields.get('reason')}") or _ERRORS.get(fields["type"])
    if known is not None:
        return known[0], f"etcdserver: {known[1]}"
    code = fields.get("code") or _CODES.get(response.status, Code.INVALID_ARGUMENT)
    return Code(code), fields["detail"].replace(*_DELETION_ADVICE)


class Message:
    """An object in a request. Each method returns a field, or its default. They raise Malformed."""

    __slots__ = ("_fields",)

    def __init__(self, value: Any, name: str) -> None:
        if type(value) is not dict:
            raise _wrong_type(name, "an object")
        if len(value) > MAX_FIELDS:
            raise _wrong_type(name, f"an object of at most {MAX_FIELDS} fields")
        self._fields = {
            key if key.islower() else _snake_case(key[:40]): item
            for key, item in value.items()
            if item is not None
        }

    @classmethod
    async def of(cls, request: Request) -> "Message":
        """Read the body of a request, whatever its Content-Type."""
        if isinstance(request, GrpcRequest):
            return cls(request.message, "the message")
        data = await request.read()
        if len(data) > PACED_BODY:
            await request.next_turn()
            if sum(map(data.count, (b",", b"[", b"{"))) > MAX_ITEMS:  # base64 has none of these
                raise too_many_operations()
        try:
            return cls(_decode(data or b"{}"), "the body")
        except (ValueError, RecursionError) as error:
            raise Malformed(f"the body is not one JSON object: {error}", field="body") from None

    def __contains__(self, name: str) -> bool:
        return name in self._fields

    def flag(self, name: str) -> bool:
        """Return a boolean."""
        return self._typed(name, False, "true or false")

    def text(self, name: str) -> str:
        """Return a string."""
        return self._typed(name, "", "a string")

    def items(self, name: str) -> list[Any]:
        """Return an array."""
        return self._typed(name, [], "an array")

    def child(self, name: str) -> "Message":
        """Return an object."""
        return Message(self._fields.get(name, {}), name)

    def integer(self, name: str) -> int:
        """Return a number of 64 bits."""
        value = self._fields.get(name, 0)
        is_whole = type(value) is float and value.is_integer()
        if is_whole or (type(value) is str and _INTEGER.fullmatch(value)):
            value = int(value)
        if type(value) is not int or value not in _INT64:
            raise _wrong_type(name, "a whole number of 64 bits")
        return value

    def data(self, name: str) -> bytes:
        """Return bytes. In JSON, they may be in either alphabet of base64, and lack padding."""
        if isinstance(value := self._fields.get(name), bytes):
            return value
        text = self.text(name)
        try:
            return a2b_base64(text, strict_mode=True)
        except ValueError:
            text = text.translate(_STANDARD_ALPHABET)
        try:
            return a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
        except ValueError:
            raise _wrong_type(name, "base64") from None

    def choice(self, name: str, names: tuple[str, ...]) -> str:
        """Return the name of an enum's value."""
        return enum_name(name, self._fields.get(name, 0), names)

    def span(self, key: bytes | None = None) -> Span:
        """Return the span of `key` and `range_end`.

        Args:
            key: replaces the field `key`.
        """
        start, end = key or self.key(), self.data("range_end")
        start = start[: KeyBounds.KEY_BYTES + 1]  # the rest cannot affect a comparison with a key
        if not end:
            return Span.of_key(start)
        return Span(start, AFTER_ALL_KEYS if end == b"\0" else end[: KeyBounds.KEY_BYTES + 1])

    def key(self) -> bytes:
        """Return the field `key`, which must not be empty."""
        key = self.data("key")
        if not key:
            raise etcd_error(Code.INVALID_ARGUMENT, "key is not provided")
        return key

    def _typed(self, name: str, default: _T, words: str) -> _T:
        value: _T = self._fields.get(name, default)
        if type(value) is not type(default):
            raise _wrong_type(name, words)
        return value


def enum_name(field: str, value: Any, names: tuple[str, ...]) -> str:
    """Return the name of an enum's value, which is given by name or number. Raises Malformed."""
    if type(value) is int and 0 <= value < len(names):
        return names[value]
    if value not in names:
        raise _wrong_type(field, f"one of {', '.join(names)}")
    return str(value)


@lru_cache(maxsize=256)
def _snake_case(name: str) -> str:
    return _CAPITAL.sub(lambda capital: f"_{capital[0].lower()}", name)


def _wrong_type(name: str, words: str) -> Malformed:
    return Malformed(f"{name} must be {words}", field=name, allowed=words)


@lru_cache(maxsize=256)
def numeric_id(*names: object) -> str:
    """Return a stable id of 63 bits for something that we identify by names."""
    return str(int.from_bytes(blake2b(repr(names).encode(), digest_size=8).digest()) >> 1 or 1)


def header(context: AppContext, version: int = 0) -> dict[str, str]:
    """Return the header of a response at a version of the keys; by default the current one.

    A cluster that is founded anew has another id: Patroni leaves a node whose term is lower than
    one that it has seen under the same id.
    """
    (cluster, node), machine = context.names, context.machine
    return {
        "cluster_id": numeric_id(cluster, machine.founding.first_revision),
        "member_id": numeric_id(node),
        "revision": str(version or machine.key_store.version),
        "raft_term": str(context.gateway.term),
    }


def key_value(key: bytes, entry: Entry, *, with_value: bool = True) -> dict[str, Any]:
    """Return etcd's form of a key."""
    shown: dict[str, Any] = {
        "key": key,
        "create_revision": str(entry.created),
        "mod_revision": str(entry.version),
        "version": str(entry.writes),
    }
    if with_value and entry.value:
        shown["value"] = entry.value
    if entry.session:
        shown["lease"] = str(entry.session)
    return shown


def respond(request: Request, body: Body) -> Response:
    """Return a successful response. Over HTTP it is JSON, whatever the client accepts."""
    is_grpc = isinstance(request, GrpcRequest)
    return Response(body) if is_grpc else Response(to_json(body), media=JSON)


async def execute(context: AppContext, request: Request, command: Command, kind: type[_T]) -> _T:
    """Submit a command and return its reply, which is of this kind. Raises its error."""
    reply = (await submit(context, request, command)).reply
    if isinstance(reply, RaftcoordError):
        raise copy(reply)  # the requests of a batch may share one error
    assert isinstance(reply, kind)
    return reply
