"""Leader election: applies `rules.elections` to the core's state.

A campaign has two phases. The pre-vote checks whether the node could win without raising the term,
so a partitioned node cannot disrupt the cluster. The second phase collects votes in a
set and accepts only the incarnations in the configuration. No vote, including the
candidate's own, is sent or counted before it is durable.

A slow disk must delay an election, but not fail it. So a node does not campaign while a sync is
pending, its timer restarts when its vote is durable, and until that timer could expire it rejects
pre-votes. An election thus lasts as long as its voters' disks need, and takes no backoff, which
would first have to fail several elections, and would slow down fast disks too.

A candidate asks for votes while its own is being synced. Otherwise the others would not know of it
for two syncs, and any campaign in that time would split the vote. If it crashes before the sync, it
has counted no vote, and may campaign in the same term again. A vote for its first request may
arrive then, and is valid unless damage has shortened the log. So each vote repeats the log's end.

A vote takes two syncs, so that damage to it cannot pass for an incomplete write. Of two nodes that
ask for pre-votes at once, the higher id yields. A late pre-vote does not count.
"""

import math

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import CANDIDATE, FOLLOWER, LEADER, Core
from raftcoord.consensus.raft.opening import would_strand_member
from raftcoord.consensus.rules.elections import (
    LogEnd,
    grants_pre_vote,
    grants_vote,
    is_quorum,
    stagger,
)
from raftcoord.consensus.transport.peers import PeerNode

_NEVER = float("-inf")
SILENT_TIMEOUTS = 3
"""Multiples of `election_max` without a pre-vote message after which a member counts as silent."""
STALLED_TIMEOUTS = 2
"""Multiples of `election_max` within which a follower expects its synced entries to commit."""


