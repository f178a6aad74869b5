"""Conversion between the API's keys and values, which are text and JSON, and the stored bytes."""

from codecs import utf_8_decode
from contextlib import suppress
from itertools import count
from typing import Any, Final

import msgspec
from msgpack import unpackb

from raftcoord.commands import KeyBounds, Span, bounds
from raftcoord.errors import Malformed
from raftcoord.machine.keys.records import Entry
from raftcoord.server.collector import paused
from raftcoord.server.context import AppContext, seconds_left
from raftcoord.server.handling.encoded import to_json, to_msgpack
from raftcoord.server.handling.request import PACED_BODY, Request
from raftcoord.server.schemas import keys as schemas
from raftcoord.validation.fields import is_far_too_large

KEY_ALLOWED: Final = (
    f"1-{KeyBounds.KEY_BYTES} bytes of UTF-8 without control characters, not . or .."
)
VALUE_ALLOWED: Final = f"any JSON value of at most {KeyBounds.VALUE_BYTES} bytes"
DATA_ALLOWED: Final = f"at most {KeyBounds.VALUE_BYTES} bytes instead of a value; base64 in JSON"
MAX_CONTAINERS: Final = 50_000
"""Arrays and objects in the values of one request. A read in MessagePack builds them again."""

BYTES_PER_YIELD: Final = 64 << 10
BYTES_PER_KEY: Final = 512
"""Bytes of a step that a key counts for besides its own."""

_MAX_ITEMS: Final = KeyBounds.VALUE_BYTES // 2 + 2
"""Items that a value can have: each takes two bytes of JSON. The 2 admits the longest string."""
_NOT_JSON: Final = "contains something that JSON cannot represent; send bytes as data"
_TOO_MANY: Final = f"exceeds the {MAX_CONTAINERS} arrays and objects of one request"
_SQUARE: Final = bytes.maketrans(b"{}", b"[]")
_NOT_MARKS: Final = bytes(set(range(256)) - set(b'[]{}"'))
_NO_CONTAINER: Final = bytes(set(range(256)) - {*range(0x80, 0xA0), *range(0xDC, 0xE0)})
"""Bytes that start neither a map nor an array in MessagePack."""
_JSON_STARTS: Final = frozenset(b'{["tfn-0123456789 \t\r\n')
_from_json = msgspec.json.Decoder().decode
_from_msgpack = msgspec.msgpack.Decoder().decode


class YieldMeter:
    """The amount of keys and values that the current step of a response has handled."""

    _bytes = 0

    def is_full_before(self, size: int) -> bool:
        """Count the bytes of the next entry, and return whether it begins a new step."""
        is_full = self._bytes + size > BYTES_PER_YIELD
        self._bytes = size + BYTES_PER_KEY + (0 if is_full else self._bytes)
        return is_full


class _LargeValue:
    """Stored JSON that the encoders accept like an `Encoded`. Only MessagePack has to decode it."""

    def __init__(self, stored: bytes) -> None:
        self._stored = stored

    @property
    def json(self) -> msgspec.Raw:
        """The value without line breaks, which would end a server-sent event."""
        return msgspec.Raw(self._stored.translate(None, b"\r\n"))

    @property
    def msgpack(self) -> msgspec.Raw:
        with paused():
            return msgspec.Raw(to_msgpack(_from_json(self._stored)))


def parse_key(field: str, key: str) -> bytes:
    """Return the bytes of a key. Raises Malformed."""
    if not (key.isascii() and key.isprintable() and 2 < len(key) <= KeyBounds.KEY_BYTES):
        problem = bounds.name_problem(key, KeyBounds.KEY_BYTES)
        if problem is not None:
            raise Malformed(f"{field} {problem}", field=field, allowed=KEY_ALLOWED)
    return key.encode()


def parse_prefix(field: str, prefix: str) -> Span:
    """Return the span of a prefix, which may be empty. Raises Malformed."""
    return Span.of_prefix(
        prefix.encode() if prefix in ("", ".", "..") else parse_key(field, prefix)
    )


