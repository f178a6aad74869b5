"""Splits database URLs as SQLAlchemy does, so that one setting serves the application and `--dsn`.

SQLAlchemy allows a raw `/`, `?` or `#` in a password. `urlsplit` and libpq would end the password
there, and quote its rest in an error as a host or a database. So they get the URL only after the
credentials have been cut off.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from raftcoord.cli.databases.base import invalid

ENCODING_ADVICE: Final = "in a password, write @ as %40, / as %2F, ? as %3F, & as %26 and % as %25"

_MAX_SECONDS: Final = 86_400
_SCHEME: Final = re.compile(r"\s*((?:jdbc:)?[a-z][\w.-]*)(?:\+[\w.+-]*)?://", re.I | re.A)
# SQLAlchemy's pattern, except for the examples in the comments, whose `@` it would misread.
_CREDENTIALS: Final = re.compile(
    r"""
    (?P<user> [^:/@]*
        (?: @[^:/?]* (?! [^@/]* (?:\]|:[0-9]*) \?[\w-]+= ) )?  # app@db:5432?password=p@ss
    )
    (?: :
        (?! [^@]*/[^@]* \?[\w-]+= )                            # db:5432/shop?user=me@corp
        (?! [0-9]*/[^/?]* (?:\?[\w-]+=|\??$) )                 # db:5432/my@shop
        (?P<password> [^@]* (?:@[^/?]*)? )                     # app:p@ss@db/shop
    )? @
    """,
    re.VERBOSE,
)
_SECRET: Final = re.compile(r"(?:password|passwd|pwd)\s*=|:/.*:.*@", re.I | re.S)


@dataclass(frozen=True, repr=False)
class Url:
    """What follows the scheme in the URL of a database server.

    Attributes:
        user, password, database: decoded; empty if absent.
        address: everything after the credentials, as given.
        hosts: each decoded host, which may be empty, with its port.
        options: decoded names and values, in their order.
    """

    user: str
    password: str
    address: str
    hosts: list[tuple[str, int | None]]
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


def parse(rest: str, form: str) -> Url:
    """Split the text after `://`. Raises Malformed, which shows `form` and no part of the text."""
    found = _CREDENTIALS.match(rest)
    user, password = found.groups("") if found else ("", "")
    address = rest[found.end() :] if found else rest
    location, _, query = address.partition("?")
    hosts, _, path = location.partition("/")
    is_host_in_path = "@" in path and "/" in path  # as in app:p@s/s@db/shop
    if not is_host_in_path:
        with suppress(ValueError):  # its text quotes the input
            # `urlsplit` rejects a list of hosts if one is an IPv6 address.
            split = [urlsplit(f"//{host}", allow_fragments=False) for host in hosts.split(",")]
            return Url(
                user=unquote(user, errors="strict"),
                password=unquote(password, errors="strict"),
                address=address,
                hosts=[(unquote(one.hostname or "", errors="strict"), one.port) for one in split],
                database=unquote(path, errors="strict"),
                options=_options(query),
            )
    raise invalid(f"has an invalid host, port, database or option ({ENCODING_ADVICE})", form)


def _options(query: str) -> dict[str, str]:
    """Return the options of a query. As in libpq, `+` stands for itself. Raises ValueError."""
    query = query.removesuffix("&").replace("+", "%2B")
    return dict(parse_qsl(query, keep_blank_values=True, strict_parsing=True, errors="strict"))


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
