"""The options of a PostgreSQL URL as applications write them, and as libpq needs them.

Only libpq decodes a value, so that what it accepts as given keeps its meaning.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote

from raftcoord.shared.inputs import BOOLEANS

_OF_OTHER_DRIVERS: Final = (
    *("prepared_statement_cache_size", "async_fallback"),  # SQLAlchemy
    *("statement_cache_size", "max_cached_statement_lifetime", "command_timeout"),  # asyncpg
    *("max_cacheable_statement_size", "timeout"),
    *("prepare_threshold", "autocommit"),  # psycopg
    *("pgbouncer", "connection_limit", "pool_timeout", "schema"),  # Prisma, and Supabase's URLs
    *("currentschema", "conn_max_age", "conn_health_checks"),  # dj-database-url, django-environ
)
"""Options that change neither the database nor the login. The library's tables have one schema."""
_CHOICES: Final = {
    "sslmode": ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"),
    "gssencmode": ("disable", "prefer", "require"),
    "channel_binding": ("disable", "prefer", "require"),
    "target_session_attrs": (
        *("any", "read-write", "read-only", "primary", "standby", "prefer-standby"),
    ),
}
"""Values that libpq checks only when it connects, with the same kind of error as for an outage."""
_SPACE_IN_OPTIONS: Final = re.compile(r"\+(?=-[c-])|(?<=^-c)\+|(?<=\+-c)\+")
"""A + between the words of `options`, where the server would reject it."""
_HOST_AND_PORT: Final = re.compile(r"([\w.-]*):([0-9]*)")


def translated(address: str, *, has_driver: bool) -> str:
    """Return what follows the credentials of a URL in libpq's form.

    Args:
        has_driver: the scheme has SQLAlchemy's `+driver`.
    """
    location, _, query = address.replace(" ", "%20").partition("?")
    pairs = []
    hosts = []
    for pair in filter(None, query.split("&")):
        name, _, value = pair.partition("=")
        if name.lower() == "host":
            hosts.append(value)
        elif name.lower() not in _OF_OTHER_DRIVERS:
            pairs.append(_option(name, value, has_driver=has_driver))
    return f"{location}?{'&'.join([*_hosts(hosts), *pairs])}"


def _option(name: str, value: str, *, has_driver: bool) -> str:
    name = name.lower() if name.lower() in ("ssl", *_CHOICES) else name
    if name == "ssl":  # asyncpg's
        name = "sslmode"
        if value.lower() in BOOLEANS:
            value = "require" if BOOLEANS[value.lower()] else "disable"
    if name in _CHOICES:
        value = value.lower()
    if name == "options":
        value = value.replace("=", "%3D")
    # SQLAlchemy writes a space as +. In libpq's own URLs, + stands for itself.
    if has_driver and "password" not in name and "%20" not in value:
        value = value.replace("+", "%20")
    elif name == "options":
        value = _SPACE_IN_OPTIONS.sub("%20", value)
    return f"{name}={value}"


def _hosts(values: list[str]) -> list[str]:
    """Return libpq's options for SQLAlchemy's `host=one:5432&host=two:5433`."""
    found = [_HOST_AND_PORT.fullmatch(unquote(value)) for value in values]
    if not any(found):
        return [f"host={','.join(values)}"] if values else []
    pairs = [
        each.groups() if each else (value, "") for each, value in zip(found, values, strict=True)
    ]
    hosts, ports = zip(*pairs, strict=True)
    return [f"host={','.join(hosts)}", f"port={','.join(ports)}"]


def problem(settings: Mapping[str, Any]) -> str | None:
    """Return why no server could be reached with these settings, without quoting a value."""
    for name, choices in _CHOICES.items():
        if settings.get(name) and settings[name] not in choices:
            return f"has an invalid {name}; allowed: {', '.join(choices)}"
    ports = settings.get("port", "").split(",")
    if not all(re.fullmatch(r"\s*[0-9]{1,5}\s*", it) and 0 < int(it) < 2**16 for it in ports if it):
        return "has an invalid port; allowed: 1 to 65535"
    hosts = settings.get("hostaddr") or settings.get("host")
    if hosts and len(ports) not in (1, len(hosts.split(","))):
        return "has several ports, but not one for each host"
    if not re.fullmatch(r"\s*[-+]?[0-9.]*\s*", settings.get("connect_timeout", "")):
        return "has an invalid connect_timeout; allowed: a number of seconds"
    return None
