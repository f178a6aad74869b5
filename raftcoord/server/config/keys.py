"""A configuration key, and the parsing and validation of its values. `sections` lists the keys."""

import ipaddress
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Literal

from raftcoord.server.addresses import normalize
from raftcoord.server.saga_callbacks import urls
from raftcoord.shared.inputs import BOOLEANS, NAME, parse_duration, parse_size, unquoted
from raftcoord.shared.network import split_address
from raftcoord.validation import callback_urls

Kind = Literal[
    "name",
    "path",
    "host",
    "port",
    "names",
    "urls",
    "networks",
    "switch",
    "seconds",
    "bytes",
    "count",
    "choice",
    "url",
]

_HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?")

_ALLOWED: dict[Kind, str] = {
    "name": "letters, digits, - _ and ., at most 64, the first a letter or digit",
    "path": "a path",
    "host": "a host name or an IP address",
    "port": "a whole number from 1 to 65535",
    "names": "a list of host names",
    "urls": 'a list of http or https URL prefixes, such as "https://hooks.example/raft/"',
    "networks": 'a list of networks, such as "10.1.0.0/16"',
    "switch": "true or false",
    "url": "an http or https URL",
}


@dataclass(frozen=True)
class Key:
    """Definition of one configuration key.

    Attributes:
        default: None if the key has no default.
        low: smallest allowed number of seconds, bytes or items.
        high: largest allowed number.
        choices: allowed values if the kind is "choice".
    """

    section: str
    name: str
    kind: Kind
    help: str
    default: Any = None
    low: float = 0
    high: float = 0
    choices: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.section}.{self.name}"

    @property
    def flag(self) -> str:
        """Name of the command-line flag."""
        return "--" + f"{self.section}-{self.name}".replace("_", "-")

    def variable(self, prefix: str) -> str:
        """Return the name of the environment variable."""
        return f"{prefix}{self.section}_{self.name}".upper()

    @property
    def allowed(self) -> str:
        """Human-readable description of the allowed values."""
        if self.kind in ("seconds", "bytes"):
            return f"a number of {self.kind} from {self.low:g} to {self.high:.0f}"
        if self.kind == "count":
            return f"a whole number from {self.low:g} to {self.high:.0f}"
        if self.kind == "choice":
            return ", ".join(self.choices)
        return _ALLOWED[self.kind]

    def parse(self, text: str) -> Any:
        """Convert a string to the key's type; return the string if that fails.

        Numbers may have a unit: 500ms, 16MiB.
        """
        text = unquoted(text)
        if self.kind in ("port", "count"):
            return int(text) if re.fullmatch("[0-9]{1,30}", text) else text
        if self.kind in ("seconds", "bytes"):
            number = parse_duration(text) if self.kind == "seconds" else parse_size(text)
            return text if number is None else number
        if self.kind == "switch":
            return BOOLEANS.get(text.lower(), text)
        if self.kind in LISTS:
            return [part for part in re.split(r"[\s,]+", text) if part]
        return text

    def normalize(self, value: Any) -> Any:
        """Return the canonical form of a value: `::1` for `[::1]`, `info` for `INFO`."""
        if isinstance(value, list | tuple):
            return tuple(map(self.normalize, value))
        if not isinstance(value, str):
            return value
        if self.kind in ("host", "names") and value.startswith("[") and value.endswith("]"):
            return value[1:-1]
        return value.lower() if self.kind == "choice" else value

    def problem(self, value: Any) -> str | None:
        """Return why a value is invalid, or None if it is valid."""
        if self.kind == "switch":
            return None if isinstance(value, bool) else f"{value!r} is not a boolean"
        if self.kind in LISTS:
            problem, what = LISTS[self.kind]
            texts = isinstance(value, list | tuple) and all(isinstance(one, str) for one in value)
            wrong = [one for one in value if problem(one)] if texts else [value]
            return f"{wrong[0]!r} is not {what}" if wrong else None
        if self.kind in ("seconds", "bytes", "count"):
            return self._range_problem(value)
        if self.kind == "port":
            # In Python, `True` is an int, and would pass for port 1.
            if not isinstance(value, int) or isinstance(value, bool):
                return f"{value!r} is not a whole number"
            return None if 0 < value <= 65535 else f"{value} is not a valid port"
        # All remaining kinds are text.
        if not isinstance(value, str) or not value:
            return f"{value!r} is not text" if value != "" else "is empty"
        if self.kind == "choice":
            return None if value in self.choices else f"{value!r} is not a valid choice"
        if self.kind == "url":
            return _url_problem(value)
        if self.kind == "name":
            return name_problem(value)
        if self.kind == "host":
            return host_problem(value)
        # The text may be a path, and no system call accepts one with a NUL.
        return "contains a NUL character" if "\0" in value else None

    def _range_problem(self, value: Any) -> str | None:
        numbers = int | float if self.kind == "seconds" else int
        if not isinstance(value, numbers) or isinstance(value, bool):
            return f"{value!r} is not a number"
        # This form also rejects NaN, for which every comparison is false.
        return None if self.low <= value <= self.high else f"{value} is out of range"


TEXTS: Final = ("name", "path", "choice", "url")
"""Kinds that remain strings after parsing."""


def name_problem(name: str) -> str | None:
    """Return why a node or cluster name is invalid, or None."""
    return None if NAME.fullmatch(name) else f"{name!r} is not a valid name"


def host_problem(host: str) -> str | None:
    """Return why a host is invalid, or None."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return None if _HOST.fullmatch(host) else f"{host!r} is not a valid host"
    return None


def address_problem(address: str) -> str | None:
    """Return why a "host:port" is invalid, or None."""
    host, port = split_address(address)
    if not host or host_problem(host):
        return "is not host:port"
    if not port:
        return "has no port from 1 to 65535"
    return None


def _network_problem(network: str) -> str | None:
    """Return why a network is invalid, or None."""
    try:
        ipaddress.ip_network(network)
    except ValueError as error:
        return str(error)
    return None


def _url_problem(url: str, parse: Callable[[str], object] = callback_urls.parse) -> str | None:
    try:
        parse(url)
    except callback_urls.InvalidUrl as error:
        return str(error)
    return None


LISTS: dict[Kind, tuple[Callable[[str], str | None], str]] = {
    "names": (host_problem, "a host name"),
    "urls": (lambda url: _url_problem(url, urls.parse_prefix), "an http or https URL"),
    "networks": (_network_problem, "a network"),
}
"""Kinds that are lists of strings, each with a validator and a description for its items."""


def is_loopback(host: str) -> bool:
    """Return whether the host is reachable only from this machine."""
    try:
        return ipaddress.ip_address(normalize(host)).is_loopback
    except ValueError:
        return host == "localhost"
