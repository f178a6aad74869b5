"""Status queries for the nodes of a local or external cluster."""

from __future__ import annotations

import http.client
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from chaos.connect import PLAINTEXT, ConnectOptions


@dataclass(frozen=True)
class MemberStatus:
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

    def __init__(self, addresses: Mapping[str, str], connect: ConnectOptions = PLAINTEXT) -> None:
        self.connect = connect
        self.addresses = dict(addresses)

    @property
    def ids(self) -> tuple[str, ...]:
        """The node ids, in order."""
        return tuple(self.addresses)

    def status(self, node: str, timeout: float = 1.0) -> MemberStatus | None:
        """Return the node's status, or None if it does not respond."""
        status = status_of(self.addresses[node], timeout, self.connect)
        try:
            return MemberStatus(
                str(status["role"]),
                int(status["term"]),
                int(status["revision"]),
                bool(status["ready"]),
            )
        except (KeyError, TypeError, ValueError):
            return None

    def ready(self, *nodes: str) -> bool:
        """Return whether these nodes (by default all) are ready."""
        status = (self.status(node) for node in nodes or self.ids)
        return all(each is not None and each.ready for each in status)

    def leader(self) -> str | None:
        """Return the ready leader with the highest term, if any."""
        status = {node: self.status(node) for node in self.ids}
        leading = [
            (each.term, node)
            for node, each in status.items()
            if each is not None and each.role == "leader" and each.ready
        ]
        return max(leading)[1] if leading else None


def status_of(address: str, timeout: float, connect: ConnectOptions = PLAINTEXT) -> dict[str, Any]:
    """Return the body of /v1/status at "host:port", or an empty dict on failure."""
    connection = connect.connection(address, timeout)
    try:
        connection.request("GET", "/v1/status")
        answer = json.loads(connection.getresponse().read())
    except (OSError, http.client.HTTPException, ValueError):
        return {}
    finally:
        connection.close()
    return answer if isinstance(answer, dict) else {}
