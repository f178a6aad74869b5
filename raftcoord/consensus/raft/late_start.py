"""A member whose log is still empty, although its cluster has already run.

`--init` and a restore give a member the same incarnation each time. If the member loses its data
and is started in that way again, its peers take it for the voter that has acknowledged their
entries, and its vote can elect a leader that lacks them. A member that merely starts after the
others looks the same, so both take these steps:

1. A peer's handshake shows that the cluster has committed a command; see `rules.identity`. The
   member records that it abstains: it neither votes nor counts towards a commit.
2. It asks for the terms of a majority of the voters, without counting itself, and follows no leader
   until they have responded. It may have forgotten a vote in a later term, and would otherwise help
   a deposed leader to commit (Liskov and Cowling, "Viewstamped Replication Revisited", §4.3).
3. It catches up with a leader, and votes again, as after a damaged record.

The voters are those that the member was configured with. If too many of them have left the cluster
since, it waits in step 2 until the operator lets it join, as health advises.

Weaker evidence than a commit could block a new cluster for ever: if the first leader crashes with
the only copy of its no-op, all other members would abstain.
"""

import logging
from typing import Final

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import Core
from raftcoord.consensus.raft.elections import Elections
from raftcoord.consensus.rules.elections import is_quorum
from raftcoord.consensus.transport.peers import PeerNode

_log = logging.getLogger("raftcoord.consensus")

_NO_TERM: Final = 0
"""A pre-vote for this term is never granted, and the rejection carries the sender's term."""
_FROM_LEADER: Final = (msg.Append, msg.Heartbeat, msg.Committed, msg.SnapshotChunk)


class LateStart:
    """The first two of the steps above.

    Attributes:
        is_asking: whether this member still waits for the terms of a majority.
    """

    def __init__(self, core: Core, elections: Elections) -> None:
        self._core = core
        self._elections = elections
        # The journal is sequential, so a leader's entry proves that the term before it is durable.
        self.is_asking = core.log.began_late and not self._has_followed()
        self._responders: set[str] = set()

    def _has_followed(self) -> bool:
        """Return whether a leader has written to this log. Initial entries have the term 0."""
        return self._core.last().term > 0

    def connected(self, node: PeerNode, *, has_committed: bool) -> None:
        """Abstain if a new peer has committed a command while this voter's log is empty."""
        core = self._core
        is_late = has_committed and core.is_voter() and not self._has_followed()
        if is_late and not core.log.began_late:
            text = "%s: the cluster has run without this log, as %s shows; voting once caught up"
            _log.info(text, core.me, node.id)
            core.log.record_late_start()
            self._elections.withdraw()
            self.is_asking = True
        self.ask()

    def ask(self) -> None:
        """Ask the peers whose terms are missing. The driver repeats this a few times per second."""
        if not self.is_asking:
            return
        core = self._core
        query = msg.PreVoteRequest(term=core.term, next_term=_NO_TERM, last_term=0, last_index=0)
        for node in core.peers():
            if node.id not in self._responders:
                core.send(node, query)
        core.host.wake()

    def intercepts(self, node: PeerNode, message: msg.Message) -> bool:
        """Count a response, and return whether to drop the message. Adopt its term first."""
        if isinstance(message, msg.PreVote) and message.next_term == _NO_TERM:
            self._responders.add(node.id)
            self.is_asking = not is_quorum(self._responders, self._core.voters)
        elif isinstance(message, msg.SnapshotChunk):
            # A leader repeats its appends, but would wait for ever for the response to a chunk.
            start_over = msg.SnapshotAnswer(
                term=self._core.term, round=0, index=message.index, offset=0, done=False
            )
            self._core.send_durable(node, start_over)
        return isinstance(message, _FROM_LEADER)
