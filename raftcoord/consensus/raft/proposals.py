"""The path of a proposal: queue, forward or append, apply, report the outcome.

Every proposer gets exactly one outcome (finding 16). The leader stamps entries with cluster time
when it appends them. Its clock starts when its no-op is applied; until then it appends no client
commands.
"""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Any

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import (
    CONFIGURATION,
    HEADER,
    KINDS,
    LEADER,
    REGULAR,
    stamp,
    time_of,
)
from raftcoord.consensus.raft.keepalive_batcher import KeepaliveBatcher
from raftcoord.consensus.raft.pending import (
    NO_LEADER,
    OVERLOADED,
    STORAGE_FULL,
    TOO_LARGE,
    TOO_NEW,
    AskedLeader,
    Backlog,
    Done,
    Mark,
    Origin,
    Outcome,
    Proposal,
    ProposalQueue,
    WaitingCallers,
    refused,
    unknown,
)
from raftcoord.consensus.raft.reads import AskedReads, ReadDone
from raftcoord.consensus.raft.replication import Replicating
from raftcoord.consensus.rules.clock import ClusterClock
from raftcoord.consensus.rules.digests import CHECKPOINT
from raftcoord.consensus.rules.levels import COMPARED
from raftcoord.consensus.slowness import RateLimitedLogger
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.errors import CannotApply

_log = logging.getLogger("raftcoord.consensus")

APPLY_SLICE, APPLY_SECONDS = 512, 0.02
"""Commands, and seconds, after which a turn stops applying so that the node responds."""

MAX_PAYLOAD = 2 << 20
"""Maximum bytes of a command. A larger one would not fit into a frame with its envelope."""

APPEND_SLICE = 4096
"""Maximum proposals appended in one turn."""


