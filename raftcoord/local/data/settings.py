"""settings.toml: the user's additions to the configuration of every node.

Both documents are parsed and merged as tables, because TOML can spell one key in many ways: in a
section, dotted, quoted or inline.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftcoord.local.errors import ClusterError
from raftcoord.shared.inputs import parse_toml

Table = dict[str, Any]


def read_settings(file: Path) -> Table:
    """Return the user's settings, which are empty if there is no file. Raises ClusterError."""
    try:
        return parse_toml(file.read_bytes())
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise _unusable(file, f"it cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise _unusable(file, str(error)) from error


def add_settings(config: str, settings: Table, file: Path) -> str:
    """Return a node's generated configuration with the settings from `file`.

    Raises:
        ClusterError: the settings have a key that is generated.
    """

    def merge(generated: Table, added: Table, prefix: str) -> Table:
        for name, value in added.items():
            if name not in generated:
                generated[name] = value
            elif isinstance(generated[name], dict) and isinstance(value, dict):
                merge(generated[name], value, f"{prefix}{name}.")
            else:
                raise _unusable(file, f"remove {prefix}{name}, which `up` sets for each node")
        return generated

    lines = _table_lines(merge(tomllib.loads(config), settings, ""), ())
    return "\n".join(
        [f"# Generated at each start. Put your own settings in {file.name}.", *lines, ""]
    )


def _unusable(file: Path, problem: str) -> ClusterError:
    return ClusterError(f"{file} cannot be added to the nodes' configuration: {problem}")


def _table_lines(table: Table, path: tuple[str, ...]) -> Iterator[str]:
    """Yield a table as TOML, which the standard library can only read."""
    tables = {name: value for name, value in table.items() if isinstance(value, dict)}
    pairs = [_pair(name, value) for name, value in table.items() if name not in tables]
    if path and (pairs or not tables):
        yield f"\n[{'.'.join(map(_key, path))}]"
    yield from pairs
    for name, inner in tables.items():
        yield from _table_lines(inner, (*path, name))


def _pair(name: str, value: Any) -> str:
    return f"{_key(name)} = {_value(value)}"


def _key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else _value(name)


def _value(value: Any) -> str:
    if isinstance(value, dict):
        return f"{{{', '.join(_pair(*item) for item in value.items())}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_value, value))}]"
    if isinstance(value, str | bool):
        # TOML has JSON's escapes, except for surrogate pairs, and also needs one for DEL.
        return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    return str(value)  # numbers, including inf and nan, and dates