class Elections:
    """Campaigning, voting and tracking of the current leader."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.leader_heard_at = _NEVER
        """Monotonic time of the last contact from a leader."""
        self.is_unheard = False
        """Whether that leader has said that it does not hear this node."""
        self._leaderless_since: float | None = None
        """When this node lost its leader, or began to look for its first one."""
        self._pre_vote_term: int | None = None
        self._pre_votes: frozenset[str] = frozenset()
        self._votes: frozenset[str] = frozenset()
        self._vote_position = 0
        self._voted_at = _NEVER
        """When its vote in an undecided election became durable; infinity until then."""
        self._campaigns_after_sync = False
        self._yielded_term = -1
        self._awaited_commit = (0, 0.0)
        """An index that this follower has synced for its leader, and when it noticed that."""
        self._forced = False
        self._staggered: float | None = None
        """The election deadline that was set when the leader's connection closed."""
        self._last_pre_vote_at: dict[str, float] = {}

    def responsive_peers(self) -> frozenset[str] | None:
        """Return the members that took part in this node's search for a leader.

        None while it has a leader or has only just begun to search. A connection alone proves
        little: it stays open for a while after a cable was cut.
        """
        span, now = SILENT_TIMEOUTS * self._core.settings.election_max, self._core.now()
        if self.leaderless() < span:
            return None
        return frozenset(name for name, at in self._last_pre_vote_at.items() if now - at < span)

    def leaderless(self) -> float:
        """Return for how many seconds this node has been looking for a leader; 0 if it has one."""
        since = self._leaderless_since
        return 0.0 if self._core.leader is not None or since is None else self._core.now() - since

    def elect(self) -> None:
        """Start a campaign if the election deadline has passed. A leader must not call this."""
        core = self._core
        if core.deadline > core.now():
            return
        late = core.now() - core.deadline > core.settings.heartbeat
        if late and not self._forced and not core.deadline_extended:
            core.deadline_extended = True
            # The process was suspended or starved of CPU. The leader's messages may be waiting in
            # the sockets, so read them first.
            core.deadline = core.now() + 2 * core.settings.heartbeat
            return
        core.reset_election_timer()
        forced, self._forced = self._forced, False
        self.set_leader(None)
        self.leader_heard_at = _NEVER
        if self._leaderless_since is None:
            self._leaderless_since = core.now()
        if not self._can_lead():
            return
        if forced:
            self._become_candidate()
        elif core.required_sync > core.log.synced:
            self._campaigns_after_sync = True
        else:
            self._request_pre_votes()

    def _can_lead(self) -> bool:
        core = self._core
        if would_strand_member(core):
            return False
        return core.may_campaign() and not core.log.abstains and not core.journal_hang

    def synced(self) -> None:
        """Continue an election that has waited for this node's disk."""
        core = self._core
        if self._voted_at == math.inf and self._vote_position <= core.log.synced:
            self._voted_at, self._campaigns_after_sync = core.now(), False
            core.reset_election_timer()
            self.count_votes()
        elif self._campaigns_after_sync:
            self._campaigns_after_sync = False
            core.deadline = core.now()
            core.host.wake()

    def check_commits(self) -> None:
        """Campaign against a leader that sends heartbeats but commits too slowly.

        Its own disk may be slow while it reaches too few followers to commit without it. This node
        keeps following meanwhile. It wins the pre-vote only if a majority either waits for the
        leader too or is cut off from it, which cannot happen if the followers' disks are the cause.
        The driver calls this a few times per second.
        """
        core = self._core
        if core.role != FOLLOWER or core.leader is None:
            return
        if self._is_leader_stalled() and self._can_lead():
            self._request_pre_votes()
            core.host.wake()
        elif self._awaited_commit[0] <= core.commit:
            synced = core.log.synced_index
            # Entries of earlier terms commit only with a later one (§5.4.2).
            self._awaited_commit = (synced if core.term_at(synced) == core.term else 0, core.now())

    def _is_leader_stalled(self) -> bool:
        core = self._core
        index, since = self._awaited_commit
        timeout = STALLED_TIMEOUTS * core.settings.election_max
        return index > core.commit and core.now() - since > timeout

    def _request_pre_votes(self) -> None:
        core = self._core
        self._pre_vote_term = core.term + 1
        self._pre_votes = frozenset({core.me})
        end = core.last()
        for node in core.peers():
            request = msg.PreVoteRequest(
                term=core.term,
                next_term=core.term + 1,
                last_term=end.term,
                last_index=end.index,
                asked_at=core.now(),
            )
            core.send(node, request)
        self._count_pre_votes()

    def _count_pre_votes(self) -> None:
        if is_quorum(self._pre_votes, self._core.voters):
            self._become_candidate()

    def _become_candidate(self) -> None:
        core = self._core
        self._pre_vote_term = None
        core.counters["elections"] += 1
        core.set_role(CANDIDATE)
        # The requests wait for the log that they describe, but not for the vote that follows it.
        end = core.last()
        request = msg.VoteRequest(term=core.term + 1, last_term=end.term, last_index=end.index)
        for node in core.peers():
            core.send_durable(node, request)
        self._vote(request.term, core.me)
        self.set_leader(None)
        self._votes = frozenset({core.me})
        core.reset_election_timer()
        self.count_votes()

    def _vote(self, term: int, candidate: str) -> None:
        core = self._core
        core.set_term(term, candidate)
        self._vote_position, self._voted_at = core.required_sync, math.inf

    def count_votes(self) -> None:
        """Become leader if a quorum has voted and this node's own vote is durable."""
        core = self._core
        durable = self._vote_position <= core.log.synced
        if core.role == CANDIDATE and durable and is_quorum(self._votes, core.voters):
            self._campaigns_after_sync = False
            core.hooks.become_leader()

    def set_leader(self, node: PeerNode | None) -> None:
        """Record the current leader. A change ends the requests pending at the old one."""
        core = self._core
        if node != core.leader:
            core.leader = node
            self._leaderless_since = core.now()
            self._awaited_commit = (0, 0.0)
            core.hooks.leader_lost()

    def follow(self, term: int, leader: PeerNode | None) -> None:
        """Become a follower in `term`; `leader` is None if unknown (§5.1)."""
        core = self._core
        was = core.role
        if term > core.term:
            self._forced = False
            core.set_term(term, None)
        if was != FOLLOWER:
            core.set_role(FOLLOWER)
        if was == LEADER:
            core.reset_election_timer()
            core.hooks.stepped_down()
        self.set_leader(leader)

    def withdraw(self) -> None:
        """End any campaign of this node, and forget its leader."""
        self._pre_vote_term = None
        self.follow(self._core.term, None)

    def accept_leader(self, node: PeerNode, term: int) -> bool:
        """Follow `node` and return True, unless its term is stale."""
        core = self._core
        if term < core.term:
            return False
        if core.role == LEADER:
            core.invariant_failed(f"both {node.id} and this node lead term {term}")
        self.leader_heard_at = core.now()
        if self._pre_vote_term is not None and not self._is_leader_stalled():
            self._pre_vote_term = None
        if not self._forced:
            core.reset_election_timer()
        if core.role != FOLLOWER or core.leader is not node:
            self._voted_at, self._campaigns_after_sync = _NEVER, False
            self.follow(term, node)
        return True

    def peer_connected(self) -> None:
        """Bring the first campaign after a start forward, once all voters are connected.

        This saves a starting cluster an election timeout. If a leader exists, the pre-vote fails.
        """
        core = self._core
        present = {core.me, *(node.id for node in core.peers())}
        if self._leaderless_since is None and present >= core.voters:
            wait = stagger(core.me, core.voters, "", core.settings.stagger)
            core.deadline = min(core.deadline, core.now() + wait)

    def leader_disconnected(self, node: PeerNode) -> None:
        """Schedule a prompt, staggered campaign after the leader's connection has closed."""
        core = self._core
        self.set_leader(None)
        self.leader_heard_at = _NEVER
        wait = stagger(core.me, core.voters, node.id, core.settings.stagger)
        core.deadline = self._staggered = core.now() + wait

    def on_pre_vote_request(self, node: PeerNode, m: msg.PreVoteRequest) -> None:
        """Grant or reject a pre-vote.

        A rejection carries this node's term too. Otherwise a node with a longer log and a lower
        term could never be elected.
        """
        core = self._core
        self._last_pre_vote_at[node.id] = core.now()
        if core.journal_hang:
            return  # the responses would pile up, and the node repeats its request
        heard_at = _NEVER if self.is_unheard or self._is_leader_stalled() else self.leader_heard_at
        quiet = core.now() - max(heard_at, self._voted_at)
        granted = not core.log.abstains and grants_pre_vote(
            next_term=m.next_term,
            term=core.term,
            mine=core.last(),
            theirs=LogEnd(m.last_term, m.last_index),
            leader_heard=core.role == LEADER or quiet < core.settings.election_min,
        )
        if not granted and core.deadline == self._staggered:
            # The follower ranked earlier has a shorter log and cannot win: do not wait for it.
            core.deadline = core.now()
        if granted and self._pre_vote_term is not None and node.id < core.me:
            self._yield_campaign()
        answer = msg.PreVote(
            term=core.term, next_term=m.next_term, granted=granted, asked_at=m.asked_at
        )
        if granted:  # it promises nothing, and its term is not higher than the receiver's
            core.send(node, answer)
        else:
            core.send_durable(node, answer)

    def _yield_campaign(self) -> None:
        """Abandon this node's pre-vote, because a node with a lower id runs one too.

        Random timeouts do not separate two campaigns if a round trip exceeds their spread. The
        other node may be unable to win, so this one yields only once per term.
        """
        core = self._core
        if self._yielded_term != core.term:
            self._yielded_term, self._pre_vote_term = core.term, None
            core.reset_election_timer()

    def on_pre_vote(self, node: PeerNode, m: msg.PreVote) -> None:
        """Count a pre-vote if it belongs to the current campaign, and has arrived in time.

        A node whose round trips take longer would step down right after its election. By winning
        again and again, it could keep a majority with slow disks from electing one of its own.
        """
        core = self._core
        self._last_pre_vote_at[node.id] = core.now()
        timeout = core.settings.election_max - core.settings.heartbeat
        if m.asked_at is not None and core.now() - m.asked_at > timeout:
            return
        current = self._pre_vote_term == m.next_term == core.term + 1
        if m.granted and current and core.role != LEADER and core.vote_counts(node):
            self._pre_votes |= {node.id}
            self._count_pre_votes()

    def on_vote_request(self, node: PeerNode, m: msg.VoteRequest) -> None:
        """Consider a vote for any node of the cluster. The candidate decides which votes count."""
        core = self._core
        grants = not core.log.abstains and grants_vote(
            request_term=m.term,
            term=core.term,
            voted_for=core.voted_for,
            candidate=node.id,
            mine=core.last(),
            theirs=LogEnd(m.last_term, m.last_index),
        )
        if not grants or core.role != FOLLOWER:
            return
        if core.voted_for is None:
            self._vote(m.term, node.id)
        core.reset_election_timer()
        vote = msg.Vote(
            term=core.term,
            last_term=m.last_term,
            last_index=m.last_index,
            time=core.time_to_inherit(m.last_term),
        )
        core.send_durable(node, vote)

    def on_vote(self, node: PeerNode, m: msg.Vote) -> None:
        """Count a vote, unless it was for a longer log (§5.4.1). A duplicate counts once."""
        core = self._core
        if LogEnd(m.last_term, m.last_index) > core.last():
            return
        if m.term == core.term and core.role == CANDIDATE and core.vote_counts(node):
            self._votes |= {node.id}
            # This node may have been down or cut off, but some voter has heard the last leader.
            if m.time > core.time_to_inherit(core.last().term):
                core.heard_time = (core.last().term, m.time, core.now())
            self.count_votes()

    def on_timeout_now(self, node: PeerNode, m: msg.TimeoutNow) -> None:
        """Accept a leadership transfer. Skip the pre-vote, which other followers would reject."""
        core = self._core
        if m.term == core.term and node == core.leader and core.is_voter():
            self._forced = True
            core.deadline = _NEVER
