"""The one rule for a program's values: they consist of JSON's own types.

The encoders accept more, but a `Decimal` or a UUID comes back as a str, and a set as a list. Keys
reject such a value. In `meta`, results and elections' values, it is sent as the encoder converts
it, with a warning. Bytes, NaN, infinities and keys that are numbers are rejected everywhere.
"""

from __future__ import annotations

import logging
import math
import warnings
from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from types import NoneType
from typing import Any, Final, NamedTuple

import msgspec

from raftcoord.client.runtime import interpreter
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

MAX_DEPTH: Final = 16
BINARY: Final = (bytes, bytearray, memoryview)
MAX_SHOWN: Final = 1_024
"""Warnings that are remembered as shown. Their texts have a program's keys, which may be ids."""
MIN_INTEGER: Final = -(1 << 63)
MAX_INTEGER: Final = (1 << 64) - 1
"""With `MIN_INTEGER`, the limits of the integers that MessagePack can encode."""
_SCALARS: Final = (str, int, float, NoneType)
_OBJECTS: Final = (dict, Mapping)
_CONTAINERS: Final = (list, tuple, *_OBJECTS)
"""The types that become arrays or objects. `Mapping` is last, because checking for it is slow."""
NOT_ENCODABLE: Final = (TypeError, ValueError, OverflowError, RecursionError)
_shown: dict[Any, Any] = {}
_log = logging.getLogger("raftcoord.sagas")

Path = tuple[str | int, ...]
"""Keys and indexes that lead to a part of a value."""
Convert = Callable[[Any], Any]
"""Function that returns a value as its receiver gets it."""


class TooDeep(ValueError):
    """A value is nested deeper than `MAX_DEPTH`, or contains itself."""


class Mismatch(NamedTuple):
    """A part of a value that JSON cannot hold.

    Attributes:
        problem: what is wrong, as the rest of a sentence that begins with the part's name.
        advice: what to do.
        is_key: `part` is a key of the dict at `path`.
    """

    path: Path
    part: object
    problem: str
    advice: str
    is_key: bool = False

    def describe(self, field: str) -> str:
        """Return a sentence such as `meta['price'] has the type Decimal, …`."""
        place = "".join(f"[{arguments.shown(step)}]" for step in self.path)
        return f"{field}{place} {self.problem}"


def copy_json(value: Any, report: Callable[[Mismatch], None], path: Path = ()) -> Any:
    """Return a copy that has only JSON's own types.

    Args:
        report: called for each part that JSON cannot hold. If it returns, the copy is incomplete.

    Raises:
        TooDeep: the value has more than `MAX_DEPTH` levels.
        Malformed: a str has a lone surrogate.
    """
    kind = type(value)
    # Exact types come first, and the usual scalars need no call: a value can have 100,000 parts.
    if kind is not dict and kind is not list and not _is_container(value):
        return _copy_scalar(value, report, path)
    if len(path) >= MAX_DEPTH:
        raise TooDeep
    parts: Iterable[tuple[Any, Any]]
    copy: Any
    if kind is dict or (kind is not list and isinstance(value, _OBJECTS)):
        parts = value.items()
        copy = {}
        is_object = True
    else:
        copy = list(value)
        parts = enumerate(copy)
        is_object = False
    for name, item in parts:
        key = name
        if is_object and not (type(name) is str and name.isascii()):
            key = _copy_key(name, report, path)
        kind = type(item)
        if (
            (kind is str and item.isascii())
            or (kind is int and MIN_INTEGER <= item <= MAX_INTEGER)
            or (kind is float and math.isfinite(item))
            or kind is bool
            or item is None
        ):
            copy[key] = item
        else:
            copy[key] = copy_json(item, report, (*path, key))
    return copy


def _is_container(value: object) -> bool:
    return not isinstance(value, _SCALARS) and isinstance(value, _CONTAINERS)