class ValueParser:
    """Validator of the values in one request.

    It works on their JSON, in C: walking a megabyte of small arrays in Python takes half a second.

    Args:
        msgpack: the request is in MessagePack.
    """

    def __init__(self, *, msgpack: bool = False) -> None:
        self._is_msgpack = msgpack
        self._containers = 0

    def parse(self, value: msgspec.Raw, data: bytes | None) -> tuple[bytes, bool]:
        """Return the bytes to store for the fields `value` and `data`, and whether they are JSON.

        Args:
            value: as it was sent, so that an oversized one is not decoded; empty for none.

        Raises:
            Malformed: the request has both fields or neither, or the value is invalid.
        """
        if bool(value) == (data is not None):
            problem = "is missing" if data is None else "and data exclude each other"
            raise Malformed(f"value {problem}", field="value", allowed=f"{VALUE_ALLOWED}, or data")
        if data is not None:
            _check_size("data", data, DATA_ALLOWED)
            return data, False
        sent = bytes(value)
        if len(sent) > _MAX_ITEMS and is_far_too_large(sent, _MAX_ITEMS, msgpack=self._is_msgpack):
            _check_size("value", sent, VALUE_ALLOWED)
        try:
            if len(sent) <= PACED_BODY:
                return self._to_json(sent), True
            with paused():
                return self._to_json(sent), True
        except (TypeError, ValueError, AttributeError, RecursionError):
            raise _bad_value(_NOT_JSON) from None

    def _to_json(self, sent: bytes) -> bytes:
        value = _decode_msgpack(sent) if self._is_msgpack else self._decode(sent)
        stored = to_json(value)
        _check_size("value", stored, VALUE_ALLOWED)
        # MessagePack also has bytes, NaN and keys that are not text, which the encoder converts.
        if self._is_msgpack and type(value) is not str and self._decode(stored) != value:
            raise _bad_value(_NOT_JSON)
        return stored

    def is_json(self, stored: bytes) -> bool:
        """Return whether bytes from another protocol are a value that `parse` would accept."""
        if stored and stored[0] in _JSON_STARTS:
            with suppress(ValueError, Malformed), paused():
                self._decode(stored)
                return True
        return False

    def _decode(self, stored: bytes) -> Any:
        """Decode JSON that is within the limits. Raises Malformed, ValueError."""
        if len(stored) > 2 * bounds.META_DEPTH and not stored.startswith(b'"'):
            self._check_containers(stored)
        value = _from_json(stored)
        try:
            to_msgpack(value)
        except OverflowError:
            raise _bad_value("has a whole number of more than 64 bits; use a string") from None
        return value

    def _check_containers(self, stored: bytes) -> None:
        # Reduce the JSON to its brackets with methods of `bytes`, which are much faster than a loop
        # in Python. Without escaped backslashes and quotes, every second piece between quotes is a
        # string, whose brackets do not count. `{"a": ["]"], "b": {}}` becomes `[[][]]`.
        unescaped = stored.replace(b"\\\\", b"").replace(b'\\"', b"")
        # Most strings have no brackets. Removing their quotes in pairs leaves few pieces to split.
        marks = unescaped.translate(_SQUARE, _NOT_MARKS).replace(b'""', b"")
        brackets = b"".join(marks.split(b'"')[::2])
        self._containers += len(brackets) // 2
        if self._containers > MAX_CONTAINERS:
            raise _bad_value(_TOO_MANY)
        # Each pass removes the innermost pairs, and so one level: `[[][]]`, `[]`, nothing.
        for _ in range(bounds.META_DEPTH):
            brackets = brackets.replace(b"[]", b"")
            if not brackets:
                return
        raise _bad_value(f"is nested deeper than {bounds.META_DEPTH}")


def _decode_msgpack(sent: bytes) -> Any:
    """Decode a value, unless it has too many containers. Raises Malformed, ValueError.

    A container takes one byte, and building 262,000 of them would stall the node for 0.13 s.
    """
    # Counting the bytes that could start a container is far quicker than counting the containers.
    if len(sent) > MAX_CONTAINERS and len(sent.translate(None, _NO_CONTAINER)) > MAX_CONTAINERS:
        seen = count(1)

        def discard(_: object) -> None:
            if next(seen) > MAX_CONTAINERS:
                raise _bad_value(_TOO_MANY)

        unpackb(sent, list_hook=discard, object_pairs_hook=discard, strict_map_key=False)
    return _from_msgpack(sent)


def _check_size(field: str, stored: bytes, allowed: str) -> None:
    if len(stored) > KeyBounds.VALUE_BYTES:
        text = f"{field} has {len(stored)} bytes, at most {KeyBounds.VALUE_BYTES} are allowed"
        raise Malformed(text, field=field, limit=KeyBounds.VALUE_BYTES, allowed=allowed)


def _bad_value(problem: str) -> Malformed:
    return Malformed(f"value {problem}", field="value", allowed=VALUE_ALLOWED)


def is_on_stream(request: Request) -> bool:
    """Return whether a request came over a WebSocket, whose frames are always MessagePack."""
    return request.drain is not None


def as_text(key: bytes) -> str | None:
    """Return a key as text; None if it is not UTF-8, which only etcd's protocol allows."""
    try:
        return key.decode()
    except UnicodeDecodeError:
        return None


def preview(value: bytes, size: int) -> str | None:
    """Return the whole characters in the first `size` bytes; None if those are not UTF-8."""
    try:
        return utf_8_decode(value[:size], "strict", len(value) <= size)[0]
    except UnicodeDecodeError:
        return None


def view(context: AppContext, key: str, entry: Entry, *, values: bool = True) -> schemas.KeyEntry:
    """Return the API form of a key."""
    shown: schemas.KeyEntry = {"key": key, "version": entry.version, "created": entry.created}
    if not values:
        shown["size"] = len(entry.value)
    elif entry.is_json:
        is_large = len(entry.value) > PACED_BODY
        shown["value"] = _LargeValue(entry.value) if is_large else _from_json(entry.value)
    else:
        shown["data"] = entry.value
    if entry.session:
        shown["session"] = entry.session
    if entry.expires:
        shown["expires_in"] = seconds_left(context, entry.expires - context.machine.clock)
    return shown
