"""Requests for membership, from a node that was started with `--join` or `--auto`."""

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.raft import Raft
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.transport.peers import peer_node


class JoinRequests:
    """Sender that repeats its requests until they commit.

    An uncommitted configuration can be truncated, and the cluster would forget this node. Once it
    has been a member, a process sends no more requests, so that an operator can remove it.
    """

    def __init__(self, settings: NodeSettings) -> None:
        self._address = settings.members[settings.id]
        self._joining = settings.start in ("join", "auto")
        self._rejoining = settings.start == "auto"

    def check(self, raft: Raft) -> None:
        """Send the requests that are still needed. Call it a few times a second."""
        core = raft.core
        if core.is_in(core.history.at(core.commit)):
            self._joining = False
            # The log of a node that has not caught up may lack its removal.
            self._rejoining = self._rejoining and not raft.proposals.is_ready()
        if self._joining:
            self._send(raft, msg.Join)
        if self._rejoining:
            self._send(raft, msg.Rejoin)

    def _send(self, raft: Raft, kind: type[msg.Join]) -> None:
        core = raft.core
        index = core.history.index if core.is_in(core.history.current) else 0
        request = kind(
            term=core.term,
            incarnation=core.log.incarnation,
            peer=self._address.peer,
            http=self._address.http,
            index=index,
            entry_term=(core.term_at(index) or 0) if index else 0,
            level=core.settings.supported_level,
        )
        for name in sorted(core.net.connected):
            core.send(peer_node(name), request)
        core.host.wake()
