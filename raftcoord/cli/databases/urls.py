"""Splits database URLs as they appear in settings, where a password is often not percent-encoded.

`urlsplit` would end a password at its first `/`, `?` or `#`, and libpq at its first `@`. The rest
would become a host or a database name, and appear in an error message. Here the password ends at
the first `@` after which hosts, a database name and options follow in valid syntax. A URL that
follows RFC 3986 thus keeps its meaning.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from raftcoord.cli.databases.base import invalid

ENCODING_ADVICE: Final = "in a password, write @ as %40, / as %2F, ? as %3F and & as %26"

_MAX_SECONDS: Final = 86_400
_SCHEME: Final = re.compile(r"\s*((?:jdbc:)?[a-z][\w.-]*)(?:\+[\w.+-]*)?://", re.I | re.A)
_HOST: Final = r"(?:\[[^\[\]@/]+\]|[^\[\]:@/?#,\s]*)(?::[0-9]*)?"
_OPTION: Final = r"[\w.%-]+=[^&]*"
_ADDRESS: Final = re.compile(
    rf"(?P<hosts>{_HOST}(?:,{_HOST})*)(?:/(?P<path>[^/?]*))?"
    rf"(?:\?(?P<query>(?:{_OPTION}(?:&{_OPTION})*&?)?))?"
)
# The lookahead keeps an `@` in the value of an option from ending a password.
_CREDENTIALS: Final = re.compile(r"(?!.*/.*\?[\w-]+=)([^:/?]*)(?::(.*))?", re.S)
_SECRET: Final = re.compile(r"(?:password|passwd|pwd)\s*=|:/.*:.*@", re.I | re.S)


@dataclass(frozen=True, repr=False)
class Url:
    """What follows the scheme in the URL of a database server.

    Attributes:
        user, password, database: decoded; empty if absent.
        address: everything after the credentials, as given.
        hosts: `host:port`, or several with commas, as given.
        options: decoded names and values, in their order.
    """

    user: str
    password: str
    address: str
    hosts: str
    database: str
    options: dict[str, str]

    def is_ambiguous(self, known: Collection[str]) -> bool:
        """Return whether the password might extend to a later `@`, given the known options."""
        before_query, _, query = self.address.partition("?")
        unknown = (each for each in query.split("&") if each.partition("=")[0] not in known)
        return "@" in before_query or any("@" in each for each in unknown)


def split_scheme(dsn: str) -> tuple[str | None, str]:
    """Return the scheme in lower case without its `+driver`, and the rest; None if it is no URL."""
    found = _SCHEME.match(dsn)
    if found is None:
        return None, dsn
    return found[1].lower(), dsn[found.end() :].rstrip()


def parse(rest: str) -> Url | None:
    """Split the text after `://`. Return None if no choice of the password makes it valid."""
    # An `@` before the first slash always ends credentials, so `app:12?a=b@db` has no port 12.
    if "@" not in rest.partition("/")[0] and (address := _ADDRESS.fullmatch(rest)):
        return _url(user="", password="", address=address)
    for at in re.finditer("@", rest):
        credentials = _CREDENTIALS.fullmatch(rest[: at.start()])
        address = _ADDRESS.fullmatch(rest[at.end() :])
        if credentials and address:
            return _url(user=credentials[1], password=credentials[2] or "", address=address)
    return None


def _url(*, user: str, password: str, address: re.Match[str]) -> Url:
    return Url(
        user=decode(user),
        password=decode(password),
        address=address[0],
        hosts=address["hosts"],
        database=decode(address["path"] or ""),
        options=parse_options(address["query"] or ""),
    )


def parse_options(query: str) -> dict[str, str]:
    """Return the options of a query. As in libpq, `+` stands for itself."""
    pairs = (each.partition("=") for each in query.split("&") if each)
    return {decode(name): decode(value) for name, _, value in pairs}


def decode(text: str) -> str:
    """Undo percent-encoding. A text that would not become UTF-8 was not encoded."""
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:
        return text


def has_secret(text: str) -> bool:
    """Return whether a text seems to contain a password, as an option or in a URL."""
    return _SECRET.search(text) is not None


def check_options(options: Collection[str], known: Collection[str], *, quote: bool = True) -> None:
    """Raise Malformed for an unknown option.

    Args:
        quote: whether the message may name the option. It never names one that follows the option
            `password`, of which it may be the rest.
    """
    for name in options:
        if name not in known:
            hidden = f"has an unknown option, or a misread password ({ENCODING_ADVICE})"
            raise invalid(f"has the unknown option {name}" if quote else hidden, ", ".join(known))
        quote = quote and name != "password"


def seconds(options: Mapping[str, str], name: str, *, default: float) -> float:
    """Return the value of an option that is a timeout. Raises Malformed."""
    with suppress(ValueError):
        if 0 < (value := float(options.get(name, default))) <= _MAX_SECONDS:
            return value
    raise invalid(f"has an invalid {name}", f"seconds above 0, up to {_MAX_SECONDS}")
