"""One member's Raft: wires the components together, runs the tick and dispatches messages.

The leader's administrative tasks are here too: feature levels, membership and leadership transfer.
"""

import logging
import traceback
from collections.abc import Callable

import msgspec

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import CANDIDATE, LEADER
from raftcoord.consensus.raft.pending import BAD_MEMBER, NO_LEADER, NOT_NOW, Done, Outcome, refused
from raftcoord.consensus.raft.snapshotter import Packing
from raftcoord.consensus.rules.levels import common_level
from raftcoord.consensus.rules.membership import (
    Configuration,
    Member,
    encode_configuration,
    is_single_change,
    member_problem,
)
from raftcoord.consensus.slowness import NOTED, Slowness
from raftcoord.consensus.timing import Timing
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.errors import NodeTooOld

_log = logging.getLogger("raftcoord.consensus")

YIELD = 4
"""Election timeouts for which a leader that was stuck on full disks does not campaign."""


RETURN = 60.0
"""Seconds until a member may return to the addresses that it left last."""


class _Transfer:
    """Leadership transfer in progress (dissertation §3.10)."""

    def __init__(self, target: str, until: float, done: Callable[[bool], None]) -> None:
        self.target = target
        self.until = until
        self.done = done


class Raft(Packing):
    """One member's Raft. The driver calls `tick` in every loop iteration with new input.

    Each component holds references only to those created before it. Calls in the other direction go
    through `Core.hooks`, which is this object.
    """

    def __init__(self, *args: object, **options: object) -> None:
        self._transfer: _Transfer | None = None
        self._look_due = 0.0
        self._stuck_since = 0.0
        self._left: dict[str, tuple[Member, float]] = {}
        self._warned_of: dict[str, float] = {}
        self.applying = Timing()
        super().__init__(*args, **options)
        self.slowness = Slowness(self.settings.slow)

    def tick(self) -> None:
        """Run one turn: elect, commit, apply, append, replicate, snapshot."""
        self.elect()
        if self.role == LEADER:
            self._lead()
        if self.applied == self.commit:
            self.serve_read_waits()
        else:
            before, began = self.applied, self.now()
            self.apply_committed()
            ended = self.now()
            self.applying.add(ended - began)
            self.apply_time += ended - began
            if ended - began > NOTED:
                self.slowness.took("apply", began, ended, entries=self.applied - before)
        self.take_proposals()
        if self.role == LEADER:
            self.send_appends(beat=self.now() >= self.next_heartbeat_at)
        self.care_for_snapshots()

    def is_idle(self) -> bool:
        """Return whether `tick` has nothing to do until new input arrives or a timer fires."""
        if self.role == LEADER:
            self.count_copies()
            if self._transfer is not None or self.reads.fresh or self.has_unsent(self.last_index()):
                return False
        if self.role == CANDIDATE or self.applied != self.commit:
            return False
        return not len(self._queue) and not len(self._gathering)

    def wake_at(self) -> float:
        """Return the monotonic time at which `tick` is due even without input."""
        if self.role != LEADER:
            return self.deadline
        due, deadline = self.next_heartbeat_at, self.wake_for_deadline()
        if self.deferred_appends.followers:
            due = min(due, self.deferred_appends.until)
        return due if deadline is None else min(due, self.now() + deadline)

    def receive(self, node: PeerNode, message: msg.Message) -> None:
        """Adopt a higher term (§5.1), then dispatch the message by type."""
        # Inlines `or_stop`, which costs more than handling many of the messages.
        try:
            if message.term > self.term and not isinstance(message, _ASKS_ONLY):
                self.follow(message.term, None)
            _HANDLERS[type(message)](self, node, message)
        except Exception:  # noqa: BLE001  # see `or_stop`
            self.stop_process(traceback.format_exc())

    def connected(self, node: PeerNode) -> None:
        """Restart replication to a newly connected peer and check its feature level."""
        with self.or_stop():
            if self.role == LEADER:
                self.restart_peer(node)
            link = self.net.connection(node.id)
            if link is not None:
                self._is_new_enough(node, link.level)
            self.host.wake()

    def disconnected(self, node: PeerNode) -> None:
        """Handle a closed connection. This detects a crashed leader faster than the timeout."""
        with self.or_stop():
            self._sender.stop(node.id)
            if self.role == LEADER:
                self.restart_peer(node)
            elif node == self.leader:
                self.leader_vanished(node)
            self.host.wake()

    def _lead(self) -> None:
        self.count_copies()
        if self._transfer is not None:
            self._continue_transfer(self._transfer)
        now = self.now()
        if now < self._look_due:
            return
        self._look_due = now + self.settings.heartbeat
        if not self.hears_quorum():
            _log.warning("%s: no quorum answers, stepping down in term %d", self.me, self.term)
            self.follow(self.term, None)
        elif self.me not in self.voters and self.history.index <= self.commit:
            self.follow(self.term, None)  # its own removal has committed (dissertation §4.2.2)
        elif self._is_stuck(now):
            _log.warning("%s: others have no room for what it has, leaving it to them", self.me)
            self.follow(self.term, None)
            self.deadline = now + YIELD * self.settings.election_max
        elif self._transfer is None and self.log.full:
            self._hand_over_for_room()
        else:
            self._promote()
            self._raise_level()

    def _is_stuck(self, now: float) -> bool:
        """Return whether full disks keep this new leader from replicating its older entries.

        If so, a member with a shorter log should lead.
        """
        if self._writable or self.has_room():
            self._stuck_since = now
        return now - self._stuck_since > 2 * self.settings.election_max

    def member_left(self, node: PeerNode) -> None:
        """Cancel the snapshot transfer to a removed member. If added again, it starts over."""
        self._sender.stop(node.id)

    def become_leader(self) -> None:
        """Start a term as leader, and watch whether its no-op commits."""
        self._stuck_since = self.now()
        super().become_leader()

    def stepped_down(self) -> None:
        """Cancel snapshot transfers and reads, and complete a pending leadership transfer."""
        self._sender.stop_all()
        if self._transfer is not None:
            self._end_transfer(self._transfer, True)
        super().stepped_down()

    # Feature levels.

    def _raise_level(self) -> None:
        """Request a higher feature level if every member supports it."""
        features, under_way = self.settings.features, self.raised[0] > self.applied
        self.raise_to = 0
        if features is None or under_way or not self._writable or self.log.full:
            return
        # A silent member may have been replaced although its connection still looks alive.
        since = self.now() - self.settings.election_max
        there = [n for n in self.others if self.same_folder(n) and self.heard.get(n, 0.0) > since]
        links = [self.net.connection(node.id) for node in there]
        if len(links) < len(self.others):
            return
        level = common_level([features.known, *(link.level for link in links if link)])
        if level > self.machine.level:
            _log.info("every member knows feature level %d: the cluster's rises to it", level)
            self.raise_to = level

    def _is_new_enough(self, node: PeerNode, level: int) -> bool:
        """Return whether a node of this feature level can apply the log. If not, stop that node."""
        needed = max(self.machine.level, self.raised[1])
        if self.settings.features is None or level >= needed:
            return True
        self.send(node, msg.TooOld(term=self.term, level=needed))
        return False

    def on_too_old(self, node: PeerNode, m: msg.TooOld) -> None:
        """Stop if the log has, or is about to have, a feature level that this build lacks."""
        if self.settings.features is not None and m.level > self.settings.features.known:
            known = self.settings.features.known
            self.stop_process(NodeTooOld.at("the cluster", m.level, known))

    # Membership.

    def change_configuration(self, new: Configuration, done: Done) -> None:
        """Append `new`, or reject it unless it is a single change that is safe to make now."""
        if self.role != LEADER:
            self._tell(done, refused(NO_LEADER))
            return
        before = self.history.current.members
        if any(member_problem(name, one, before.get(name)) for name, one in new.members.items()):
            self._tell(done, refused(BAD_MEMBER))
            return
        first_committed = self.noop_index is not None and self.commit >= self.noop_index
        allowed = (
            first_committed
            and self._writable
            and self.history.index <= self.commit
            and is_single_change(self.history.current, new)
            and not self.log.full
        )
        if not allowed:
            self._tell(done, refused(NOT_NOW))
            return
        index = self.last_index() + 1
        command = self.configuration_command(encode_configuration(new))
        self._waiting.add(index, self.term, done)
        self.add_entry(command, index, self.term)
        self.host.wake()

    def _promote(self) -> None:
        if self.history.index > self.commit:
            return
        for name, member in self.history.current.members.items():
            node = peer_node(name)
            if not member.promote or node not in self.linked or not self.same_folder(node):
                continue
            behind = self.last_index() - self.match_index.get(node, 0)
            if behind <= self.settings.promote_within and self.match_index.get(node, 0):
                _log.info("%s has caught up and becomes a voter", name)
                self.change_configuration(self.history.current.promoted(name), lambda _: None)
                return

    def on_join(self, node: PeerNode, m: msg.Join) -> None:
        """Add an empty node as a learner, replacing any earlier incarnation with its name.

        It is promoted once it has caught up. Followers forward the request, because the node knows
        only the members in its configuration file, and the leader may not be among them.
        """
        if not self._is_new_enough(node, m.level):
            return
        if self.role != LEADER:
            if not m.node and self.leader is not None:
                self.send(self.leader, msgspec.structs.replace(m, node=node.id))
                self.host.wake()
            return
        name = m.node or node.id
        if self.history.had(name, m.incarnation):
            return  # already a member, or removed and unaware of it
        if 0 < m.index <= self.commit and self.term_at(m.index) == m.entry_term:
            return  # was a member before the retained history begins
        learner = Member(m.peer, m.http, incarnation=m.incarnation, voter=False, promote=True)
        new = self.history.current.with_member(name, learner)
        if new.voters:
            _log.info("%s joins as a learner", name)
            self.change_configuration(new, lambda _: None)

    def on_moved(self, node: PeerNode, m: msg.Moved) -> None:
        """Record a member's new addresses. Ignore removed members and other incarnations."""
        if self.role == LEADER and self.same_folder(node):
            self.record_addresses(node.id, m.peer, m.http)

    def record_addresses(self, name: str, peer: str, http: str) -> None:
        """Write a member's new addresses into the log, as a membership change of its own.

        Does nothing while another change is under way or this leader may not change members yet:
        the member repeats its announcement until the log has the addresses. A return to addresses
        that the member has just left waits for a minute: two processes with copies of one data
        folder would move the member to and fro.
        """
        known = self.history.current.members[name]
        moved = msgspec.structs.replace(known, peer=peer, http=http)
        left, at = self._left.get(name, (None, 0.0))
        if moved != known and moved == left and self.now() - at < RETURN:
            if at != self._warned_of.get(name):
                self._warned_of[name] = at
                _log.error(
                    "%s is at %s and at %s: do two processes run with copies of its data? Stop the"
                    " older one at once, or votes can be given twice",
                    *(name, known.peer, peer),
                )
            return

        def done(outcome: Outcome) -> None:
            if outcome.kind == "applied":
                self._left[name] = known, self.now()
                _log.info("%s moved: members find it at %s, clients at %s", name, peer, http)

        if moved != known:
            self.change_configuration(self.history.current.with_member(name, moved), done)

    # Leadership transfer.

    def transfer(self, target: str | None, done: Callable[[bool], None]) -> None:
        """Transfer leadership to `target`, or if None, to the most up-to-date voter.

        Writes pause for at most `transfer_patience`. Calls `done(False)` if the transfer fails.
        """
        candidates = [node for node in self.peers() if self.votes_as(node)]
        if target is not None:
            candidates = [node for node in candidates if node.id == target]
        if self.role != LEADER or not candidates or self._transfer is not None:
            done(False)
            return
        best = max(candidates, key=lambda node: self.match_index[node])
        until = self.now() + self.settings.transfer_patience
        self._transfer = _Transfer(best.id, until, done)
        self._paused = True
        self.deferred_appends.end_period(self.next_index)
        self.host.wake()

    def _continue_transfer(self, transfer: _Transfer) -> None:
        node = peer_node(transfer.target)
        if self.now() >= transfer.until or node not in self.linked:
            self._end_transfer(transfer, False)
        elif self.match_index.get(node, 0) == self.last_index():
            self.send(node, msg.TimeoutNow(term=self.term))

    def _end_transfer(self, transfer: _Transfer, moved: bool) -> None:
        self._transfer = None
        self._paused = False
        transfer.done(moved)

    def _hand_over_for_room(self) -> None:
        for node in self.peers():
            roomy = not self.peer_full.get(node.id, True)
            if roomy and self.votes_as(node) and self.match_index[node] == self.last_index():
                _log.warning("%s: disk is full, handing over to %s", self.me, node.id)
                self.transfer(node.id, lambda _: None)
                return


