"""Conversion of the durations and names that users pass.

The clients, the simple classes, the hash ring, the tooz driver and the command line all use these
functions, so an argument accepts the same types everywhere, and an error names the argument.
"""

import math
from typing import Any, Final

from raftcoord.errors import Malformed, redacted

SHOWN: Final = 60
"""Characters of a wrong value that an error message repeats."""
_CONVERTIBLE: Final = ("int", "UUID", "PosixPath", "WindowsPath")
"""Types for which `str()` is safe advice. For other objects, it may contain a memory address, so
that each process would lock another name, or it may mask a secret."""


class WrongType(Malformed, TypeError):
    """An argument has a type that cannot be converted. Fields: field, allowed."""


def seconds(
    option: str,
    value: Any,
    *,
    low: float = 0.0,
    high: float | None = None,
    positive: bool = False,
) -> float:
    """Return a duration in seconds.

    Args:
        option: name of the argument, for the error message.
        value: a number, a string that holds one, or a `datetime.timedelta`.
        low: least duration that is allowed.
        high: greatest duration that is allowed; infinity means that the caller may wait forever,
            None that any finite duration is allowed.
        positive: refuse 0 as well.

    Raises:
        WrongType: `value` has a type that holds no duration.
        Malformed: `value` is not a number, or out of bounds.
    """
    found = value
    if type(value) not in (int, float):
        if hasattr(value, "total_seconds"):  # a timedelta; the machine may not import datetime
            found = value.total_seconds()
        is_number = isinstance(found, str) or hasattr(found, "__float__")
        # False is 0, as in `wait=False`. True would be one second, which is surely a mistake.
        if found is True or not (is_number or hasattr(found, "__index__")):
            allowed = _allowed(low, high, positive=positive)
            message = f"{option} is {shown(value)}; allowed: {allowed}, as a number or a timedelta"
            raise WrongType(message, field=option, allowed=allowed)
    try:
        result = float(found)
    except (TypeError, ValueError, ArithmeticError):  # "10s", or an integer of 400 digits
        result = math.nan
    most = math.inf if high is None else high
    is_within = low <= result <= most and (result > 0 or not positive)
    if not is_within or (high is None and result == math.inf):
        allowed = _allowed(low, high, positive=positive)
        message = f"{option} is {shown(value)}; allowed: {allowed}"
        limit = {"limit": high} if high not in (None, math.inf) else {}
        raise Malformed(message, field=option, allowed=allowed, **limit)
    return result


def _allowed(low: float, high: float | None, *, positive: bool) -> str:
    is_bounded = high is not None and high != math.inf
    if positive:
        return "more than 0" + (f", up to {high:.12g} seconds" if is_bounded else " seconds")
    if is_bounded:
        return f"{low:g} to {high:.12g} seconds"
    return f"{low:g} or more seconds" + ("; infinity waits forever" if high == math.inf else "")


def text(option: str, value: Any) -> str:
    """Return a string, which may hold a secret. Raises WrongType."""
    if not isinstance(value, str):
        kind = "None" if value is None else type(value).__name__
        message = f"{option} must be a str, not {kind}"
        if isinstance(value, bytes | bytearray):
            message += ": decode it first"
        elif kind in _CONVERTIBLE:
            message += ": convert it with str()"
        raise WrongType(message, field=option, allowed="a str")
    return value


def name(option: str, value: Any) -> str:
    """Return a name or a key as a `str` that can be sent.

    Args:
        option: name of the argument, for the error message.
        value: the name. Only `str` is accepted: `7`, `"7"` and `b"7"` would otherwise be one key
            in one program and three in another.

    Raises:
        WrongType: `value` is not a `str`.
        Malformed: `value` has lone surrogates, which UTF-8 cannot encode.
    """
    found = text(option, value)
    try:
        found.encode()
    except UnicodeEncodeError:
        message = f"{option} {shown(found)} is not valid UTF-8"
        raise Malformed(message, field=option, allowed="a str without lone surrogates") from None
    return found if type(found) is str else str.__str__(found)  # an enum member formats otherwise


def shown(value: Any) -> str:
    """Return the beginning of a value's `repr` in ASCII, without any credential's secret."""
    try:
        found = redacted(ascii(value))
    except ValueError:  # an integer of more than sys.get_int_max_str_digits() digits
        found = f"<{type(value).__name__}>"
    return found if len(found) <= SHOWN else found[:SHOWN] + "..."
