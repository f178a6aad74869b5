"""Status queries for the nodes of a local or external cluster."""

from __future__ import annotations

import http.client
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from chaos.doors import OPEN, Door


@dataclass(frozen=True)
class Said:
    """Selected fields of /v1/status."""

    role: str
    term: int
    revision: int
    ready: bool


class Members:
    """The nodes of a cluster.

    Args:
        addresses: each node's client address as "host:port".
        connect: connection options.
    """

    def __init__(self, addresses: Mapping[str, str], door: Door = OPEN) -> None:
        self.door = door
        self.addresses = dict(addresses)

    @property
    def ids(self) -> tuple[str, ...]:
        """The node ids, in order."""
        return tuple(self.addresses)

    def said(self, node: str, timeout: float = 1.0) -> Said | None:
        """Return the node's status, or None if it does not respond."""
        status = status_of(self.addresses[node], timeout, self.door)
        try:
            return Said(
                str(status["role"]),
                int(status["term"]),
                int(status["revision"]),
                bool(status["ready"]),
            )
        except (KeyError, TypeError, ValueError):
            return None

    def ready(self, *nodes: str) -> bool:
        """Return whether these nodes (by default all) are ready."""
        said = (self.said(node) for node in nodes or self.ids)
        return all(what is not None and what.ready for what in said)

    def leader(self) -> str | None:
        """Return the ready leader with the highest term, if any."""
        said = {node: self.said(node) for node in self.ids}
        leading = [
            (what.term, node)
            for node, what in said.items()
            if what is not None and what.role == "leader" and what.ready
        ]
        return max(leading)[1] if leading else None


def status_of(address: str, timeout: float, door: Door = OPEN) -> dict[str, Any]:
    """Return the body of /v1/status at "host:port", or an empty dict on failure."""
    connection = door.connection(address, timeout)
    try:
        connection.request("GET", "/v1/status")
        answer = json.loads(connection.getresponse().read())
    except (OSError, http.client.HTTPException, ValueError):
        return {}
    finally:
        connection.close()
    return answer if isinstance(answer, dict) else {}
