"""Request ids, batching, retries and timeouts for commands on their way through the log.

A request id is (gateway, boot, seq). The state machine executes each id once and returns the stored
reply for duplicates, so a retry with the same id is always safe:

- No leader: retry when a leader is known, or after a backoff.
- Unknown outcome: retry. From then on only a reply of the state machine settles the outcome.
- Timeout: fail with `OutcomeUnknown` if an attempt may have been executed, else with `NoLeader`.

Every entry carries `low`, the lowest pending sequence number, so that the state machine can discard
the replies below it.

The commands of one event-loop turn become one entry: a batch with its own sequence number, which is
retried unchanged. A busy node collects them for longer (`group_commit`).

Source: Ongaro, Consensus: Bridging Theory and Practice (2014) §6.3.
"""

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import Callable
from operator import attrgetter
from typing import cast

from raftcoord.commands import (
    AnyCommand,
    EncodedPart,
    Envelope,
    Part,
    bounds,
    encode,
    encode_batch,
    encode_part,
    keyed,
)
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.errors import RaftcoordError
from raftcoord.machine.machine import Machine
from raftcoord.server.gateway.group_commit import GroupCommit
from raftcoord.server.gateway.in_flight import (
    Proposer,
    SentEntry,
    Submission,
    ignore,
)
from raftcoord.server.gateway.outcomes import CommandOutcome, OnDone, too_many
from raftcoord.server.gateway.request_ids import HEADER

MIN_BACKOFF = 0.005
MAX_BACKOFF = 0.1
WINDOW = bounds.STORED_ANSWERS - 64
"""Sequence numbers that may be assigned above `low`; the state machine stores no more replies."""
BATCH = bounds.BATCH
BATCH_BYTES = 64 << 10
"""Maximum commands and bytes per entry, so that applying it does not block the loop for long."""
RESERVED = 4
"""1/RESERVED of `WINDOW` is reserved for priority commands."""

_encoded = attrgetter("encoded")


