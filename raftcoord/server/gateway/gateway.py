"""The way from the routes to the log and the machine, and back.

A command gets its request id here and is followed until its outcome is known (`submissions`);
acquires wait for their events (`waits`), or are refused without the log (`refusing`); reads share
barriers (`reading`); keepalives are gathered into one entry.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Protocol, TypeVar

from raftcoord.commands import AcquireLock, AnyCommand, KeepAlive, KeptAlive
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.errors import NotReady, RaftcoordError
from raftcoord.machine.machine import Applied, Machine
from raftcoord.server.gateway.concurrency_limit import PATIENCE
from raftcoord.server.gateway.in_flight import (
    AnswerGroup,
    PlainCommand,
    PlainGroup,
    Proposer,
    Submission,
)
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone, telling
from raftcoord.server.gateway.pending_commands import PendingCommands
from raftcoord.server.gateway.read_batcher import ReadBatcher, Reader
from raftcoord.server.gateway.transaction_ages import Ages
from raftcoord.server.gateway.waiters import Acquire, AcquireWait, DecisionWaiters, LockWaiters
from raftcoord.server.gateway.watches import MAX_WATCHES, Watches

_log = logging.getLogger("raftcoord.gateway")

SUBMIT_TIMEOUT = 5.0
MAX_IN_FLIGHT = 4_096
MAX_WAITING = 16_384
GATHER = 0.05
"""Seconds keepalives are gathered at most."""
GATHERED = 1_024
"""Keepalives in one command at most."""

_T = TypeVar("_T")


Kept = Callable[[int | None, int, RaftcoordError | None], None]
"""Is told (milliseconds a session lives now, or None where it is gone; revision; error)."""


class Consensus(Proposer, Reader, Protocol):
    """What is needed of `consensus.node.Node`."""

    @property
    def cluster_time(self) -> int:
        """Milliseconds of cluster time, as far as this node can tell."""


class Gateway:
    """This node's gateway. `open` it when the node has started.

    Args:
        max_in_flight: commands without an outcome; keepalives, releases and cancels have as much
            room again. max_waiting: acquires that wait, reads, and waits for decisions; of each.
        max_watches: watches.
        patience: seconds that a request may take at least before others are refused (`pace`).
    """

    def __init__(
        self,
        machine: Machine,
        *,
        max_in_flight: int = MAX_IN_FLIGHT,
        max_waiting: int = MAX_WAITING,
        max_watches: int = MAX_WATCHES,
        patience: float = PATIENCE,
    ) -> None:
        self.machine = machine
        self.decisions = DecisionWaiters(max_waiting)
        self._max_in_flight = max_in_flight
        self._max_waiting = max_waiting
        self._max_watches = max_watches
        self._patience = patience
        self._gathered: list[tuple[int, Kept]] = []
        self._gathering: asyncio.TimerHandle | None = None
        self._closed = False
        self._opened = False

    def open(self, node: Consensus, name: str, boot: int) -> None:
        """Begin to take requests.

        Args:
            name, boot: of the request ids: this node's data folder, and which start of it.
        """
        self._loop = asyncio.get_running_loop()
        self._node = node
        most, patience = self._max_in_flight, self._patience
        self.submissions = PendingCommands(node, name, boot, most, self.machine, patience)
        self.reading = ReadBatcher(node, self._max_waiting, patience)
        self.acquires = LockWaiters(
            self.machine, self.submissions, self._max_waiting, self.reading.check, self.behind
        )
        self.watches = Watches(self.machine, self._max_watches)
        self.ages = Ages(self.machine, self._loop.time)
        self.submissions.before_batch = self._join_batch
        node.before_turn = self._begin_turn
        self._opened = True

    def _begin_turn(self) -> None:
        """Hand consensus what came since the last turn. An error here must not stop the node."""
        try:
            self.reading.send()
            self.submissions.send_gathered()
        except Exception:  # noqa: BLE001
            _log.exception("requests of a turn were not sent; they end when their time is over")

    def after_turn(self, callback: Callable[[], None]) -> None:
        """Call it when consensus has sent what this turn brought."""
        self._node.after_turn(callback)

    def called(self, seq: int) -> str:
        """What its caller calls the request of a command that is being applied, or of a wait that
        ends; empty where it has no name."""
        return self.submissions.mark(seq) or self.acquires.mark(seq)

    # Commands.

    async def submit(
        self,
        command: AnyCommand,
        *,
        key: str | None = None,
        caller: Caller = NOBODY,
        timeout: float = SUBMIT_TIMEOUT,
        mark: str = "",
        begun: Callable[[Submission], None] | None = None,
    ) -> CommandResult:
        """What the machine answers to the command, refusals included.

        Args:
            key: the caller's own for this command, under which it may be sent again.
            caller: on whose behalf.
            timeout: seconds until the outcome must be known.
            mark: what the caller, or its trace, knows the request by.
            begun: is given what can tell of the way.

        Raises:
            NoLeader, Overloaded, StorageFull: not executed. OutcomeUnknown: perhaps executed.
        """
        future: asyncio.Future[CommandResult] = self._loop.create_future()
        told = telling(future)
        submission = self.send(command, told, key=key, caller=caller, timeout=timeout, mark=mark)
        if begun is not None:
            begun(submission)
        return await future

    def send(
        self,
        command: AnyCommand,
        told: OnDone,
        *,
        key: str | None = None,
        caller: Caller = NOBODY,
        timeout: float = SUBMIT_TIMEOUT,
        mark: str = "",
    ) -> Submission:
        """As `submit`, for who wants a call instead of a future.

        Args:
            told: called once with the end, perhaps before this returns.

        Raises:
            NotReady, Overloaded, Malformed: then `told` is not called.
        """
        self._check_open()
        submission = self.submissions.prepare(command, told, timeout, key, caller, mark)
        submission.propose()
        return submission

    def send_plain(self, plain: PlainCommand, answer: AnswerGroup) -> PlainGroup | None:
        """Send a plain acquire or release with the others of this turn.

        Args:
            answer: as in `PendingCommands.join`. It hands an acquire whose client has disconnected to
                `acquires.give_back`.

        Returns:
            The group that it was sent with; None if it has to go through `send` or `send_acquire`.

        Raises:
            Overloaded: too many commands have no outcome yet.
        """
        command = plain.command
        if self._closed or not self._opened or not self.submissions.can_join(command):
            return None
        if type(command) is AcquireLock and (
            command.wait or command.name in self.machine.locks.table.rows or self.acquires.is_full()
        ):
            return None
        return self.submissions.join(plain, answer, SUBMIT_TIMEOUT)

    async def acquire(
        self,
        command: Acquire,
        *,
        key: str | None = None,
        caller: Caller = NOBODY,
        timeout: float = SUBMIT_TIMEOUT,
        mark: str = "",
        begun: Callable[[AcquireWait], None] | None = None,
    ) -> CommandResult:
        """What becomes of an acquire, after its wait; given back where the caller goes away.

        Args, Raises:
            As `submit`. begun: is given what to hand to `acquires.abandon` where the caller goes
            away after this returned.
        """
        future: asyncio.Future[CommandResult] = self._loop.create_future()
        told = telling(future)
        wait = self.send_acquire(command, told, key=key, caller=caller, timeout=timeout, mark=mark)
        if begun is not None:
            begun(wait)
        try:
            return await future
        except asyncio.CancelledError:
            self.acquires.abandon(wait)
            raise

    def send_acquire(
        self,
        command: Acquire,
        told: OnDone,
        *,
        key: str | None = None,
        caller: Caller = NOBODY,
        timeout: float = SUBMIT_TIMEOUT,
        mark: str = "",
    ) -> AcquireWait:
        """As `acquire`, for who wants a call instead of a future; who does not read the answer
        any more hands what this returns to `acquires.abandon`.

        Args, Raises:
            As `send`.
        """
        self._check_open()
        return self.acquires.begin(command, told, timeout, key, caller, mark)

    async def keep_alive(self, session: int) -> tuple[int | None, int]:
        """Milliseconds the session lives now, None where it is gone; and the revision.

        Raises:
            As `submit`.
        """
        future: asyncio.Future[tuple[int | None, int]] = self._loop.create_future()

        def told(left: int | None, revision: int, error: RaftcoordError | None) -> None:
            if future.done():
                return
            if error is None:
                future.set_result((left, revision))
            else:
                future.set_exception(error)

        self.send_keep_alive(session, told)
        return await future

    def send_keep_alive(self, session: int, told: Kept) -> None:
        """As `keep_alive`, for who wants a call instead of a future.

        Raises:
            NotReady: then `told` is not called.
        """
        self._check_open()
        self._gathered.append((session, told))
        if len(self._gathered) >= GATHERED:
            self._send_gathered()
        elif self._gathering is None:
            self._gathering = self._loop.call_later(GATHER, self._send_gathered)

    def _join_batch(self) -> None:
        """Commands are sent now: let the keepalives go with them."""
        if self._gathered:
            self._send_gathered(alone=False)

    def _send_gathered(self, *, alone: bool = True) -> None:
        if self._gathering is not None:
            self._gathering.cancel()
            self._gathering = None
        gathered, self._gathered = self._gathered, []
        if not gathered:
            return

        def told(ended: CommandOutcome) -> None:
            if isinstance(ended, CommandResult) and isinstance(ended.reply, KeptAlive):
                left = dict(zip(ended.reply.ids, ended.reply.expires_in, strict=True))
                for session, kept in gathered:
                    kept(left[session], ended.revision, None)
                return
            error = ended.reply if isinstance(ended, CommandResult) else ended
            assert isinstance(error, RaftcoordError)
            for _, kept in gathered:
                kept(None, 0, error)

        command = KeepAlive(tuple([session for session, _ in gathered]))
        try:
            submission = self.submissions.prepare(command, told, SUBMIT_TIMEOUT, alone=alone)
        except RaftcoordError as error:
            told(error)
        else:
            submission.propose()

    # Reads.

    async def read(
        self, query: Callable[[], _T], *, stale: bool = False, min_revision: int = 0
    ) -> tuple[_T, int]:
        """The query's value and the revision it was read at.

        Args:
            query: reads the machine; called once.
            stale: by what is here now, however old.
            min_revision: wait up to 5 s until this node has it.

        Raises:
            RevisionNotReached, NoLeader, Overloaded; what the query raises.
        """
        self._check_open()
        if min_revision:
            await self.reading.reach(min_revision, SUBMIT_TIMEOUT)
        if stale:
            return self.reading.stale(query)
        return await self.reading.linearizable(query)

    def behind(self) -> int:
        """Milliseconds that have gone by, as far as this node can tell, since the cluster time
        that its state shows: how much less is left of what that state says."""
        return max(0, self._node.cluster_time - self.machine.clock)

    def has_waiters(self) -> bool:
        """Return whether a request or a watch waits for entries to be applied here."""
        if not self._opened:
            return False
        waiters = self.submissions or self.acquires or self.decisions or self.watches
        return bool(waiters) or self.reading.awaits_revision()

    # What the node tells.

    def on_applied(self, revision: int, applied: Applied) -> None:
        """An entry was applied, after which the state is at this revision; its callers have been
        told."""
        if not self._opened:
            return
        self.reading.reached(revision)
        self.watches.applied(revision, applied)
        waiting = len(self.acquires) > 0  # plain acquires are not among these
        for number, event in enumerate(applied.events):
            kind = event.kind
            if kind == "lock.released":
                continue
            if kind in ("lock.granted", "lock.all-granted"):
                if waiting:
                    self.acquires.event(event.data.requests, event.data.reply, applied, number)
            elif kind == "lock.wait-ended":
                self.acquires.event(event.data.requests, event.data.error, applied, number)
            elif kind == "transaction.begun":
                self.ages.changed(event.key)
            elif kind == "transaction.decided":
                self.ages.changed(event.key)
                self.decisions.decided(event.key)
            elif kind == "alarm":
                _log.error("alarm: entry %d, %s: %s", event.data.index, event.key, event.data.trace)

    def resync(self) -> None:
        """A snapshot replaced the state: find out what was passed over."""
        if self._opened:
            self.acquires.look_up(self._node.applied)
            self.decisions.look_up()
            self.reading.reached(self._node.applied)
            self.watches.passed_over(self._node.applied)

    def leader_changed(self) -> None:
        """The leader, or this node's role, is another."""
        if self._opened and self._node.has_leader:
            self.submissions.leader_known()
            self.reading.leader_known()

    # The end.

    @property
    def is_open(self) -> bool:
        """Whether requests are taken."""
        return self._opened and not self._closed

    def _check_open(self) -> None:
        if not self.is_open:
            reason = "stopping" if self._closed else "starting"
            raise NotReady(f"this node is {reason}; ask another", reason=reason)

    def close(self) -> None:
        """Take nothing new; what waits is taken back and told so. What has been sent goes on."""
        self._closed = True
        self._send_gathered()
        self.acquires.close()
        self.decisions.look_up()
        self.watches.close()

    def abort(self) -> None:
        """End what is still open, with an outcome that says what is known."""
        self.submissions.close(NotReady("this node stops", reason="stopping"))
