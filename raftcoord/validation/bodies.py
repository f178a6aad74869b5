"""Request bodies: a struct declares each field once, with its type and its allowed values.

    class _Refresh(Fields):
        owner: fields.Name
        ttl: Annotated[Milliseconds | None, fields.seconds(1, LockBounds.LOCK_TTL)] = None

Decoding, validation, error messages and /openapi.json all follow from that. Each field also needs a
meaning; see `meanings`.
"""

import re
from codecs import BOM_UTF8
from collections.abc import Callable
from functools import cache
from itertools import compress
from operator import is_not
from typing import Annotated, Any, Generic, NoReturn, TypeVar, cast, get_args, get_origin

import msgspec

from raftcoord.errors import Malformed
from raftcoord.validation import fields

LARGE_BODY = 64 << 10
"""Bytes above which the sizes of the fields are checked before they are decoded."""
MAX_LIST = 20_000
"""Entries above which a list is not decoded. Each route has a lower limit, and a better error."""
MAX_QUOTED = 200
"""Maximum number of characters of client input that an error quotes."""

_T = TypeVar("_T")
_AT = re.compile(r" - at (?:`key` in )?`\$\.?(.*)`$")
_NAMED = re.compile(r"(?:unknown|required) field `([^`]*)`")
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
_FREE_FORM = {Any: "value", dict[str, Any] | None: "object"}
"""Types of the fields that take arbitrary JSON, and their names in errors."""
_BOUNDED_LIST: Any = Annotated[list[msgspec.Raw], msgspec.Meta(max_length=MAX_LIST)] | None
_values: Callable[[Any], tuple[Any, ...]] = msgspec.structs.astuple


class Fields(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    pass  # without a docstring, which /openapi.json would show as the description of empty bodies


class Body(Generic[_T]):
    """Decoder for one type of request body, in JSON or MessagePack.

    Args:
        schema: the struct to decode into.
        default: description of the allowed values of the fields without `fields.Allowed`.

    Attributes:
        allowed: description of each field's allowed values, for errors and /openapi.json.
    """

    def __init__(self, schema: type[_T], default: str = "") -> None:
        self.schema = schema
        self.allowed: dict[str, str] = {}
        self._json = msgspec.json.Decoder(schema)
        self._msgpack = msgspec.msgpack.Decoder(schema)
        self._checks: list[tuple[str, fields.Check | None]] = []
        self._unchecked: list[Any] = []
        self._free_form: dict[str, tuple[str, int]] = {}
        outline: list[tuple[str, Any, Any]] = []
        for field in msgspec.structs.fields(cast(type[msgspec.Struct], schema)):
            kind, allowed = _split(field.type)
            allowed = allowed or fields.Allowed(default)
            self.allowed[field.name] = allowed.text
            self._checks.append((field.name, allowed.check))
            # An empty default needs neither a check nor a conversion.
            is_final = allowed.check is None or field.default in (None, 0, ())
            self._unchecked.append(field.default if is_final else msgspec.NODEFAULT)
            if kind in _FREE_FORM:
                self._free_form[field.name] = _FREE_FORM[kind], allowed.size
                outline.append((field.name, msgspec.Raw, msgspec.Raw()))
            elif _is_list(kind):
                outline.append((field.name, _BOUNDED_LIST, None))
        self._outline = msgspec.defstruct("Outline", outline)

    def decode(self, data: bytes, *, msgpack: bool) -> _T:
        """Decode and check a body. Raises Malformed, naming the field and its allowed values."""
        if not msgpack:
            data = data.removeprefix(BOM_UTF8)  # added by editors (RFC 8259 §8.1)
        try:
            if len(data) > LARGE_BODY:
                self._check_sizes(data, msgpack=msgpack)
            if msgpack:
                body = self._msgpack.decode(data or b"\x80")
            else:
                body = self._json.decode(data or b"{}")
        except msgspec.ValidationError as error:
            self._reject(str(error))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            kind = "MessagePack" if msgpack else "JSON"
            raise Malformed(
                f"the body is not {kind}: {error}", field="body", allowed=f"a {kind} object"
            ) from None
        except RecursionError:
            raise Malformed(
                "the body is nested too deep", field="body", allowed="less nesting"
            ) from None
        for name, check in compress(self._checks, map(is_not, _values(body), self._unchecked)):
            if check and (value := getattr(body, name)) is not None:
                setattr(body, name, check(name, value))
        return body

    def _check_sizes(self, data: bytes, *, msgpack: bool) -> None:
        """Reject oversized lists and free-form fields: a megabyte decodes to a million objects."""
        decode = msgspec.msgpack.decode if msgpack else msgspec.json.decode
        outline = decode(data, type=self._outline)
        for field, (kind, limit) in self._free_form.items():
            value = bytes(getattr(outline, field))
            if fields.is_far_too_large(value, limit, msgpack=msgpack):
                problem = f"has {len(value)} bytes, at most {limit} are allowed as MessagePack"
                raise fields.bad_value(field, problem, kind, limit)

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


@cache
def body_of(schema: type[_T]) -> Body[_T]:
    """Return the decoder of a struct, which several routes may share."""
    return Body(schema)


def _split(annotation: Any) -> tuple[Any, fields.Allowed | None]:
    """Return the type in a field's annotation, and its allowed values."""
    if get_origin(annotation) is not Annotated:
        return annotation, None
    kind, *extras = get_args(annotation)
    return kind, next((one for one in extras if isinstance(one, fields.Allowed)), None)


def _is_list(annotation: Any) -> bool:
    """Return whether a type is a list or tuple, or an optional one."""
    return any(get_origin(one) in (list, tuple) for one in (annotation, *get_args(annotation)[:1]))


def _in_words(quoted: re.Match[str]) -> str:
    """Translate a msgspec type such as `float | null` into words such as "a number"."""
    types = quoted[1].removesuffix(" | null").split(" | ")
    return " or ".join(_WORDS.get(one, one) for one in types)