_ASKS_ONLY = (msg.PreVoteRequest, msg.Join, msg.TooOld)
"""Messages that do not make the receiver adopt their term."""
_HANDLERS: dict[type[msg.Message], Callable[..., None]] = {
    msg.PreVoteRequest: Raft.on_pre_vote_request,
    msg.PreVote: Raft.on_pre_vote,
    msg.VoteRequest: Raft.on_vote_request,
    msg.Vote: Raft.on_vote,
    msg.Append: Raft.on_append,
    msg.Heartbeat: Raft.on_heartbeat,
    msg.Committed: Raft.on_committed,
    msg.AppendAnswer: Raft.on_append_answer,
    msg.SnapshotChunk: Raft.on_snapshot_chunk,
    msg.SnapshotAnswer: Raft.on_snapshot_answer,
    msg.TimeoutNow: Raft.on_timeout_now,
    msg.Forward: Raft.on_forward,
    msg.ForwardAnswer: Raft.on_forward_answer,
    msg.ReadRequest: Raft.on_read_request,
    msg.ReadAnswer: Raft.on_read_answer,
    msg.Join: Raft.on_join,
    msg.Moved: Raft.on_moved,
    msg.TooOld: Raft.on_too_old,
    msg.Diverged: Raft.on_diverged,
}
