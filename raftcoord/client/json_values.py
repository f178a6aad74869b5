"""The one rule for a program's values: they consist of JSON's own types.

The encoders accept more, but a `Decimal` or a UUID comes back as a str, and a set as a list. Keys
reject such a value. In `meta`, results and elections' values, it is sent as the encoder converts
it, with a warning. Bytes, NaN, infinities and keys that are numbers are rejected everywhere.
"""

from __future__ import annotations

import logging
import math
import warnings
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from raftcoord.client.runtime import interpreter
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

MAX_DEPTH: Final = 16
BINARY: Final = (bytes, bytearray, memoryview)
MAX_SHOWN: Final = 1_024
"""Warnings that are remembered as shown. Their texts have a program's keys, which may be ids."""
_INTEGERS: Final = range(-(1 << 63), 1 << 64)
"""The integers that MessagePack can encode."""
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


def copy_json(value: object, report: Callable[[Mismatch], None], path: Path = ()) -> Any:
    """Return a copy that has only JSON's own types.

    Args:
        report: called for each part that JSON cannot hold. If it returns, the copy is incomplete.

    Raises:
        TooDeep: the value has more than `MAX_DEPTH` levels.
        Malformed: a str has a lone surrogate.
    """
    if _is_plain(value):
        return value
    if isinstance(value, str):
        return arguments.name("value", value)
    if isinstance(value, int):
        if int(value) in _INTEGERS:
            return int(value)
        mismatch = Mismatch(path, value, "is an integer of more than 64 bits", "store it as a str")
    elif isinstance(value, float):
        if math.isfinite(value):
            return float(value)
        mismatch = Mismatch(path, value, f"is {value}, which JSON cannot hold", "use None or a str")
    elif not isinstance(value, _CONTAINERS):
        problem = f"has the type {type(value).__name__}, which JSON cannot hold"
        mismatch = Mismatch(path, value, problem, _advice(value))
    elif len(path) >= MAX_DEPTH:
        raise TooDeep
    elif type(value) is not list and isinstance(value, _OBJECTS):
        return _copy_object(value, report, path)
    else:
        return [
            item if _is_plain(item) else copy_json(item, report, (*path, at))
            for at, item in enumerate(value)
        ]
    report(mismatch)
    return None


def _is_plain(value: Any) -> bool:
    """Return True for the usual scalars, which need neither a copy nor a path for a report."""
    kind = type(value)
    if kind is str:
        return str.isascii(value)
    if kind is int:
        return value in _INTEGERS
    if kind is float:
        return math.isfinite(value)
    return kind is bool or value is None


def _copy_object(
    value: Mapping[Any, Any], report: Callable[[Mismatch], None], path: Path
) -> dict[str, Any]:
    copy = {}
    for name, item in value.items():
        if type(name) is str and name.isascii():
            key = name
        elif isinstance(name, str):
            key = arguments.name("value", name)
        else:
            key = arguments.shown(name)
            problem = f"has the {type(name).__name__} key {key}"
            report(Mismatch(path, name, problem, "JSON's keys are str", is_key=True))
        copy[key] = item if _is_plain(item) else copy_json(item, report, (*path, key))
    return copy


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
