"""The table of configuration keys, shared by the file, the environment and the flags."""

import ipaddress
import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from raftcoord.commands import BRANCH_TIMEOUT, bounds
from raftcoord.inputs import parse_duration, parse_size
from raftcoord.network import split_address
from raftcoord.server.addresses import normalize
from raftcoord.server.config.aliases import KEY_ALIASES
from raftcoord.server.config.logs import FORMATS, LEVELS
from raftcoord.server.saga_callbacks import urls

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

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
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
        text = _unquoted(text.strip())
        if self.kind in ("port", "count"):
            return int(text) if re.fullmatch("[0-9]{1,30}", text) else text
        if self.kind in ("seconds", "bytes"):
            number = parse_duration(text) if self.kind == "seconds" else parse_size(text)
            return text if number is None else number
        if self.kind == "switch":
            return _SWITCHES.get(text.lower(), text)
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
            if not isinstance(value, int) or isinstance(value, bool):
                return f"{value!r} is not a whole number"
            return None if 0 < value <= 65535 else f"{value} is not a valid port"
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
        return "contains a NUL character" if "\0" in value else None

    def _range_problem(self, value: Any) -> str | None:
        numbers = int | float if self.kind == "seconds" else int
        if not isinstance(value, numbers) or isinstance(value, bool):
            return f"{value!r} is not a number"
        # This form also rejects NaN, for which every comparison is false.
        return None if self.low <= value <= self.high else f"{value} is out of range"


TEXTS: Final = ("name", "path", "choice", "url")
"""Kinds that remain strings after parsing."""
_SWITCHES: Final = {
    **dict.fromkeys(("true", "1", "yes", "on"), True),
    **dict.fromkeys(("false", "0", "no", "off"), False),
}


def _unquoted(text: str) -> str:
    """Strip surrounding quotes, which `docker run --env-file` leaves in place."""
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        return text[1:-1].strip()
    return text


def name_problem(name: str) -> str | None:
    """Return why a node or cluster name is invalid, or None."""
    return None if _NAME.fullmatch(name) else f"{name!r} is not a valid name"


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


def _url_problem(url: str, parse: Callable[[str], object] = urls.parse) -> str | None:
    try:
        parse(url)
    except urls.InvalidUrl as error:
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


def _table(*keys: Key) -> dict[str, Key]:
    return {str(key): key for key in keys}


