"""Conversion between the API's keys and values, which are text and JSON, and the stored bytes."""

from contextlib import suppress
from typing import Any, Final

import msgspec

from raftcoord.commands import Span, bounds, text_start
from raftcoord.errors import Malformed
from raftcoord.machine.keys.records import Entry
from raftcoord.server.context import AppContext, seconds_left
from raftcoord.server.handling import fields
from raftcoord.server.handling.encoded import to_json
from raftcoord.server.schemas import keys as schemas

KEY_ALLOWED: Final = f"1-{bounds.KEY_BYTES} bytes of UTF-8 without control characters, not . or .."
VALUE_ALLOWED: Final = f"any JSON value of at most {bounds.VALUE_BYTES} bytes"
DATA_ALLOWED: Final = f"at most {bounds.VALUE_BYTES} bytes instead of a value; base64 in JSON"

_JSON_STARTS: Final = frozenset(b'{["tfn-0123456789 \t\r\n')
_from_json = msgspec.json.Decoder().decode


def parse_key(field: str, key: str) -> bytes:
    """Return the bytes of a key. Raises Malformed."""
    if not (key.isascii() and key.isprintable() and 2 < len(key) <= bounds.KEY_BYTES):
        problem = bounds.name_problem(key, bounds.KEY_BYTES)
        if problem is not None:
            raise Malformed(f"{field} {problem}", field=field, allowed=KEY_ALLOWED)
    return key.encode()


def parse_prefix(field: str, prefix: str) -> Span:
    """Return the span of a prefix, which may be empty. Raises Malformed."""
    return Span.of_prefix(
        prefix.encode() if prefix in ("", ".", "..") else parse_key(field, prefix)
    )


def parse_value(value: Any, data: bytes | None) -> tuple[bytes, bool]:
    """Return the bytes to store for the fields `value` and `data`, and whether they are JSON.

    Raises:
        Malformed: the request has both fields or neither, or the value is invalid.
    """
    if (value is msgspec.UNSET) == (data is None):
        problem = "is missing" if data is None else "and data exclude each other"
        raise Malformed(f"value {problem}", field="value", allowed=f"{VALUE_ALLOWED}, or data")
    field, stored = "data", data
    if stored is None:
        field, stored = "value", to_json(_checked(value))
    if len(stored) > bounds.VALUE_BYTES:
        raise Malformed(
            f"{field} has {len(stored)} bytes, at most {bounds.VALUE_BYTES} are allowed",
            field=field,
            limit=bounds.VALUE_BYTES,
            allowed=VALUE_ALLOWED if data is None else DATA_ALLOWED,
        )
    return stored, data is None


def _checked(value: Any) -> Any:
    """Validate a JSON value. MessagePack may need 9 bytes for a number that has 4 in JSON."""
    if type(value) is str:  # the decoders return only valid text
        return value
    return fields.any_value("value", value, 3 * bounds.VALUE_BYTES)


def is_json(stored: bytes) -> bool:
    """Return whether bytes from another protocol are a value that this API could have stored."""
    if stored and stored[0] in _JSON_STARTS:
        with suppress(ValueError, RecursionError, Malformed):
            _checked(_from_json(stored))
            return True
    return False


def as_text(key: bytes) -> str | None:
    """Return a key as text; None if it is not UTF-8, which only etcd's protocol allows."""
    text = text_start(key)
    return text if key.isascii() or len(text.encode()) == len(key) else None


def view(context: AppContext, key: str, entry: Entry, *, values: bool = True) -> schemas.KeyEntry:
    """Return the API form of a key."""
    shown: schemas.KeyEntry = {"key": key, "version": entry.version, "created": entry.created}
    if not values:
        shown["size"] = len(entry.value)
    elif entry.is_json:
        shown["value"] = _from_json(entry.value)
    else:
        shown["data"] = entry.value
    if entry.session:
        shown["session"] = entry.session
    if entry.expires:
        shown["expires_in"] = seconds_left(context, entry.expires - context.machine.clock)
    return shown
