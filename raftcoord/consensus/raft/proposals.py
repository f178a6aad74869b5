"""The path of a proposal: queue, forward or append, apply, report the outcome.

Every proposer gets exactly one outcome. The leader stamps entries with cluster time
when it appends them. Its clock starts when its no-op is applied; until then it appends no client
commands.
"""

import logging
import math
from functools import partial

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import (
    CONFIGURATION,
    HEADER,
    KINDS,
    LEADER,
    REGULAR,
    Core,
    stamp,
    time_of,
)
from raftcoord.consensus.raft.pending import (
    NO_DISK,
    NO_LEADER,
    OVERLOADED,
    STORAGE_FULL,
    TOO_LARGE,
    TOO_NEW,
    Backlog,
    Done,
    ForwardedProposals,
    Mark,
    Origin,
    Outcome,
    Proposal,
    ProposalQueue,
    WaitingCallers,
    refused,
    unknown,
)
from raftcoord.consensus.raft.reads import Reads
from raftcoord.consensus.raft.replication import Replication
from raftcoord.consensus.rules.clock import ClusterClock
from raftcoord.consensus.rules.digests import CHECKPOINT
from raftcoord.consensus.rules.levels import COMPARED
from raftcoord.consensus.rules.time_ceiling import SLACK
from raftcoord.consensus.slowness import RateLimitedLogger
from raftcoord.consensus.timing import slice_timer
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.errors import CannotApply

APPLY_SLICE, APPLY_SECONDS = 512, 0.02
"""Commands, and seconds, after which a turn stops applying so that the node responds."""

MAX_PAYLOAD = 2 << 20
"""Maximum bytes of a command. A larger one would not fit into a frame with its envelope."""

APPEND_SLICE = 4096
"""Maximum proposals appended in one turn."""


