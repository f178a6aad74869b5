"""Readers for the three sources of configuration: TOML file, environment and flags."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.keys import LISTS, TEXTS, Key, address_problem, name_problem
from raftcoord.server.config.sections import KEYS
from raftcoord.shared.inputs import parse_toml

PREFIX = "RAFTCOORD_"


@dataclass(frozen=True)
class Setting:
    """A validated value and its source, for error messages."""

    value: Any
    source: str


def read_file(path: str | None) -> dict[str, Any]:
    """Parse a TOML file; return an empty dict if `path` is None. Raises ConfigInvalid."""
    if path is None:
        return {}
    try:
        return parse_toml(Path(path).read_bytes())
    except OSError as error:
        raise ConfigInvalid(
            f"the configuration file {path} cannot be read: {error.strerror}", field="config"
        ) from error
    except ValueError as error:
        raise ConfigInvalid(f"{path} is not TOML: {error}", field="config") from error


def pop_members(document: dict[str, Any], path: str | None) -> dict[str, tuple[str, str]] | None:
    """Remove `cluster.members` from the document and return it, validated; None if it is absent."""
    cluster = document.get("cluster")
    if not isinstance(cluster, dict) or "members" not in cluster:
        return None
    table = cluster.pop("members")
    if not isinstance(table, dict):
        raise invalid("cluster.members", path, "is not a table", "a table for each member")
    members = {}
    for name, entry in table.items():
        key = f"cluster.members.{name}"
        if (problem := name_problem(name)) is not None:
            raise invalid(key, path, problem, "letters, digits, - and _, at most 64")
        if not isinstance(entry, dict):
            raise invalid(key, path, "is not a table", 'a table with "peer" and "http"')
        for unknown in entry.keys() - {"peer", "http"}:
            raise invalid(f"{key}.{unknown}", path, "is unknown", '"peer" and "http"')
        members[name] = (
            _address(entry, f"{key}.peer", "peer", path),
            _address(entry, f"{key}.http", "http", path),
        )
    _refuse_shared_addresses(members, path)
    return members


def _address(entry: dict[str, Any], key: str, word: str, path: str | None) -> str:
    value = entry.get(word)
    if value is None:
        raise invalid(key, path, "is missing", '"host:port"')
    if not isinstance(value, str) or (problem := address_problem(value)) is not None:
        what = problem if isinstance(value, str) else "is not text"
        raise invalid(key, path, f"{value!r} {what}", '"host:port" with a port from 1 to 65535')
    return value


def _refuse_shared_addresses(members: dict[str, tuple[str, str]], path: str | None) -> None:
    owners: dict[str, str] = {}
    for name, addresses in members.items():
        for address in addresses:
            if address in owners:
                raise invalid(
                    f"cluster.members.{name}",
                    path,
                    f"has the address {address} of {owners[address]}",
                    "a distinct address for each member's peer and http",
                )
            owners[address] = name


def from_file(document: dict[str, Any], path: str | None) -> dict[str, Setting]:
    """Return the validated settings of a parsed file, by key."""
    found = {}
    sections = sorted({key.section for key in KEYS.values()})
    for section, table in document.items():
        if section not in sections:
            raise invalid(section, path, "is unknown", ", ".join(f"[{name}]" for name in sections))
        if not isinstance(table, dict):
            raise invalid(section, path, "is not a table", f"a table [{section}]")
        for word, value in table.items():
            name = f"{section}.{word}"
            if name not in KEYS:
                known = sorted(one.name for one in KEYS.values() if one.section == section)
                raise invalid(name, path, "is unknown", ", ".join(known))
            key = KEYS[name]
            is_text = isinstance(value, str) and key.kind not in TEXTS
            checked = _check(key, key.parse(value) if is_text else value, str(path))
            if key.kind == "path" and (name, checked) != ("audit.file", "-"):
                # Paths are relative to the file, not to the working directory.
                checked = str(Path(str(path)).resolve().parent / checked)
            found[name] = Setting(checked, str(path))
    return found


def from_environment(environment: Mapping[str, str]) -> dict[str, Setting]:
    """Return the validated settings of the RAFTCOORD_ variables, by key."""
    by_variable = {key.variable(PREFIX): key for key in KEYS.values()}
    ours = tuple(f"{PREFIX}{key.section.upper()}_" for key in KEYS.values())
    found = {}
    # Upper case comes last, so it overrides the same variable in lower case.
    for variable, text in sorted(environment.items(), reverse=True):
        key = by_variable.get(variable.upper())
        if is_service_variable(variable, text):
            continue
        if key is not None:
            if not text.strip() and key.kind not in LISTS:
                continue  # a compose file with `${PORT:-}` sets it to "" if PORT is missing
            source = f"environment {variable}"
            found[str(key)] = Setting(_check(key, key.parse(text), source), source)
        elif variable.upper().startswith(ours):
            known = sorted(one.variable(PREFIX) for one in KEYS.values())
            raise invalid(variable, "environment", "is unknown", ", ".join(known))
    return found


def from_flags(flags: Mapping[str, Any]) -> dict[str, Setting]:
    """Return the validated settings of the given flags, by key."""
    found = {}
    for name, value in flags.items():
        source = f"flag {KEYS[name].flag}"
        parsed = KEYS[name].parse(value) if isinstance(value, str) else value
        found[name] = Setting(_check(KEYS[name], parsed, source), source)
    return found


_SERVICE_VARIABLE = re.compile(
    r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)"
)
_SERVICE_URL = re.compile(r"(tcp|udp|sctp)://")


def is_service_variable(variable: str, text: str) -> bool:
    """Return whether Kubernetes set this variable for a Service.

    Every container gets variables for all Services of its namespace. With a Service named
    raftcoord-http, `RAFTCOORD_HTTP_PORT` is `tcp://10.0.0.1:8080`.
    """
    if variable.endswith("_PORT") and _SERVICE_URL.match(text):
        return True
    return _SERVICE_VARIABLE.fullmatch(variable) is not None


def _check(key: Key, value: Any, source: str) -> Any:
    value = key.normalize(value)
    if (problem := key.problem(value)) is not None:
        raise invalid(str(key), source, problem, key.allowed)
    return value


def invalid(key: str, source: str | None, problem: str, allowed: str) -> ConfigInvalid:
    """Return an error that names the key, its source and the allowed values."""
    return ConfigInvalid(
        f"{key} ({source or 'the configuration'}): {problem}; allowed: {allowed}",
        field=key,
        allowed=allowed,
    )
