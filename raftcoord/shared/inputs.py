"""Text as people save and type it: the encodings of files, TOML, booleans, and numbers with units.

This module imports only the standard library, because the local cluster uses it.
"""

import json
import re
import unicodedata
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation
from typing import Any, Final

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
"""The name of a node or a cluster."""
BOOLEANS: Final[Mapping[str, bool]] = {
    **dict.fromkeys(("true", "1", "yes", "on"), True),
    **dict.fromkeys(("false", "0", "no", "off"), False),
}
"""The words for true and false in a setting, in lower case."""
_LOOKALIKES: Final = ("Zs", "Cf", "Pd", "Pi", "Pf")
"""Unicode categories of spaces, invisible characters, dashes and curly quotes."""
_SECONDS: Final = {"": 1, "ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_BYTES: Final = {
    **dict.fromkeys(("", "b"), 1),
    **{unit: 1000**power for power, unit in enumerate(("kb", "mb", "gb", "tb"), 1)},
    **{
        prefix + suffix: 1024**power
        for power, prefix in enumerate("kmgt", 1)
        for suffix in ("ib", "i", "")
    },
}
"""MB is decimal and MiB binary. A bare M is binary as in Docker, and Mi as in Kubernetes."""
_NUMBER: Final = re.compile(r"([-+]?[0-9.]{1,30}(?:e[-+]?[0-9]{1,3})?)\s*([a-z]*)", re.IGNORECASE)
"""The lengths are bounded because Python cannot print integers of more than 4,300 digits, which
would break the error message.
"""
_TERM: Final = re.compile(r"([0-9.]{1,30}[a-df-z]+) *", re.IGNORECASE)
"""One term of a duration such as 1h30m. An `e` would begin an exponent."""


def decode(data: bytes) -> str:
    """Return the text of a file, without a byte order mark.

    Windows PowerShell's `>` writes UTF-16, and many editors begin UTF-8 with a byte order mark.

    Raises:
        ValueError: the bytes are not Unicode; the message names the line.
    """
    try:
        return data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        problem = f"line {line} is not {error.encoding.upper()}"
        raise ValueError(f"{problem}; save the file as UTF-8") from error


def unquoted(text: str) -> str:
    """Strip spaces and surrounding quotes, which `docker run --env-file` leaves in place."""
    text = text.strip()
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        return text[1:-1].strip()
    return text


def parse_toml(data: bytes) -> dict[str, Any]:
    """Parse the content of a TOML file. Raises ValueError, which names the line."""
    import tomllib  # most commands read no TOML

    text = re.sub(r"\r\n?", "\n", decode(data))
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{error}{_lookalike_hint(text, str(error))}") from error


def _lookalike_hint(text: str, error: str) -> str:
    """Return a hint if the line of a syntax error has a character that only looks like ASCII.

    Such characters are common in text copied from web pages.
    """
    found = re.search(r"at line (\d+)", error)
    if found is None:
        return ""
    line = text.split("\n")[int(found[1]) - 1]
    odd = next(
        (one for one in line if one > "~" and unicodedata.category(one) in _LOOKALIKES), None
    )
    return "" if odd is None else f"; the line contains a {unicodedata.name(odd, repr(odd))}"


def parse_duration(text: str) -> float | None:
    """Return the seconds of a duration such as 90, 500ms or 1h30m; None if it is not one."""
    text = text.strip()
    terms = [text] if _TERM.sub("", text) or not text else _TERM.findall(text)
    total = Decimal(0)
    for term in terms:
        if (seconds := _number(term, _SECONDS)) is None:
            return None
        total += seconds
    return float(total)


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit of which it has at least two."""
    for size, unit in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{seconds // size:.0f} {unit}"
    return f"{seconds:.0f} s"


def parse_size(text: str) -> int | None:
    """Return the whole bytes of a size such as 4096, 300MB or 1.5GiB; None if it is not one."""
    size = _number(text.strip(), _BYTES)
    # Part of a byte must not become 0, which often stands for "no limit".
    return None if size is None or 0 < abs(size) < 1 else int(size)


def _number(text: str, units: Mapping[str, float]) -> Decimal | None:
    found = _NUMBER.fullmatch(text)
    if found is None or found[2].lower() not in units:
        return None
    try:
        return Decimal(found[1]) * Decimal(str(units[found[2].lower()]))
    except InvalidOperation:
        return None
