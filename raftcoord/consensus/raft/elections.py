"""Leader election: applies `rules.elections` to the core's state.

A campaign has two phases. The pre-vote checks whether the node could win without raising the term,
so a partitioned node cannot disrupt the cluster (finding 17). The second phase collects votes in a
set and accepts only the incarnations in the configuration (finding 14). No vote, including the
candidate's own, is sent or counted before it is durable (finding 9).
"""

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import CANDIDATE, FOLLOWER, LEADER, Core
from raftcoord.consensus.rules.elections import (
    LogEnd,
    grants_pre_vote,
    grants_vote,
    is_quorum,
    stagger,
)
from raftcoord.consensus.transport.peers import PeerNode

_NEVER = float("-inf")
SILENT = 3
"""Multiples of `election_max` without a pre-vote message after which a member counts as silent."""


class Electing(Core):
    """Campaigning, voting and tracking of the current leader."""

    leader_heard_at: float = _NEVER
    """Monotonic time of the last contact from a leader."""
    _leaderless_since: float | None = None
    """When this node lost its leader, or began to look for its first one."""
    _pre_vote_term: int | None = None
    _pre_votes: frozenset[str] = frozenset()
    _votes: frozenset[str] = frozenset()
    _stood_at: int = 0
    _forced: bool = False
    _staggered: float | None = None
    """The election deadline that was set when the leader's connection closed."""

    def __init__(self, *args: object, **options: object) -> None:
        self._spoke: dict[str, float] = {}
        super().__init__(*args, **options)  # type: ignore[arg-type]

    def speaking(self) -> frozenset[str] | None:
        """Return the members that took part in this node's search for a leader.

        None while it has a leader or has only just begun to search. A connection alone proves
        little: it stays open for a while after a cable was cut.
        """
        span, now = SILENT * self.settings.election_max, self.now()
        if self.leaderless() < span:
            return None
        return frozenset(name for name, at in self._spoke.items() if now - at < span)

    def leaderless(self) -> float:
        """Return for how many seconds this node has been looking for a leader; 0 if it has one."""
        since = self._leaderless_since
        return 0.0 if self.leader is not None or since is None else self.now() - since

    def elect(self) -> None:
        """Start a campaign if the election deadline has passed."""
        if self.role == LEADER or self.deadline > self.now():
            return
        late = self.now() - self.deadline > self.settings.heartbeat
        if late and not self._forced and not self.deferred:
            self.deferred = True
            # The process was suspended or starved of CPU. The leader's messages may be waiting in
            # the sockets, so read them first.
            self.deadline = self.now() + 2 * self.settings.heartbeat
            return
        self.rearm()
        forced, self._forced = self._forced, False
        self.set_leader(None)
        self.leader_heard_at = _NEVER
        if self._leaderless_since is None:
            self._leaderless_since = self.now()
        if not self.may_stand() or self.log.tail_cut:
            return
        if forced:
            self._stand()
            return
        self._pre_vote_term = self.term + 1
        self._pre_votes = frozenset({self.me})
        end = self.last()
        for node in self.peers():
            request = msg.PreVoteRequest(
                term=self.term, next_term=self.term + 1, last_term=end.term, last_index=end.index
            )
            self.send(node, request)
        self._count_pre_votes()

    def _count_pre_votes(self) -> None:
        if is_quorum(self._pre_votes, self.voters):
            self._stand()

    def _stand(self) -> None:
        self._pre_vote_term = None
        self.counters["elections"] += 1
        self.set_role(CANDIDATE)
        self.set_term(self.term + 1, self.me)
        self._stood_at = self.needs
        self._votes = frozenset({self.me})
        self.rearm()
        end = self.last()
        for node in self.peers():
            request = msg.VoteRequest(term=self.term, last_term=end.term, last_index=end.index)
            self.send_durable(node, request)
        self.count_votes()

    def count_votes(self) -> None:
        """Become leader if a quorum has voted and this node's own vote is durable."""
        durable = self._stood_at <= self.log.synced
        if self.role == CANDIDATE and durable and is_quorum(self._votes, self.voters):
            self.become_leader()

    def become_leader(self) -> None:
        """A quorum voted for this node in this term."""
        raise AssertionError

    def stepped_down(self) -> None:
        """This node led and does not any more."""
        raise AssertionError

    def set_leader(self, node: PeerNode | None) -> None:
        """Record the current leader. A change ends the requests pending at the old one."""
        if node != self.leader:
            self.leader = node
            self._leaderless_since = self.now()
            self.leader_lost()

    def follow(self, term: int, leader: PeerNode | None) -> None:
        """Become a follower in `term`; `leader` is None if unknown (§5.1)."""
        was = self.role
        if term > self.term:
            self._forced = False
            self.set_term(term, None)
        if was != FOLLOWER:
            self.set_role(FOLLOWER)
        if was == LEADER:
            self.rearm()
            self.stepped_down()
        self.set_leader(leader)

    def heed_leader(self, node: PeerNode, term: int) -> bool:
        """Follow `node` and return True, unless its term is stale."""
        if term < self.term:
            return False
        if self.role == LEADER:
            self.broken(f"{node.id} leads term {term} beside me")
        self.leader_heard_at = self.now()
        self._pre_vote_term = None
        if not self._forced:
            self.rearm()
        if self.role != FOLLOWER or self.leader is not node:
            self.follow(term, node)
        return True

    def leader_vanished(self, node: PeerNode) -> None:
        """Schedule a prompt, staggered campaign after the leader's connection has closed."""
        self.set_leader(None)
        self.leader_heard_at = _NEVER
        wait = stagger(self.me, self.voters, node.id, self.settings.stagger)
        self.deadline = self._staggered = self.now() + wait

    def on_pre_vote_request(self, node: PeerNode, m: msg.PreVoteRequest) -> None:
        """Grant or reject a pre-vote.

        A rejection carries this node's term too. Otherwise a node with a longer log and a lower
        term could never be elected.
        """
        self._spoke[node.id] = self.now()
        quiet = self.now() - self.leader_heard_at
        granted = not self.log.tail_cut and grants_pre_vote(
            next_term=m.next_term,
            term=self.term,
            mine=self.last(),
            theirs=LogEnd(m.last_term, m.last_index),
            leader_heard=self.role == LEADER or quiet < self.settings.election_min,
        )
        if not granted and self.deadline == self._staggered:
            # The follower ranked earlier has a shorter log and cannot win: do not wait for it.
            self.deadline = self.now()
        answer = msg.PreVote(term=self.term, next_term=m.next_term, granted=granted)
        self.send_durable(node, answer)

    def on_pre_vote(self, node: PeerNode, m: msg.PreVote) -> None:
        """Count a pre-vote if it belongs to the current campaign."""
        self._spoke[node.id] = self.now()
        asked = self._pre_vote_term == m.next_term == self.term + 1
        if m.granted and asked and self.role != LEADER and self.votes_as(node):
            self._pre_votes |= {node.id}
            self._count_pre_votes()

    def on_vote_request(self, node: PeerNode, m: msg.VoteRequest) -> None:
        """Consider a vote for any node of the cluster. The candidate decides which votes count."""
        grants = not self.log.tail_cut and grants_vote(
            asked_term=m.term,
            term=self.term,
            voted_for=self.voted_for,
            candidate=node.id,
            mine=self.last(),
            theirs=LogEnd(m.last_term, m.last_index),
        )
        if not grants or self.role != FOLLOWER:
            return
        if self.voted_for is None:
            self.set_term(m.term, node.id)
        self.rearm()
        self.send_durable(node, msg.Vote(term=self.term))

    def on_vote(self, node: PeerNode, m: msg.Vote) -> None:
        """Count a vote. A duplicate counts once."""
        if m.term == self.term and self.role == CANDIDATE and self.votes_as(node):
            self._votes |= {node.id}
            self.count_votes()

    def on_timeout_now(self, node: PeerNode, m: msg.TimeoutNow) -> None:
        """Accept a leadership transfer. Skip the pre-vote, which other followers would reject."""
        if m.term == self.term and node == self.leader and self.is_voter():
            self._forced = True
            self.deadline = _NEVER
