"""Conversion between the values of keys and a shell's arguments, files and output."""

import json
import math
import os
import sys
from typing import Any, BinaryIO, Final

import click

from raftcoord.errors import printable, printable_json
from raftcoord.shared import inputs

FORMATS: Final = ("json", "text", "bytes")
MAX_INPUT: Final = 4 << 20
"""Bytes read from a file. Indented JSON can be many times as large as the stored value."""
_INTEGERS: Final = range(-(1 << 63), 1 << 64)
"""The integers that MessagePack has."""


def from_argument(argument: str, form: str | None) -> Any:
    """Return the value of an argument, in one of `FORMATS` or, for None, the one that fits."""
    return from_bytes(os.fsencode(argument), form)


def from_bytes(data: bytes, form: str | None) -> Any:
    """Do the same for bytes. Raises UsageError if they do not have the format."""
    text = _decode(data, form)
    return data if text is None else _parse(text, form)


def from_file(file: BinaryIO, form: str | None, *, may_be_empty: bool) -> Any:
    """Do the same for the content of a file. Text loses a byte order mark and one final newline."""
    data = file.read(MAX_INPUT + 1)
    if len(data) > MAX_INPUT:
        raise click.UsageError(f"The input has over {MAX_INPUT >> 20} MiB, too much for a value.")
    if not (data or may_be_empty):
        raise click.UsageError("There is no VALUE and no input. For an empty value, pass ''.")
    if form is None and str(getattr(file, "name", "")).lower().endswith(".json"):
        _require_json(data)
    if (text := _decode(data, form)) is None:
        return data
    newline = "\r\n" if text.endswith("\r\n") else "\n"
    return _parse(text.removeprefix("\ufeff").removesuffix(newline), form)


def _require_json(data: bytes) -> None:
    try:
        _load(inputs.decode(data))
    except (ValueError, RecursionError) as error:
        raise click.UsageError(
            f"The file is named *.json, but is not valid JSON: {error}."
            " Correct it, or store it with --as text or --as bytes."
        ) from None


def _decode(data: bytes, form: str | None) -> str | None:
    """Return the text of the input, or None if it is to be stored as bytes."""
    if form == "bytes" or (form is None and b"\0" in data):
        return None
    try:
        # Binary data can begin like UTF-16, so only a chosen format converts that.
        return data.decode() if form is None else inputs.decode(data)
    except ValueError as error:
        if form is None:
            return None
        raise click.UsageError(f"The value is not text: {error}, or use --as bytes.") from None


def _parse(text: str, form: str | None) -> Any:
    if form == "text":
        return text
    try:
        value = _load(text)
    except (ValueError, RecursionError) as error:
        if form == "json":
            raise click.UsageError(f"The value is not valid JSON: {error}") from None
        return text
    # A version such as 1.10 is a JSON number too, but would come back as 1.1.
    is_json = form == "json" or isinstance(value, dict | list) or as_line(value) == text
    return value if is_json else text


def _load(text: str) -> Any:
    return json.loads(text, parse_int=_integer, parse_float=_float, parse_constant=_float)


def _integer(text: str) -> int:
    if (number := int(text)) not in _INTEGERS:
        raise ValueError(f"{text:.40} has more than 64 bits")
    return number


def _float(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError(f"{text:.40} is not a finite number")
    return number


def as_line(value: Any) -> str:
    """Return a value as one printable line. Bytes that are not UTF-8 appear as escapes."""
    if isinstance(value, bytes):
        return printable(value.decode(errors="backslashreplace"))
    if isinstance(value, str):
        return printable(value)
    return printable_json(json.dumps(value, ensure_ascii=False))


def print_value(value: Any) -> None:
    """Print a value: unchanged for a pipe or a file, and with escapes for a terminal."""
    if not isinstance(value, str | bytes):
        value = as_line(value)
    data = value if isinstance(value, bytes) else f"{value}\n".encode()
    if not sys.stdout.isatty():
        click.echo(data, nl=False)  # as bytes: click would remove colour codes from text
        return
    for line in data.removesuffix(b"\n").split(b"\n"):
        click.echo("\t".join(map(as_line, line.split(b"\t"))))