class Serving(Replicating):
    """Pending proposals, the leader's clock, and the application of committed entries."""

    def __init__(self, *args: object, **options: object) -> None:
        self._queue = ProposalQueue()
        self._waiting = WaitingCallers()
        self._uncommitted = Backlog()
        self._clock = ClusterClock()
        self._writable = False
        self._paused = False
        self._tail_time = 0
        self._advance_index = 0
        self.raise_to = 0
        """Feature level to raise the log to, because all members support it; otherwise 0."""
        self.raised = (0, 0)
        """(index, level) of the last entry by which this leader raised the feature level."""
        self._applied_term = 0
        self._applied_time = 0
        self._inherited = 0
        journal: Any = options["journal"]
        settings: Any = options["settings"]
        self._gathering = KeepaliveBatcher(settings.merge)
        # A wiped node counts boots from the start, so the incarnation keeps request ids unique.
        run = journal.incarnation << 16 | journal.boot & 0xFFFF
        self._asked = AskedLeader(run, settings.forward_patience)
        self._asked_reads = AskedReads(run)
        self._read_waits: list[tuple[int, ReadDone]] = []
        self.marked: dict[int, tuple[Mark, float]] = {}
        """Mark and append time of this leader's marked entries, by index."""
        self._refusals = RateLimitedLogger()
        super().__init__(*args, **options)

    # Interface for the driver.

    def propose(
        self,
        payload: bytes,
        done: Done,
        *,
        priority: bool = False,
        gather: bool = False,
        mark: str = "",
    ) -> None:
        """Queue a command to be appended or forwarded; see `Node.propose`."""
        marked = Mark(mark, self.now()) if mark else None
        if len(payload) > MAX_PAYLOAD:
            self._tell(done, refused(TOO_LARGE))
        elif not self._put(Proposal(payload, priority, done, gather=gather, mark=marked)):
            self._tell(done, refused(OVERLOADED))

    def _is_known(self, payload: bytes) -> bool:
        """Return whether the log's feature level allows the payload: all members can read it."""
        features = self.settings.features
        if features is None:
            return True
        needed = features.needed(payload)
        return needed <= self.machine.level or needed <= self._committed_level()

    def _committed_level(self) -> int:
        """Return the feature level that this leader has committed, or 0.

        A follower may apply that entry before the leader does, and forward commands of the new
        level.
        """
        index, level = self.raised
        return level if index <= self.commit else 0

    def _put(self, proposal: Proposal) -> bool:
        if proposal.gather and self._is_known(proposal.payload):
            return self._gathering.put(proposal, self.now())
        return self._queue.put(proposal)

    def read(self, done: ReadDone) -> None:
        """Call `done` with the read index once it is applied, or with None if there is none."""
        if self.role == LEADER:
            self.reads.add(self._when_applied(done))
        elif self.leader is None:
            done(None)
        else:
            self._asked_reads.add(self._when_applied(done))

    def _when_applied(self, done: ReadDone) -> ReadDone:
        def reached(index: int | None) -> None:
            if index is None or index <= self.applied:
                self._call(done, index)
            else:
                self._read_waits.append((index, done))

        return reached

    def cluster_time(self) -> int:
        """Return the cluster time in ms. For display only: no decision depends on it.

        A follower extrapolates from the last time that the leader sent.
        """
        if self.role == LEADER and self._writable:
            return max(self.machine.clock, self._clock.read(self.now()))
        term, time = self.heard_time
        known = max(self.machine.clock, self._applied_time)
        if term != self.term or not time or self.leader is None:
            return known
        return max(known, time + int((self.now() - self.leader_heard_at) * 1000))

    def leader_time(self) -> int:
        """Return the cluster time to send to followers, so that a successor can continue it."""
        return self._clock.read(self.now()) if self._writable else 0

    def backlog(self) -> dict[str, int]:
        """Return the number of pending items by stage."""
        return {
            "queued": len(self._queue) + len(self._gathering),
            "appended": len(self._waiting),
            "forwarded": len(self._asked),
            "held": len(self.held),
        }

    def is_ready(self) -> bool:
        """Return whether this node knows the leader and has caught up with its commit index."""
        if self.role == LEADER:
            return self._writable
        return self.leader is not None and self.ready_term == self.term

    # Appending and forwarding.

    def become_leader(self) -> None:
        """Prepare for a new term as leader. Proposals wait until the no-op is applied."""
        self._writable = False
        self._advance_index = 0
        self.raise_to, self.raised = 0, (0, 0)
        # Inherit the time that passed under the previous leader after its last entry, but only if
        # the log ends in that leader's term. Otherwise a later leader may have granted leases by a
        # clock that this node never saw.
        term, time = self.heard_time
        self._inherited = time if term == self.last().term else 0
        super().become_leader()

    def stepped_down(self) -> None:
        """Fail pending reads. Appended proposals keep waiting: a successor may commit them."""
        self._writable = False
        self._uncommitted = Backlog()
        self.marked.clear()
        for read in self.reads.drop_all():
            read(None)

    def leader_lost(self) -> None:
        """End all requests that are waiting for the old leader (finding 16)."""
        for done in self._asked.drop_all():
            self._tell(done, unknown("the leader changed before it answered"))
        for read in self._asked_reads.drop_all():
            read(None)
        self.host.leader_changed()

    def take_proposals(self) -> None:
        """Append queued proposals on the leader; on other nodes, forward or reject them."""
        if self.role == LEADER:
            if self._writable and not self._paused:
                self._append_queued()
            elif not self._writable and not self.has_room():
                # The no-op cannot commit until disk space is available.
                for proposal in (*self._gathering.take(), *self._queue.take(APPEND_SLICE)):
                    self._refuse(proposal, STORAGE_FULL)
            return
        for done in self._asked.expired(self.now()):
            self._tell(done, unknown("the leader did not answer in time"))
        queued = self._queue.take(APPEND_SLICE, self._may_forward)
        for proposal in chain(self._gathering.take(), queued):
            if proposal.done is None or self.leader is None:
                self._refuse(proposal, NO_LEADER)
                continue
            request = self._asked.add(proposal.done, self.now())
            forward = msg.Forward(
                term=self.term,
                id=request,
                payload=proposal.payload,
                priority=proposal.priority,
                gather=proposal.gather,
                mark="" if proposal.mark is None else proposal.mark.text,
            )
            self.send(self.leader, forward)
        request_id = self._asked_reads.ask() if self.leader is not None else None
        if request_id is not None and self.leader is not None:
            self.send(self.leader, msg.ReadRequest(term=self.term, id=request_id))

    def _may_forward(self, size: int) -> bool:
        """Return whether the next proposal can be forwarded or rejected now.

        Forwarding all at once could exceed the write limit and close the connection.
        """
        return self.leader is None or self.net.takes_more(self.leader)

    def _append_queued(self) -> None:
        now = self._clock.read(self.now())
        due = self.machine.next_deadline()
        if (len(self._queue) or len(self._gathering)) and not self._append_asked(now, due):
            return
        features = self.settings.features
        if self.raise_to and features is not None and self.has_room() and self._fits(0):
            command = features.raising(self.raise_to)
            self.raised, self.raise_to = (self._append_own(now, command), self.raise_to), 0
        if due is not None and due <= now:
            self._advance_clock(now)

    def _append_asked(self, now: int, due: int | None) -> bool:
        """Append client proposals. Return False if all must wait for the next journal file.

        Args:
            due: cluster time of the machine's next timer.
        """
        index = self.last_index()
        room = self.has_room()
        # If the whole queue fits easily, skip the check for each proposal.
        is_tight = room and self.log.room < self._queue.size + 2 * MAX_PAYLOAD
        if is_tight and not self._fits(0):
            return False
        queued = self._queue.take(APPEND_SLICE, self._fits if is_tight else None)
        if self._gathering.ripe_at is not None:
            queued = chain(self._gathered(now, due, is_tight=is_tight), queued)
        self._uncommitted.commit(self.commit)
        for proposal in queued:
            if not room:
                self._refuse(proposal, STORAGE_FULL)
                continue
            max_bytes = self.settings.backlog_bytes * (2 if proposal.priority else 1)
            if index - self.commit >= self.settings.backlog or self._uncommitted.size >= max_bytes:
                self._refuse(proposal, OVERLOADED)
                continue
            if not self._is_known(proposal.payload):
                self._refuse(proposal, TOO_NEW)
                continue
            index += 1
            self._uncommitted.add(index, len(proposal.payload))
            self._tail_time = max(self._tail_time, now)
            self.add_entry(stamp(REGULAR, self._tail_time, proposal.payload), index, self.term)
            for part in proposal.parts or (proposal,):
                self._appended(part, index)
        return True

    def _fits(self, size: int) -> bool:
        """Return whether `size` payload bytes can be written now; see `Journal.fitting`."""
        return self.log.fitting((size + HEADER,)) == 1

    def _append_own(self, now: int, command: bytes) -> int:
        """Append a command of the leader, after the clients' timely ones. Return its index."""
        index = self.last_index() + 1
        self._tail_time = max(self._tail_time, now)
        self.add_entry(stamp(REGULAR, self._tail_time, command), index, self.term)
        return index

    def _gathered(self, now: int, due: int | None, *, is_tight: bool) -> Iterator[Proposal]:
        """Yield the batched keepalives if their delay is over or a due timer could expire them."""
        if self._gathering.is_ripe(self.now()) or (due is not None and due <= now):
            for bundle in self._gathering.bundles():
                if is_tight and not self._fits(len(bundle.payload)):
                    self._refuse(bundle, OVERLOADED)
                else:
                    yield bundle

    def _appended(self, proposal: Proposal, index: int) -> None:
        if proposal.mark is not None:
            self.marked[index] = (proposal.mark, self.now())
        if proposal.done is not None:
            self._waiting.add(index, self.term, proposal.done)
        elif proposal.origin is not None:
            self.owed[proposal.origin.node] = index
            self.deferred_appends.exempt(peer_node(proposal.origin.node))
            self._answer_forward(proposal.origin, index=index)

    def _advance_clock(self, now: int) -> None:
        """Append an entry that only advances the clock, so that due timers fire when idle."""
        if self.settings.advance is None or self._advance_index > self.applied:
            return
        if not self.has_room() or not self._fits(0):
            return
        self._advance_index = self._append_own(now, self.settings.advance(self.term))

    def wake_for_deadline(self) -> float | None:
        """Return the seconds until the next timer or keepalive batch is due, or None."""
        ripe, due = self._gathering.ripe_at, self._seconds_to_deadline()
        if ripe is None or not self._writable or self._paused:
            return due
        wait = max(ripe - self.now(), 0.0)
        return wait if due is None else min(wait, due)

    def _seconds_to_deadline(self) -> float | None:
        due = self.machine.next_deadline()
        waits = self.settings.advance is None or self._advance_index > self.applied
        if due is None or waits or not self._writable:
            return None
        left = due - self._clock.read(self.now())
        if left <= 0 and not (self.has_room() and self._fits(0)):
            return None  # new disk space triggers a turn anyway
        return max(left, 1) / 1000

    def _refuse(self, proposal: Proposal, reason: str) -> None:
        for part in proposal.parts:
            self._refuse(part, reason)
        if self.role == LEADER and self._refusals.passes(self.now()):
            who = {"request": self.name_of(proposal.payload, proposal.mark), "reason": reason}
            self._refusals.say(logging.WARNING, "the leader refuses what it is sent", who)
        level = max(self.machine.level, self._committed_level()) if reason == TOO_NEW else 0
        if proposal.origin is not None:
            self._answer_forward(proposal.origin, reason=reason, level=level)
        elif proposal.done is not None:
            self._tell(proposal.done, refused(reason, level))

    def _answer_forward(
        self, origin: Origin, *, index: int = 0, reason: str | None = None, level: int = 0
    ) -> None:
        answer = msg.ForwardAnswer(
            term=self.term,
            id=origin.id,
            index=index,
            entry_term=self.term,
            refused=reason,
            level=level,
        )
        self.send(peer_node(origin.node), answer)

    def on_forward(self, node: PeerNode, m: msg.Forward) -> None:
        """Queue a follower's proposal. Its id is unique across restarts (finding 15)."""
        origin = Origin(node.id, m.id)
        if self.role != LEADER:
            self._answer_forward(origin, reason=NO_LEADER)
        elif len(m.payload) > MAX_PAYLOAD:
            self._answer_forward(origin, reason=TOO_LARGE)
        else:
            mark = Mark(m.mark, self.now()) if m.mark else None
            proposal = Proposal(m.payload, m.priority, None, origin, m.gather, mark=mark)
            if not self._put(proposal):
                self._refuse(proposal, OVERLOADED)

    def on_forward_answer(self, node: PeerNode, m: msg.ForwardAnswer) -> None:
        """Report a rejection, or wait for the forwarded entry to be applied on this node."""
        done = self._asked.pop(m.id)
        if done is None:
            return
        if m.refused is not None:
            self._tell(done, refused(m.refused, m.level))
        elif m.index <= self.applied:
            self._tell(done, unknown("the entry was applied before its place was known"))
        else:
            self._waiting.add(m.index, m.entry_term, done)

    def entries_cut(self, index: int) -> None:
        """Report truncated entries as unknown: another node may still commit them."""
        for done, outcome in self._waiting.cut(index):
            self._tell(done, outcome)

    def _tell(self, done: Done, outcome: Outcome) -> None:
        self._call(done, outcome)

    def _call(self, done: Callable[[Any], None], what: Any) -> None:
        try:
            done(what)
        except Exception:  # noqa: BLE001  # finding 12: a caller's fault is not the log's
            self.counters["caller_errors"] += 1
            _log.exception("a caller failed on its outcome")

    def on_read_request(self, node: PeerNode, m: msg.ReadRequest) -> None:
        """Respond with a read index. One request may stand for many reads."""

        def done(index: int | None) -> None:
            self.send(node, msg.ReadAnswer(term=self.term, id=m.id, index=index))
            if index is not None:
                self.push_commit(node, index)
            self.host.wake()

        if self.role == LEADER:
            self.reads.add(done)
        else:
            done(None)

    def on_read_answer(self, node: PeerNode, m: msg.ReadAnswer) -> None:
        """Pass the leader's read index to the reads that are waiting for it."""
        for done in self._asked_reads.answered(m.id):
            done(m.index)

    # Applying.

    def apply_committed(self) -> None:
        """Apply committed entries in log order, at most one slice per turn."""
        revision, until = self.machine.revision, self.now() + APPLY_SECONDS
        stop = revision + APPLY_SLICE
        while self.applied < self.commit and revision < stop and self.now() < until:
            index = self.applied + 1
            entry = self.entry_at(index)
            if entry is None:
                self.stop_process(f"entry {index} is committed and not in the log")
            command, _, term = entry
            if command[:1] not in KINDS:
                text = f"entry {index} is of a kind unknown here: upgrade this node"
                self.stop_process(CannotApply(text, index=index))
            payload = command[HEADER:] if command[:1] == REGULAR else b""
            try:
                time = time_of(command)
                applied = self.machine.apply(index, term, time, payload)
            except CannotApply as error:
                text = f"entry {index} cannot be applied: {error}"
                self.stop_process(CannotApply(text, index=index))
            except MemoryError as error:
                self.stop_process(f"entry {index} cannot be applied: {error}")
            self.applied = index
            before, revision = revision, self.machine.revision
            # The machine's clock may lag behind the entry's time.
            self._applied_time = max(self._applied_time, time)
            if before // CHECKPOINT < revision // CHECKPOINT:
                comparable = self.machine.level >= COMPARED
                self.digests.mark(self.me, index, self.machine.digest() if comparable else None)
            if index == self.noop_index:
                self._first_applied(term)
            if self.marked:
                self._carried(index, before + 1)
            for done, outcome in self._waiting.applied(index, term, applied.reply, revision):
                self._tell(done, outcome)
            if term > self._applied_term:
                self._applied_term = term
                for done, outcome in self._waiting.superseded(index, term):
                    self._tell(done, outcome)
            self.host.applied_entry(revision, applied)
        if self.applied < self.commit:
            self.host.wake()
        self.serve_read_waits()

    def _carried(self, index: int, revision: int) -> None:
        mark, appended = self.marked.pop(index, (None, 0.0))
        if mark is not None and self.settings.carried is not None:
            spent = appended - mark.came, self.now() - mark.came
            self._call(partial(self.settings.carried, mark.text, *spent), revision)

    def name_of(self, payload: bytes, mark: Mark | None) -> str:
        """Return the name of a request for log lines, preferring the proposer's mark."""
        if mark is not None:
            return mark.text.partition(" ")[0]
        return self.settings.name(payload) if self.settings.name is not None else ""

    def _first_applied(self, term: int) -> None:
        if self.role == LEADER and term == self.term:
            start = max(self.machine.clock, self._inherited, self._applied_time)
            self._clock.start(start, self.now())
            self._tail_time = start
            self._writable = True
            self.ready_term = self.term
            self.host.leader_changed()
            self.host.wake()

    def serve_read_waits(self) -> None:
        """Complete the reads that were waiting for an index that is now applied."""
        if self._read_waits:
            ready = [wait for wait in self._read_waits if wait[0] <= self.applied]
            self._read_waits = [wait for wait in self._read_waits if wait[0] > self.applied]
            for index, done in ready:
                self._call(done, index)

    def passed_over(self, index: int) -> None:
        """Resolve the proposals and reads up to `index` after a snapshot was installed."""
        for done, outcome in self._waiting.covered(index):
            self._tell(done, outcome)
        self.serve_read_waits()

    def configuration_command(self, payload: bytes) -> bytes:
        """Return the command of a configuration entry."""
        return stamp(CONFIGURATION, self._tail_time, payload)
