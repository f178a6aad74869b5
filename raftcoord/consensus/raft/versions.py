"""The version of raftcoord that each connected member runs, for operators. No rule depends on it.

The handshake has a fixed size, so a node announces its version in the first message after it.
"""

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import Core
from raftcoord.consensus.transport.peers import PeerNode


class Versions:
    """Both sides of the announcement."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._announced: dict[str, str] = {}

    def connected(self, node: PeerNode) -> None:
        """Announce this node's version to a peer."""
        core = self._core
        if core.settings.version:
            core.send(node, msg.Version(term=core.term, version=core.settings.version))

    def disconnected(self, node: PeerNode) -> None:
        """Forget a peer's version, because it may return with another."""
        self._announced.pop(node.id, None)

    def on_version(self, node: PeerNode, m: msg.Version) -> None:
        """Keep a peer's version."""
        self._announced[node.id] = m.version

    def of(self, name: str) -> str | None:
        """Return the version of a peer; None if it is unknown."""
        return self._announced.get(name)
