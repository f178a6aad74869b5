"""Identity and address of a peer."""

import ipaddress
import zlib
from dataclasses import dataclass
from functools import lru_cache

from pysyncobj.node import Node

from raftcoord.shared.network import split_address


@dataclass(frozen=True)
class PeerAddress:
    """Address on which a member listens for peers. `host` is a name or an IP literal."""

    host: str
    port: int

    @classmethod
    def read(cls, text: str) -> "PeerAddress":
        """Parse "host:port". Raises ValueError."""
        host, port = split_address(text)
        if port is None:
            raise ValueError(f"{text!r} is not host:port")
        return cls(host, port)

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


def is_ip(host: str) -> bool:
    """Return whether `host` is an IP address rather than a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


class PeerNode(Node):
    """PySyncObj `Node` for a member id.

    The hash is the CRC-32 of the id, so sets of nodes iterate in the same order regardless of
    PYTHONHASHSEED. This keeps simulations reproducible.
    """

    # Raft reads id and hash about 50 times per entry. Slots avoid a Python call each time.
    __slots__ = ("__hash__", "id")

    def __init__(self, id: str) -> None:  # noqa: A002 - the library's parameter name
        super().__init__(id)
        object.__setattr__(self, "id", id)
        object.__setattr__(self, "__hash__", zlib.crc32(id.encode()).__int__)

    def __repr__(self) -> str:
        return f"PeerNode({self.id!r})"


@lru_cache(maxsize=4096)
def peer_node(name: str) -> PeerNode:
    """Return the cached `PeerNode` for an id."""
    return PeerNode(name)