def _copy_scalar(value: object, report: Callable[[Mismatch], None], path: Path) -> Any:
    if value is None or type(value) is bool:
        return value
    if isinstance(value, str):
        return arguments.name("value", value)
    if isinstance(value, int):
        if MIN_INTEGER <= int(value) <= MAX_INTEGER:
            return int(value)
        mismatch = Mismatch(path, value, "is an integer of more than 64 bits", "store it as a str")
    elif isinstance(value, float):
        if math.isfinite(value):
            return float(value)
        mismatch = Mismatch(path, value, f"is {value}, which JSON cannot hold", "use None or a str")
    else:
        problem = f"has the type {type(value).__name__}, which JSON cannot hold"
        mismatch = Mismatch(path, value, problem, _advice(value))
    report(mismatch)
    return None


def _copy_key(name: object, report: Callable[[Mismatch], None], path: Path) -> str:
    if isinstance(name, str):
        return arguments.name("value", name)
    key = arguments.shown(name)
    problem = f"has the {type(name).__name__} key {key}"
    report(Mismatch(path, name, problem, "JSON's keys are str", is_key=True))
    return key


def _advice(value: object) -> str:
    if isinstance(value, BINARY):
        return "encode it as a str, or store it as a key of its own"
    if isinstance(value, Set):
        return "convert it with sorted()"
    if hasattr(value, "isoformat"):
        return "convert it with isoformat()"
    if type(value).__name__ in ("Decimal", "UUID"):
        return "convert it with str(), and back where you read it"
    return "convert it to a dict, list, str or number"


def through_msgpack(value: Any) -> Any:
    """Return a field of a request as a node decodes it."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))


def through_json(value: Any) -> Any:
    """Return a result as later steps get it."""
    return msgspec.json.decode(msgspec.json.encode(value))


def reject_changes(field: str, value: object) -> None:
    """Raise WrongType for a part that JSON would change: bytes, NaN, infinity or a numeric key.

    A value that cannot be encoded at all passes. The caller rejects it when it encodes it.
    """
    found: list[Mismatch] = []
    with suppress(Malformed, *NOT_ENCODABLE):
        copy_json(msgspec.to_builtins(value, builtin_types=BINARY), found.append)
    for mismatch in found:
        if mismatch.is_key or isinstance(mismatch.part, (*BINARY, float)):
            text = f"{mismatch.describe(field)}: {mismatch.advice}"
            raise arguments.WrongType(text, field=field, allowed="a JSON value")


def check_value(field: str, value: object, convert: Convert = through_msgpack) -> None:
    """Warn of each type in a value that arrives as another. Call it in the program's thread.

    Raises:
        WrongType: a part is not converted, so that a node would reject it without naming it.
    """
    for text in _conversions(field, value, convert):
        _warn(text)


def warn_of_result(participant: str, result: object, convert: Convert = through_json) -> None:
    """Warn of the conversions in a result, but never raise: the participant's work is done."""
    for text in _conversions("result", result, convert):
        try:
            _warn(f"{participant}: {text}")
        except UserWarning as error:  # the program has made warnings errors
            _log.error("%s", str(error))


def _conversions(field: str, value: object, convert: Convert) -> list[str]:
    """Describe the first conversion of each type. Raises WrongType as `check_value` does."""
    first: dict[tuple[type, bool], Mismatch] = {}
    unconverted: list[Mismatch] = []

    def note(mismatch: Mismatch) -> None:
        first.setdefault((type(mismatch.part), mismatch.is_key), mismatch)

    try:
        copy_json(value, note)
        if first:
            copy_json(convert(value), unconverted.append)
    except (Malformed, *NOT_ENCODABLE):
        return []  # the caller rejects or drops it when it encodes it
    if unconverted:
        text = f"{unconverted[0].describe(field)}: {unconverted[0].advice}"
        raise arguments.WrongType(text, field=field, allowed="a JSON value")
    return [_describe(field, mismatch, convert) for mismatch in first.values()]


def _describe(field: str, mismatch: Mismatch, convert: Convert) -> str:
    (arrived,) = convert({mismatch.part: None} if mismatch.is_key else [mismatch.part])
    kind = type(arrived).__name__
    return f"{mismatch.describe(field)}, and arrives as {kind}: {mismatch.advice}"


def _warn(text: str) -> None:
    if len(_shown) > MAX_SHOWN:
        _shown.clear()
    warnings.warn_explicit(text, UserWarning, *interpreter.program_line(), _shown)