class _Deadlines:
    """Timeouts of all submissions, on one timer.

    A timer per submission would take a fifth of a submission's cost. There are only a few distinct
    timeouts, and submissions with the same timeout expire in arrival order, so one FIFO lane per
    timeout is always sorted.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._lanes: dict[float, deque[Submission]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._fires_at = math.inf

    def add(self, submission: Submission, timeout: float) -> None:
        """Track a new submission that expires in `timeout` seconds."""
        lane = self._lanes.get(timeout)
        if lane is None:
            lane = self._lanes[timeout] = deque()
        lane.append(submission)
        while lane[0].finished:
            lane.popleft()
        if submission.deadline < self._fires_at:
            self._schedule(submission.deadline)

    def _schedule(self, when: float) -> None:
        self.close()
        self._fires_at = when
        self._timer = self._loop.call_at(when, self._expire)

    def _expire(self) -> None:
        self._fires_at = math.inf
        now = self._loop.time()
        try:
            for timeout, lane in list(self._lanes.items()):
                while lane and (lane[0].finished or lane[0].deadline <= now):
                    submission = lane.popleft()
                    if not submission.finished:
                        submission.time_out()
                if not lane:
                    del self._lanes[timeout]
        finally:
            first = min(
                (lane[0].deadline for lane in self._lanes.values() if lane), default=math.inf
            )
            if first < self._fires_at:
                self._schedule(first)

    def close(self) -> None:
        """Cancel the timer."""
        self._fires_at = math.inf
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class PendingCommands:
    """All commands that this node has accepted and that have no outcome yet.

    Args:
        gateway: this gateway's name in request ids.
        boot: start counter in request ids; increases with every start.
        limit: maximum pending commands; priority commands have a separate limit of the same size.
        machine: provides the cluster's feature level.

    Attributes:
        rejected: number of commands that found the limit reached.
        prefix: a request id without its sequence number.
        header: the X-Request-Id header line, with `%d` for the sequence number.
    """

    def __init__(
        self,
        proposer: Proposer,
        gateway: str,
        boot: int,
        limit: int,
        machine: Machine,
    ) -> None:
        self.proposer = proposer
        self.gateway = gateway
        self.boot = boot
        self.limit = limit
        self.rejected = 0
        self._machine = machine
        self._loop = asyncio.get_running_loop()
        self._open: OrderedDict[int, Submission] = OrderedDict()  # by ascending seq
        self._gathered: tuple[list[Submission], list[Submission]] = ([], [])
        self._group_commit = GroupCommit(self._loop, proposer.wake)
        self._last_batch = 0  # seq of the last batch
        self._load = [0, 0]
        self._marks: OrderedDict[int, str] = OrderedDict()  # includes dropped commands
        self._next = 1
        self._parked: list[SentEntry] = []
        self._retry: asyncio.TimerHandle | None = None
        self._pause = MIN_BACKOFF
        self._deadlines = _Deadlines(self._loop)
        self.now = self._loop.time
        self.prefix = f"{gateway}-{boot}-"
        self.header = f"{HEADER}: {self.prefix}%d\r\n".encode()
        self.before_batch: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return len(self._open)

    def prepare(
        self,
        command: AnyCommand,
        on_done: OnDone,
        timeout: float,
        key: str | None = None,
        caller: Caller = NOBODY,
        mark: str = "",
    ) -> Submission:
        """Assign a request id and encode the command. Pass the result to `send`.

        Args:
            timeout: seconds to wait for the outcome.
            key: idempotency key.
            caller: identity and credential under which the command runs.
            mark: see `Submission`.

        Raises:
            Overloaded: too many commands are pending.
            Malformed: the command cannot be encoded.
        """
        seq, low, priority = self._next, self._lowest(), command.priority
        # The node's own commands use the reserved capacity. They cannot simply have priority,
        # which also changes how the state machine applies them.
        reserved = priority or command.internal
        self._check_capacity(reserved, seq - low)
        levels, level = self._machine.levels, self._machine.level
        # A node that is catching up passes through levels at which no leader serves.
        version = levels.version(command, max(level, levels.lowest_served))
        named = None if key is None else keyed(key, command)
        identity, credential = caller
        encoded: EncodedPart | bytes
        # The leader would reject a whole batch for one command above the cluster's level.
        is_too_new = level < levels.highest and levels.since(command, version) > level
        if not is_too_new:
            encoded = encode_part(Part(seq, command, identity, version, named, credential), levels)
        else:
            envelope = Envelope(
                gateway=self.gateway,
                boot=self.boot,
                seq=seq,
                low=low,
                identity=identity,
                command=command,
                v=version,
                key=named,
                credential=credential,
            )
            encoded = encode(envelope, levels)
        self._next = seq + 1
        # Keywords would slow down every command.
        submission = self._open[seq] = Submission(
            self,
            seq,
            encoded,
            on_done,
            priority,
            self.now() + timeout,
            key,
            mark,
            command.batch_places,
            reserved,
        )
        if mark:
            self._marks[seq] = mark
            if len(self._marks) > WINDOW:
                self._marks.popitem(last=False)
        self._load[reserved] += 1
        self._deadlines.add(submission, timeout)
        return submission

    def send(self, submission: Submission) -> None:
        """Propose a standalone command now, or collect a batched one for the next batch."""
        if isinstance(submission.encoded, bytes):
            SentEntry(self, submission.encoded, [submission]).propose()
            return
        self._gathered[not submission.priority].append(submission)
        if not self._delays():
            self.proposer.wake()

    def _delays(self) -> bool:
        """Return whether the collected commands wait for more. A full batch never waits."""
        return self._next - self._last_batch <= BATCH and self._group_commit.delays(len(self._open))

    def attempt_ended(self, entry: SentEntry) -> None:
        """Record that a proposal has its outcome, before its commands get theirs."""
        self._group_commit.completed(entry, len(self._open))

    def handed_over(self) -> None:
        """Record that a queued acquire has got its lock; see `group_commit`."""
        if not self._open:
            self._group_commit.handed_over()

    def run_claimed(self) -> None:
        """Record that a step has claimed the next run; see `group_commit`."""
        self._group_commit.run_claimed()

    def send_gathered(self) -> None:
        """Propose the collected commands, priority commands first."""
        if not any(self._gathered) or self._delays():
            return
        self.before_batch()
        prioritized, others = self._gathered
        self._gathered = ([], [])
        batch: list[Submission] = []
        count = size = 0
        for submission in (*prioritized, *others):
            if submission.finished:
                continue
            more = len(cast(EncodedPart, submission.encoded).data)
            places = submission.weight
            if batch and (size + more > BATCH_BYTES or count + places > BATCH):
                self.entry_of(batch).propose()
                batch, count, size = [], 0, 0
            batch.append(submission)
            count += places
            size += more
        if batch:
            self._last_batch, entry = self._next, self.entry_of(batch)
            self._group_commit.proposed(entry, len(self._open))
            entry.propose()

    def entry_of(self, batch: list[Submission]) -> SentEntry:
        """Return a new entry of these commands, ready to be proposed."""
        low, number = self._lowest(), self._next
        self._next = number + 1
        parts = list(map(_encoded, batch))
        return SentEntry(self, encode_batch(self.gateway, self.boot, number, low, parts), batch)

    def _check_capacity(self, priority: bool, span: int) -> None:
        """Raise Overloaded if another command would exceed a limit.

        Args:
            span: count of sequence numbers assigned since `low`.
        """
        if not priority:
            span += WINDOW // RESERVED
        is_full = self._load[priority] >= self.limit
        if is_full or span >= WINDOW:
            self.rejected += 1
            raise too_many()

    def client_request_id(self, seq: int) -> str:
        """Return the client's id for a recent request, or "" if it has none."""
        return self._marks.get(seq, "").partition(" ")[0]

    def _lowest(self) -> int:
        return next(iter(self._open), self._next)

    def end(self, submission: Submission, outcome: CommandOutcome) -> None:
        """Finish a submission and deliver its outcome, unless it is already finished."""
        if not submission.finished:
            on_done = submission.on_done
            self.drop(submission)
            on_done(outcome)

    def drop(self, submission: Submission) -> None:
        """Finish a submission without delivering an outcome."""
        if submission.finished:
            return
        submission.finished = True
        submission.on_done = ignore  # break the reference cycle with the callback's owner
        del self._open[submission.seq]
        self._load[submission.reserved] -= 1

    def park(self, entry: SentEntry) -> None:
        """Retry an entry after a backoff, or as soon as a leader is known."""
        entry.park(self.now())
        self._parked.append(entry)
        self._schedule_retry()

    def _schedule_retry(self) -> None:
        if self._retry is None:
            self._retry = self._loop.call_later(self._pause, self._retry_parked)
            self._pause = min(self._pause * 2, MAX_BACKOFF)

    def reset_backoff(self) -> None:
        """Reset the retry backoff after an entry was applied."""
        self._pause = MIN_BACKOFF

    def leader_known(self) -> None:
        """Retry parked entries now instead of waiting for the backoff."""
        if self._parked:
            self._retry_parked()

    def _retry_parked(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        if not self.proposer.has_leader:
            self._parked = [entry for entry in self._parked if not entry.is_finished()]
            if self._parked:
                self._schedule_retry()
            return
        parked, self._parked = self._parked, []
        for entry in parked:
            if not entry.is_finished():
                entry.resume(self.now())

    def close(self, error: RaftcoordError) -> None:
        """Fail all commands with `error`, or with OutcomeUnknown if they may have been executed."""
        for submission in list(self._open.values()):
            if submission.may_have_executed():
                submission.time_out()
            else:
                self.end(submission, error)
        self._deadlines.close()
        self._group_commit.reset()
        if self._retry is not None:
            self._retry.cancel()
