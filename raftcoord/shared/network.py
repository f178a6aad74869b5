"""Parsers that clients and nodes share: addresses and the header Retry-After."""

import re
from collections.abc import Mapping
from datetime import UTC
from email.message import Message
from email.utils import parsedate_to_datetime
from typing import Final

_SECONDS: Final = re.compile(r"[0-9]+(\.[0-9]+)?")
_PORT: Final = re.compile(r"[0-9]{1,5}")


def split_address(address: str) -> tuple[str, int | None]:
    """Split "host:port". An IPv6 address may be in brackets, which are removed.

    The host is empty if there is no colon. The port is None unless it is a number up to 65535.
    """
    host, _, port = address.rpartition(":")
    is_port = _PORT.fullmatch(port) and int(port) <= 65535
    return host.removeprefix("[").removesuffix("]"), int(port) if is_port else None


def retry_after(headers: Mapping[str, str] | Message, now: float, longest: float) -> float:
    """Return the seconds that a response asks to wait (RFC 9110 §10.2.3); 0 if it names none.

    Args:
        now: Unix time. The response's `Date` takes precedence, as the two clocks may differ.
        longest: upper bound of the result.
    """
    value = str(headers.get("Retry-After", "")).strip()
    if _SECONDS.fullmatch(value):
        return min(float(value), longest)
    until = _unix_time(value)
    if until is None:
        return 0.0
    return min(max(until - (_unix_time(str(headers.get("Date", ""))) or now), 0.0), longest)


def _unix_time(http_date: str) -> float | None:
    try:
        moment = parsedate_to_datetime(http_date)
    except (ValueError, OverflowError):
        return None
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