class Proposals:
    """Pending proposals, the leader's clock, and the application of committed entries."""

    def __init__(self, core: Core, replication: Replication, reads: Reads) -> None:
        self._core = core
        self._replication = replication
        self._reads = reads
        self.queue = ProposalQueue()
        self.waiting = WaitingCallers()
        self._uncommitted = Backlog()
        self._clock = ClusterClock()
        self.writable = False
        self.paused = False
        self._tail_time = 0
        self._advance_index = 0
        self.timer_at = math.inf
        """Monotonic time at which this leader needs a turn for the machine's next timer."""
        self.raise_to = 0
        """Feature level to raise the log to, because all members support it; otherwise 0."""
        self.raised = (0, 0)
        """(index, level) of the last entry by which this leader raised the feature level."""
        self._applied_term = 0
        self._inherited = 0
        self._forwarded = ForwardedProposals(core.run_id, core.settings.forward_timeout)
        self.marked: dict[int, tuple[Mark, float]] = {}
        """Mark and append time of this leader's marked entries, by index."""
        self._refusals = RateLimitedLogger()

    # Interface for the driver.

    def propose(
        self,
        payload: bytes,
        done: Done,
        *,
        priority: bool = False,
        mark: str = "",
    ) -> None:
        """Queue a command to be appended or forwarded; see `Node.propose`."""
        core = self._core
        now = core.now()
        marked = Mark(mark, now) if mark else None
        done = partial(self._confirm_time, now, done)
        if len(payload) > MAX_PAYLOAD:
            core.notify(done, refused(TOO_LARGE))
        elif not self.queue.put(Proposal(payload, priority, done, mark=marked)):
            core.notify(done, refused(OVERLOADED))

    def _confirm_time(self, proposed_at: float, done: Done, outcome: Outcome) -> None:
        if outcome.kind == "applied":
            self._reads.ceiling.confirm(self._core.applied_time, proposed_at, self._core.now())
        done(outcome)

    def _level_allows(self, payload: bytes) -> bool:
        """Return whether the log's feature level allows the payload: all members can read it."""
        features = self._core.settings.features
        if features is None:
            return True
        needed = features.needed(payload)
        return needed <= self._core.machine.level or needed <= self._committed_level()

    def _committed_level(self) -> int:
        """Return the feature level that this leader has committed, or 0.

        A follower may apply that entry before the leader does, and forward commands of the new
        level.
        """
        index, level = self.raised
        return level if index <= self._core.commit else 0

    def cluster_time(self) -> int:
        """Return an estimate of the cluster time in ms. No decision of the machine depends on it.

        A follower extrapolates from the last time that a leader sent, even if it has lost that
        leader: the others may go on.
        """
        core = self._core
        if core.role == LEADER:
            return self.leader_time()
        _, time, heard_at = core.heard_time
        known = max(core.machine.clock, core.applied_time)
        return max(known, time + int((core.now() - heard_at) * 1000)) if time else known

    def time_ceiling(self) -> int:
        """Return a cluster time in ms that no leader has passed; see `rules.time_ceiling`."""
        return max(self.cluster_time(), self._reads.ceiling.read(self._core.now()))

    def check_time(self) -> None:
        """Keep the ceiling close to the estimate. The driver calls this a few times per second."""
        ceiling = self._reads.ceiling
        # It is negative if this node's clock has stood still.
        excess = ceiling.read(self._core.now()) - self.cluster_time()
        if abs(excess) > SLACK or not ceiling.is_current:
            self._reads.confirm_time()

    def leader_time(self) -> int:
        """Return the cluster time to send to followers, so that a successor can continue it."""
        return self._clock.read(self._core.now()) if self.writable else self._inherited

    def stopped_seconds(self) -> float:
        """Return for how long this leader's clock has stood still in the present stall."""
        return max(self._core.now() - self._clock.stops_at, 0.0) if self.writable else 0.0

    def backlog(self) -> dict[str, int]:
        """Return the number of pending items by stage."""
        return {
            "queued": self.queue.count,
            "appended": len(self.waiting),
            "forwarded": len(self._forwarded),
            "held": len(self._core.held),
        }

    def is_ready(self) -> bool:
        """Return whether this node knows the leader and has caught up with its commit index."""
        core = self._core
        if core.role == LEADER:
            return self.writable
        caught_up = self._replication.ready_term == core.term
        return core.leader is not None and caught_up and not self._replication.is_left_behind()

    # Appending and forwarding.

    def become_leader(self) -> None:
        """Prepare for a new term as leader. Proposals wait until the no-op is applied."""
        self.writable = False
        self._advance_index = 0
        self.raise_to = 0
        core = self._core
        heard = core.time_to_inherit(core.last().term)  # an idle leader has written no entry
        written = next(filter(None, (time_of(entry[0]) for entry in reversed(core.entries))), 0)
        # Followers take 0 for no time at all, and would keep extrapolating an earlier leader's.
        self._inherited = max(heard, written, core.applied_time, core.machine.clock, 1)

    def stepped_down(self) -> None:
        """Fail pending reads. Appended proposals keep waiting: a successor may commit them."""
        core = self._core
        core.heard_time = (core.last().term, self.leader_time(), core.now())
        self.writable = False
        self.raised = (0, 0)  # a successor may replace that entry
        self._uncommitted = Backlog()
        self.marked.clear()
        for read in self._reads.rounds.drop_all():
            read(None)

    def leader_lost(self) -> None:
        """End all requests that are waiting for the old leader."""
        self._reads.ceiling.leader_changed(self._core.now())
        for done in self._forwarded.drop_all():
            self._core.notify(done, unknown("the leader changed before it answered"))
        for read in self._reads.forwarded.drop_all():
            read(None)
        self._core.host.leader_changed()

    def process_queue(self) -> None:
        """Append queued proposals on the leader; on other nodes, forward or reject them."""
        core = self._core
        if core.role == LEADER:
            self.timer_at = math.inf
            if self.writable:
                if not self.paused:
                    self._append_queued()
                awaited = core.log.last_index
                if awaited == core.commit and self.queue.count:
                    awaited += 1  # the proposals wait for the next journal file
                self._clock.time_commits(core.now(), core.commit, awaited)
                if self.timer_at > self._clock.stops_at:
                    self.timer_at = math.inf
            elif not self._replication.has_space():
                # The no-op cannot commit until disk space is available.
                for proposal in self.queue.take(APPEND_SLICE):
                    self._refuse(proposal, STORAGE_FULL)
            return
        for done in self._forwarded.expired(core.now()):
            core.notify(done, unknown("the leader did not answer in time"))
        if self.queue.count:
            self._forward_queued()
        if core.leader is not None and (request := self._reads.forwarded.next_request()):
            core.send(core.leader, msg.ReadRequest(term=core.term, id=request))

    def _forward_queued(self) -> None:
        core = self._core
        for proposal in self.queue.take(APPEND_SLICE, self._may_forward):
            if proposal.done is not None and self._replication.is_left_behind():
                self._refuse(proposal, NO_DISK)  # this node could not apply it
                continue
            if proposal.done is None or core.leader is None:
                self._refuse(proposal, NO_LEADER)
                continue
            request = self._forwarded.add(proposal.done, core.now())
            forward = msg.Forward(
                term=core.term,
                id=request,
                payload=proposal.payload,
                priority=proposal.priority,
                mark="" if proposal.mark is None else proposal.mark.text,
            )
            core.send(core.leader, forward)

    def _may_forward(self, size: int) -> bool:
        """Return whether the next proposal can be forwarded or rejected now.

        Forwarding all at once could exceed the write limit and close the connection.
        """
        core = self._core
        return core.leader is None or core.net.has_capacity(core.leader)

    def _append_queued(self) -> None:
        core = self._core
        read_at = core.now()
        now = self._clock.read(read_at)
        if self.queue.count and not self._append_proposals(now):
            return
        if (
            self.raise_to
            and (features := core.settings.features) is not None
            and self._replication.has_space()
            and self._fits(0)
        ):
            command = features.raising(self.raise_to)
            self.raised, self.raise_to = (self._append_own(now, command), self.raise_to), 0
        if (due := core.machine.next_deadline()) is None:
            return
        if due > now:
            self.timer_at = read_at + (due - now) / 1000
        else:
            self._advance_clock(now)  # if it must wait, a commit or new disk space brings a turn

    def _append_proposals(self, now: int) -> bool:
        """Append client proposals. Return False if all must wait for the next journal file."""
        core = self._core
        index = core.log.last_index
        has_space, is_crowded = self._replication.has_space(), self._replication.is_crowded()
        # If the whole queue fits easily, skip the check for each proposal.
        is_tight = has_space and core.log.free_bytes < self.queue.size + 2 * MAX_PAYLOAD
        if is_tight and not self._fits(0):
            return False
        self._uncommitted.commit(core.commit)
        for proposal in self.queue.take(APPEND_SLICE, self._fits if is_tight else None):
            if not has_space and not self._may_free_space(proposal.payload):
                self._refuse(proposal, STORAGE_FULL)
                continue
            max_bytes = core.settings.backlog_bytes * (2 if proposal.priority else 1)
            if (
                index - core.commit >= core.settings.backlog
                or self._uncommitted.size >= max_bytes
                or (is_crowded and has_space and not proposal.priority)
            ):
                self._refuse(proposal, OVERLOADED)
                continue
            if not self._level_allows(proposal.payload):
                self._refuse(proposal, TOO_NEW)
                continue
            index += 1
            if not has_space:
                self._replication.freeing_index = index
            self._uncommitted.add(index, len(proposal.payload))
            self._tail_time = max(self._tail_time, now)
            core.add_entry(stamp(REGULAR, self._tail_time, proposal.payload), index, core.term)
            self._appended(proposal, index)
        return True

    def _may_free_space(self, payload: bytes) -> bool:
        """Return whether to append a command to the rest of the present file on full disks."""
        return self._fits(len(payload)) and self._core.settings.may_free_space(payload)

    def _fits(self, size: int) -> bool:
        """Return whether `size` payload bytes can be written now; see `Journal.fitting`."""
        return self._core.log.fitting((size + HEADER,)) == 1

    def _append_own(self, now: int, command: bytes) -> int:
        """Append a command of the leader, after the clients' timely ones. Return its index."""
        core = self._core
        index = core.log.last_index + 1
        self._tail_time = max(self._tail_time, now)
        core.add_entry(stamp(REGULAR, self._tail_time, command), index, core.term)
        return index

    def _appended(self, proposal: Proposal, index: int) -> None:
        if proposal.mark is not None:
            self.marked[index] = (proposal.mark, self._core.now())
        if proposal.done is not None:
            self.waiting.add(index, self._core.term, proposal.done)
        elif proposal.origin is not None:
            self._replication.await_commit(proposal.origin.node, index)
            self._answer_forward(proposal.origin, index=index)

    def _advance_clock(self, now: int) -> None:
        """Append an entry that only advances the clock, so that due timers fire when idle."""
        core = self._core
        if core.settings.advance is None or self._advance_index > core.applied:
            return
        if not self._replication.has_space() or not self._fits(0):
            return
        self._advance_index = self._append_own(now, core.settings.advance(core.term))

    def _refuse(self, proposal: Proposal, reason: str) -> None:
        core = self._core
        if core.role == LEADER and self._refusals.passes(core.now()):
            fields = {"request": self.name_of(proposal.payload, proposal.mark), "reason": reason}
            self._refusals.say(logging.WARNING, "the leader rejected a proposal", fields)
        level = max(core.machine.level, self._committed_level()) if reason == TOO_NEW else 0
        if proposal.origin is not None:
            self._answer_forward(proposal.origin, reason=reason, level=level)
        elif proposal.done is not None:
            core.notify(proposal.done, refused(reason, level))

    def _answer_forward(
        self, origin: Origin, *, index: int = 0, reason: str | None = None, level: int = 0
    ) -> None:
        core = self._core
        answer = msg.ForwardAnswer(
            term=core.term,
            id=origin.id,
            index=index,
            entry_term=core.term,
            refused=reason,
            level=level,
        )
        core.send(peer_node(origin.node), answer)

    def on_forward(self, node: PeerNode, m: msg.Forward) -> None:
        """Queue a follower's proposal. Its id is unique across restarts."""
        origin = Origin(node.id, m.id)
        if self._core.role != LEADER:
            self._answer_forward(origin, reason=NO_LEADER)
        elif len(m.payload) > MAX_PAYLOAD:
            self._answer_forward(origin, reason=TOO_LARGE)
        else:
            mark = Mark(m.mark, self._core.now()) if m.mark else None
            proposal = Proposal(m.payload, m.priority, None, origin, mark=mark)
            if not self.queue.put(proposal):
                self._refuse(proposal, OVERLOADED)

    def on_forward_answer(self, node: PeerNode, m: msg.ForwardAnswer) -> None:
        """Report a rejection, or wait for the forwarded entry to be applied on this node."""
        core = self._core
        done = self._forwarded.pop(m.id)
        if done is None:
            return
        if m.refused is not None:
            core.notify(done, refused(m.refused, m.level))
        elif m.index <= core.applied:
            core.notify(done, unknown("the entry was applied before its index was known"))
        else:
            self.waiting.add(m.index, m.entry_term, done)

    def log_truncated(self, index: int) -> None:
        """Report truncated entries as unknown: another node may still commit them."""
        for done, outcome in self.waiting.cut(index):
            self._core.notify(done, outcome)

    # Applying.

    def apply_committed(self) -> None:
        """Apply committed entries in log order, at most one slice per turn."""
        core = self._core
        machine = core.machine
        revision = machine.revision
        until = core.now() + APPLY_SECONDS
        stop = revision + APPLY_SLICE
        while core.applied < core.commit and revision < stop and core.now() < until:
            index = core.applied + 1
            command, found, term = core.entries[index - core.log.first_index]
            assert found == index, f"entry {index} is committed and not in the log"
            payload = command[HEADER:]
            if command[:1] != REGULAR:
                self._check_kind(command[:1], index)
                payload = b""
            time = time_of(command)
            try:
                applied = machine.apply_slice(index, term, time, payload, slice_timer(core.now))
            except CannotApply as error:
                text = f"entry {index} cannot be applied: {error}"
                core.stop_process(CannotApply(text, index=index))
            except MemoryError as error:
                core.stop_process(f"entry {index} cannot be applied: {error}")
            if applied is None:
                break
            core.applied = index
            before = revision
            revision = machine.revision
            core.applied_time = max(core.applied_time, time)
            is_by_index = not payload or not index % CHECKPOINT  # see `rules.digests`
            if is_by_index or before // CHECKPOINT < revision // CHECKPOINT:
                digest = machine.digest() if machine.level >= COMPARED else None
                self._replication.digests.mark(core.me, index, digest)
            if index == core.noop_index:
                self._noop_applied(term)
            if self.marked:
                self._report_marked(index, before + 1)
            for done, outcome in self.waiting.applied(index, term, applied.reply, revision):
                core.notify(done, outcome)
            if term > self._applied_term:
                self._applied_term = term
                for done, outcome in self.waiting.superseded(index, term):
                    core.notify(done, outcome)
            core.host.applied_entry(revision, applied)
        if core.applied < core.commit:
            core.host.wake()
        self._reads.serve_read_waits()

    def _check_kind(self, kind: bytes, index: int) -> None:
        """Stop the process if the entry at `index` has an unknown type."""
        if kind not in KINDS:
            text = f"entry {index} has an unknown type: upgrade this node"
            self._core.stop_process(CannotApply(text, index=index))

    def _report_marked(self, index: int, revision: int) -> None:
        core = self._core
        mark, appended = self.marked.pop(index, (None, 0.0))
        if mark is not None and core.settings.carried is not None:
            spent = appended - mark.received_at, core.now() - mark.received_at
            core.notify(partial(core.settings.carried, mark.text, *spent), revision)

    def name_of(self, payload: bytes, mark: Mark | None) -> str:
        """Return the name of a request for log lines, preferring the proposer's mark."""
        if mark is not None:
            return mark.text.partition(" ")[0]
        return self._core.settings.name(payload)

    def _noop_applied(self, term: int) -> None:
        core = self._core
        if core.role == LEADER and term == core.term:
            start = max(core.machine.clock, self._inherited, core.applied_time)
            self._clock.start(start, core.now())
            self._tail_time = start
            self.writable = True
            self._replication.ready_term = core.term
            core.host.leader_changed()
            core.host.wake()

    def snapshot_installed(self, index: int) -> None:
        """Resolve the proposals and reads up to `index` after a snapshot was installed."""
        for done, outcome in self.waiting.covered(index):
            self._core.notify(done, outcome)
        self._reads.serve_read_waits()

    def configuration_command(self, payload: bytes) -> bytes:
        """Return the command of a configuration entry."""
        return stamp(CONFIGURATION, self._tail_time, payload)
