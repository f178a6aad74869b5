"""Consistent hashing without a server."""

from collections.abc import Iterable
from typing import Any

from raftcoord.errors import Malformed
from raftcoord.hashring import HashRing
from raftcoord.shared import arguments


class ConsistentHash:
    """A local consistent-hash ring, using MD5 and 128 points per node.

    It maps keys in the same way as a ring on the server with the same members.

    Args:
        nodes: node names, in any order.

    Raises:
        Malformed: there are no nodes, or a name is not a string.
    """

    def __init__(self, nodes: Iterable[str]) -> None:
        names: list[Any] = _listed(nodes)
        if not names or "" in names:
            raise Malformed(
                "nodes must contain at least one name", field="nodes", allowed="strings"
            )
        names = [arguments.name("nodes", name) for name in names]
        self._ring = HashRing(dict.fromkeys(names, 1.0))

    def get(self, key: str) -> str:
        """Return the node that owns the key. Raises Malformed if the key is not a string."""
        owner = self._ring.owner(arguments.name("key", key))
        assert owner is not None, "a ring with nodes has an owner for every key"
        return owner


def _listed(nodes: Any) -> list[Any]:
    if isinstance(nodes, str):
        return [nodes]
    if not isinstance(nodes, Iterable):
        raise Malformed(f"nodes is {nodes!r:.100}", field="nodes", allowed="a list of strings")
    return list(nodes)
