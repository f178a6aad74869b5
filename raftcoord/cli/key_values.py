"""Conversion between the values of keys and a shell's arguments, files and output."""

import json
import math
import os
import re
import sys
from contextlib import suppress
from typing import Any, BinaryIO, Final

import click

from raftcoord import inputs
from raftcoord.cli.common import warn
from raftcoord.errors import printable, printable_json

FORMATS: Final = ("json", "text", "bytes")
MAX_INPUT: Final = 4 << 20
"""Bytes read from a file. Indented JSON can be many times as large as the stored value."""
_INTEGERS: Final = range(-(1 << 63), 1 << 64)
"""The integers that MessagePack has."""
_JSON_SUFFIXES: Final = (".json", ".jsonc", ".json5")
_COMMENTS: Final = re.compile(r"(?:[\s\ufeff]+|(?://|#)[^\r\n]*|/\*.*?\*/)*", re.DOTALL)
_JSON_START: Final = re.compile(r"""\{|\[\s*(?:$|[-0-9"'{\[/]|true|false|null)""")
"""An object, or an array with a plausible first element: an INI file begins with a bracket too."""


def from_argument(argument: str, form: str | None) -> Any:
    """Return the value of an argument, in one of `FORMATS` or, for None, the one that fits."""
    data = os.fsencode(argument)
    text = _decode(data, form)
    return _checked(data if text is None else _parse(text, form), form, is_json_file=False)


def from_file(file: BinaryIO, form: str | None, *, may_be_empty: bool) -> Any:
    """Do the same for the content of a file. Text loses a byte order mark and one final newline."""
    data = file.read(MAX_INPUT + 1)
    if len(data) > MAX_INPUT:
        raise click.UsageError(f"The input has over {MAX_INPUT >> 20} MiB, too much for a value.")
    if not (data or may_be_empty):
        raise click.UsageError("There is no VALUE and no input. For an empty value, pass ''.")
    value: Any = data
    if (text := _decode(data, form)) is not None:
        newline = "\r\n" if text.endswith("\r\n") else "\n"
        value = _parse(text.removeprefix("\ufeff").removesuffix(newline), form)
    is_json_file = str(getattr(file, "name", "")).lower().endswith(_JSON_SUFFIXES)
    return _checked(value, form, is_json_file=is_json_file)


def _decode(data: bytes, form: str | None) -> str | None:
    """Return the text of the input, or None if it is to be stored as bytes."""
    if form == "bytes" or (form is None and b"\0" in data):
        return None
    if form != "json":  # text may have zero bytes, which `inputs.decode` takes for UTF-16
        with suppress(UnicodeDecodeError):
            return data.decode()
    if form is None:
        return None
    try:
        return inputs.decode(data)
    except ValueError as error:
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


def _checked(value: Any, form: str | None, *, is_json_file: bool) -> Any:
    """Return the value, after a warning if its guessed format is probably not the intended one."""
    if form is None and isinstance(value, str) and (is_json_file or _resembles_json(value)):
        # The user probably meant JSON. Parsing it only decides which warning helps.
        try:
            _load(value)
        except (ValueError, RecursionError) as error:
            warn(f"the value is not valid JSON and counts as text (--as text confirms it): {error}")
        else:
            warn("the value counts as text (--as text confirms it); --as json stores it as JSON")
    elif form is None and isinstance(value, bytes):
        encoding = inputs.encoding_of(value)
        text = value.decode(encoding, errors="replace")
        is_json = is_json_file or _resembles_json(text)
        if encoding.startswith("utf-8"):
            problem = "has zero bytes" if b"\0" in value else "is not UTF-8"
            remedy = "for JSON, save it as UTF-8"
        else:
            problem = f"is {encoding[:6].upper()}"
            remedy = f"--as {'json' if is_json else 'text'} converts it"
        # Windows PowerShell writes text as UTF-16 with a byte order mark. Binary data can begin
        # with the same bytes, so warn only if the rest is readable.
        has_mark = encoding in ("utf-16", "utf-32")
        if is_json or (has_mark and "".join(text.split()).isprintable() and "\ufffd" not in text):
            warn(f"the value {problem} and counts as bytes (--as bytes confirms it); {remedy}")
    return value


def _resembles_json(text: str) -> bool:
    """Return whether text is like a JSON object or array, even one that is cut off or commented."""
    comments = _COMMENTS.match(text)
    assert comments is not None, "the pattern matches the empty text"
    rest = text[comments.end() :].rstrip()
    return bool(_JSON_START.match(rest)) or (rest.startswith("[") and rest.endswith("]"))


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