KEYS = _table(
    Key("node", "id", "name", "this node's id in the cluster"),
    Key("node", "data", "path", "this node's data folder"),
    Key(
        "node",
        "allow_plaintext",
        "switch",
        "allow non-loopback addresses without TLS",
        default=False,
    ),
    Key(
        "node",
        "stop_wait",
        "seconds",
        "after SIGTERM, keep serving for at most this long while the quorum needs this node",
        default=0,
        high=3600,
    ),
    Key("http", "host", "host", "listen address for clients", default="127.0.0.1"),
    Key("http", "port", "port", "listen port for clients", default=8080),
    Key(
        "http",
        "hosts",
        "names",
        "host names, besides localhost and those of the members, by which clients reach this node",
        default=(),
    ),
    Key("http", "simple_protocol", "switch", "serve /lock and /transaction", default=True),
    Key(
        "http",
        "simple_identity",
        "name",
        "identity of simple-protocol, dtm and etcd requests without a credential",
        default="nobody",
    ),
    Key("http", "dtm_protocol", "switch", "serve dtm's clients at /api/dtmsvr", default=False),
    Key("http", "etcd_protocol", "switch", "serve etcd's JSON clients at /v3", default=False),
    Key("peers", "host", "host", "listen address for other members", default="127.0.0.1"),
    Key("peers", "port", "port", "listen port for other members", default=18080),
    Key("peers", "secret_file", "path", "file with the secret shared by all members"),
    Key("tls", "cert_file", "path", "this node's certificate; enables TLS for all traffic"),
    Key("tls", "key_file", "path", "the certificate's private key"),
    Key("tls", "ca_file", "path", "CA certificates for verifying members"),
    Key("tls", "clients_ca_file", "path", "CA certificates for verifying clients"),
    Key("cluster", "name", "name", "the cluster's name"),
    Key(
        "cluster",
        "domain",
        "host",
        "replaces cluster.members: each member is at ID.DOMAIN, with this node's ports",
    ),
    Key("cluster", "initial", "names", "with cluster.domain, the ids of a new cluster's members"),
    Key(
        "cluster",
        "first_token",
        "count",
        "lowest fencing token of a new or restored cluster; no effect after its first start",
        1,
        1,
        1 << 52,
    ),
    Key(
        "audit",
        "file",
        "path",
        "audit log of changes and denied requests; may be /dev/stderr",
    ),
    Key("audit", "reads", "switch", "also record reads in the audit log", default=False),
    Key("callbacks", "allow", "urls", "URL prefixes allowed for callbacks", default=()),
    Key("callbacks", "secret_file", "path", "file with the key for signing callbacks"),
    Key(
        "callbacks",
        "private",
        "networks",
        "non-public networks that callbacks may connect to",
        default=(),
    ),
    Key(
        "callbacks",
        "concurrency",
        "count",
        "maximum callbacks in progress; 0 derives it from the open-file limit",
        default=0,
        high=16_384,
    ),
    Key(
        "callbacks",
        "concurrency_per_url",
        "count",
        "maximum callbacks in progress per URL without its query; 0 adapts it to the responses",
        default=0,
        high=16_384,
    ),
    Key(
        "dtm",
        "branch_timeout",
        "seconds",
        "time to wait for a branch's response if the client sets no request_timeout",
        default=BRANCH_TIMEOUT,
        low=0.001,
        high=bounds.REQUEST_TIMEOUT // 1000,
    ),
    Key(
        "dtm",
        "retention",
        "seconds",
        "time for which a finished dtm transaction is kept, so that its gid cannot run again",
        default=bounds.RETENTION // 1000,
        low=1,
        high=bounds.RETENTION_MAX // 1000,
    ),
    Key(
        "limits",
        "requests_per_second",
        "count",
        "requests per second allowed per caller; 0 disables the limit",
        default=0,
        high=1_000_000,
    ),
    Key(
        "limits",
        "burst",
        "count",
        "requests that a caller may send in a burst; 0 means one second's worth",
        default=0,
        high=1_000_000,
    ),
    Key(
        "limits",
        "connections",
        "count",
        "maximum open connections; 0 derives it from the open-file limit",
        default=0,
        high=1_000_000,
    ),
    Key(
        "limits",
        "connections_per_address",
        "count",
        "maximum open connections per address; 0 disables the limit",
        default=0,
        high=1_000_000,
    ),
    Key(
        "limits",
        "target_latency",
        "seconds",
        "request latency above which the node may shed load",
        default=0.025,
        low=0.001,
        high=60,
    ),
    Key(
        "limits",
        "max_pending_commands",
        "count",
        "maximum commands waiting for their outcome",
        default=4_096,
        low=64,
        high=8_192,
    ),
    Key(
        "limits",
        "max_lock_waiters",
        "count",
        "maximum waiting acquires; also applies separately to reads and to waits for decisions",
        default=16_384,
        low=64,
        high=1_000_000,
    ),
    Key(
        "limits",
        "watches",
        "count",
        "maximum open watches",
        default=1_024,
        low=1,
        high=100_000,
    ),
    Key(
        "raft",
        "election_timeout",
        "seconds",
        "time without contact to the leader before an election starts",
        default=0.5,
        low=0.05,
        high=60,
    ),
    Key(
        "raft",
        "heartbeat",
        "seconds",
        "time between two heartbeats of the leader, at most a third of election_timeout",
        default=0.05,
        low=0.005,
        high=20,
    ),
    Key(
        "raft",
        "segment_bytes",
        "bytes",
        "size of a journal file",
        default=16 << 20,
        low=64 << 10,
        high=1 << 30,
    ),
    Key(
        "raft",
        "snapshot_bytes",
        "bytes",
        "a snapshot is taken at the latest when the log since the last one exceeds both this and"
        " that snapshot's size",
        default=8 << 20,
        low=64 << 10,
        high=1 << 40,
    ),
    Key(
        "raft",
        "keep_entries",
        "count",
        "log entries kept after compaction, so that lagging followers need no snapshot",
        default=10_000,
        low=10,
        high=1_000_000,
    ),
    Key(
        "log",
        "format",
        "choice",
        "log each event as a line of text or as a JSON object",
        "text",
        choices=FORMATS,
    ),
    Key("log", "level", "choice", "lowest level that is logged", "info", choices=LEVELS),
    Key(
        "log",
        "slow",
        "seconds",
        "log requests, syncs and other operations slower than this; 0 disables it",
        default=1.0,
        high=3600,
    ),
    Key(
        "health",
        "max_backup_age",
        "seconds",
        "report a problem if the last backup is older than this; 0 disables it",
        default=0,
        high=31_536_000,
    ),
    Key(
        "health",
        "max_handoff_age",
        "seconds",
        "report a ring member that has owed a handoff for longer than this; 0 disables it",
        default=10,
        high=86_400,
    ),
    Key(
        "health",
        "max_transaction_age",
        "seconds",
        "report a transaction that is open or unacknowledged for longer than this; 0 disables it",
        default=1_800,
        high=31_536_000,
    ),
    Key(
        "telemetry",
        "endpoint",
        "url",
        "OTLP/HTTP endpoint for spans of traced requests; the OTEL_ variables also work",
    ),
)
"""All keys by full name, such as "http.port"."""

ACCEPTED_KEYS = KEYS | {
    alias: replace(KEYS[name], name=alias.partition(".")[2]) for alias, name in KEY_ALIASES.items()
}
"""`KEYS` and their aliases."""
