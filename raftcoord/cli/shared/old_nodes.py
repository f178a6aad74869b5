"""The error for a node of an unsupported release, which lacks routes and fields of responses."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from raftcoord.errors import StateError

OLDEST_RELEASE: Final = "0.8.0"
OLDEST_LEVEL: Final = 9
"""The highest feature level that `OLDEST_RELEASE` supports."""


def require_supported(view: Mapping[str, Any], read: Callable[[str], Any]) -> None:
    """Raise StateError, with the node's version, if it is older than `OLDEST_RELEASE`.

    Args:
        view: the node's response to /v1/status or /v1/cluster.
        read: returns its response to a GET request for a path.
    """
    own = next((one for one in view.get("members", ()) if one["id"] == view["node"]), view)
    level = own.get("knows_level")
    if level is None or level >= OLDEST_LEVEL:  # saves the request for the version
        return
    version = read("/")["version"]
    if _numbers(version) < _numbers(OLDEST_RELEASE):
        raise StateError(
            f"{view['node']} runs version {version}, but this command needs {OLDEST_RELEASE} or"
            " later: use that version's command, or see 'Upgrades' in the manual"
        )


def _numbers(version: str) -> list[int]:
    return [int(number) for number in version.split(".")[:2]]
