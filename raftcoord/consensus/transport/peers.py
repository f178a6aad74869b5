"""Who a peer is and where it listens."""

import ipaddress
import zlib
from dataclasses import dataclass
from functools import lru_cache

from pysyncobj.node import Node


@dataclass(frozen=True)
class PeerAddress:
    """Where a member listens for other members. `host` is a name or an IP literal."""

    host: str
    port: int

    @classmethod
    def read(cls, text: str) -> "PeerAddress":
        """The one in "host:port"; an IPv6 address may have its brackets there."""
        host, _, port = text.rpartition(":")
        return cls(host.removeprefix("[").removesuffix("]"), int(port))

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


def is_ip(host: str) -> bool:
    """Return whether it is an IP address, and not a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


class PeerNode(Node):
    """The library's Node under a member's id.

    The hash is a CRC-32 of the id: the order of the library's sets of nodes is then the same in
    every process, whatever PYTHONHASHSEED is, and so is a simulated run.
    """

    # Raft reads the id and the hash about 50 times for each entry. As slots they need no call of a
    # Python function.
    __slots__ = ("__hash__", "id")

    def __init__(self, id: str) -> None:  # noqa: A002 - the library's word
        super().__init__(id)
        object.__setattr__(self, "id", id)
        object.__setattr__(self, "__hash__", zlib.crc32(id.encode()).__int__)

    def __repr__(self) -> str:
        return f"PeerNode({self.id!r})"


@lru_cache(maxsize=4096)
def peer_node(name: str) -> PeerNode:
    """The node of this id, the same object every time."""
    return PeerNode(name)
