"""Callers whose answer comes as an event of a later entry: acquires that queue, and those who
wait for a transaction's decision.

An acquire is known by its request id, the same that its command carries: the machine names the id
in the event that grants it or ends its wait. It is registered before it is proposed, so no event
can come too early. Once the machine answered `Queued`, its number no longer holds `low` back: a
wait of an hour must not keep an hour of answers in the machine. So it cannot be asked again under
its id; after a snapshot was installed over entries, the machine's tables say what became of it.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from raftcoord.commands import (
    AcquireCancelled,
    AcquireLock,
    AcquireLocks,
    AllGranted,
    CancelAcquire,
    Granted,
    Queued,
    Reply,
    SimpleLock,
)
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.errors import (
    Forbidden,
    NoLeader,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    RaftcoordError,
    SessionGone,
    StorageFull,
    Unauthenticated,
)
from raftcoord.machine.events import RequestId
from raftcoord.machine.locks.locks import holder_of
from raftcoord.machine.machine import Applied, Machine
from raftcoord.server.gateway.early_rejection import contended, refusal
from raftcoord.server.gateway.in_flight import Submission
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone, outcome_unknown
from raftcoord.server.gateway.pending_commands import PendingCommands

CANCEL_TIMEOUT = 30.0
"""Seconds for each attempt at a cancel, and in which others are begun."""
CANCEL_PAUSE = 0.5
"""Seconds until a cancel is sent again that was refused for want of room."""
LINGER = 5.0
"""Seconds that what a caller asked for under a key of its own outlives the caller's connection: so
long it can come back, through any node, and finds its place in the queue."""
GRACE = 10.0
"""Seconds a wait may be overdue by our clock: the cluster's stands still without a leader."""

Acquire = AcquireLock | AcquireLocks | SimpleLock


class SentAcquire(Protocol):
    """What identifies an acquire in the log."""

    @property
    def seq(self) -> int: ...
    @property
    def command(self) -> Acquire: ...
    @property
    def caller(self) -> Caller: ...


class AcquireWait:
    """One acquire, from its request to its answer.

    told: called once with the answer, unless it was abandoned before. key: the caller's own, if it
    has one. caller: who that is. replayed: another request under that key came first. queued:
    the machine has it in a queue. abandoned: its caller went away. taken_back: only the outcome of
    its cancel answers it. ended: its answer, once there is one. since: when it was queued.
    """

    __slots__ = (
        "_owner",
        "abandoned",
        "caller",
        "command",
        "ended",
        "key",
        "queued",
        "replayed",
        "seq",
        "since",
        "submission",
        "taken_back",
        "timer",
        "told",
    )

    def __init__(
        self,
        owner: "LockWaiters",
        command: Acquire,
        told: OnDone,
        timeout: float,
        key: str | None,
        caller: Caller,
        mark: str,
    ) -> None:
        self._owner = owner
        self.command = command
        self.told = told
        self.key = key
        self.caller = caller
        self.replayed = False
        self.queued = False
        self.abandoned = False
        self.taken_back = False
        self.ended: CommandOutcome | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.submission: Submission = owner.submissions.prepare(
            command, self._outcome, timeout, key, caller, mark
        )
        self.seq = self.submission.seq

    def _outcome(self, ended: CommandOutcome) -> None:
        """What became of the command itself."""
        if (
            isinstance(ended, CommandResult)
            and isinstance(ended.reply, Queued)
            and not self.abandoned
        ):
            self.queued = True
            self.since = self._owner.loop.time()
            self.replayed = ended.replayed
            overdue = ended.reply.ends_in / 1000 + GRACE
            self.timer = self._owner.loop.call_later(overdue, self._overdue)
            if self._owner.closing:
                self._owner.take_back(self)
        else:
            self._owner.finish(self, ended)

    def waited(self) -> float:
        """Seconds since it was queued; 0 where it was not."""
        return self._owner.loop.time() - self.since if self.queued else 0.0

    def _overdue(self) -> None:
        self._owner.cancel(self)
        error = outcome_unknown("the cluster did not end the wait in time", "timeout", self.key)
        self._owner.finish(self, error)


class LockWaiters:
    """The acquires of this door that are not answered yet; at most `limit`.

    Args:
        check: as `Reading.check`. behind: as `Gateway.behind`.

    Attributes:
        giving_back: cancels that are sent again in a moment, at most `limit`.
    """

    def __init__(
        self,
        machine: Machine,
        submissions: PendingCommands,
        limit: int,
        check: Callable[[Callable[[int | None], None]], None],
        behind: Callable[[], int],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.submissions = submissions
        self._machine = machine
        self._limit = limit
        self._check = check
        self._behind = behind
        self._waits: dict[int, AcquireWait] = {}
        self._lingering: dict[int, AcquireWait] = {}
        self.closing = False
        self.giving_back = 0

    def __len__(self) -> int:
        return len(self._waits)

    def mark(self, seq: int) -> str:
        """As `PendingCommands.mark`, of one that waits."""
        wait = self._waits.get(seq) or self._lingering.get(seq)
        return "" if wait is None else wait.submission.mark.partition(" ")[0]

    def is_full(self) -> bool:
        """Return whether another acquire would be refused because too many have no response."""
        return len(self._waits) >= self._limit

    def begin(
        self,
        command: Acquire,
        told: OnDone,
        timeout: float,
        key: str | None = None,
        caller: Caller = NOBODY,
        mark: str = "",
    ) -> AcquireWait:
        """Send an acquire off; `told` gets the machine's answer, after its wait, or what hindered
        the command.

        Args:
            timeout: seconds until the command has an outcome; the wait comes on top.
            key: the caller's own for it. caller: who wants it. mark: see `Submission`.

        Raises:
            Overloaded, Malformed: nothing was sent.
        """
        if self.is_full():
            raise _too_many_wait()
        wait = AcquireWait(self, command, told, timeout, key, caller, mark)
        self._waits[wait.seq] = wait
        if contended(self._machine, command) and self._refusal(wait) is not None:
            self._check(lambda revision: self._confirm(wait, revision))
        else:
            wait.submission.propose()
        return wait

    def _refusal(self, wait: AcquireWait) -> RaftcoordError | None:
        if (
            wait.key is not None
            and self._machine.keys.find(wait.caller.identity, wait.key) is not None
        ):
            return None  # by what it was granted itself, perhaps
        return refusal(self._machine, wait.command, wait.caller.identity, self._behind())

    def _confirm(self, wait: AcquireWait, revision: int | None) -> None:
        """The state here, which refused the acquire, is as new as the acquire now: refuse it, or
        make the first attempt. Never behind one: it could be refused by what that took."""
        if wait.ended is not None:
            return
        if wait.abandoned:
            self.finish(wait, NoLeader("the caller went away before it was sent"))
            return
        error = None if revision is None else self._refusal(wait)
        if revision is None or error is None:
            wait.submission.propose()
        else:
            self.finish(wait, CommandResult(error, revision))

    def finish(self, wait: AcquireWait, ended: CommandOutcome) -> None:
        """The acquire has its answer."""
        if self._waits.pop(wait.seq, None) is None:
            return
        self.submissions.drop(wait.submission)
        if wait.timer is not None:
            wait.timer.cancel()
        if wait.replayed and isinstance(ended, CommandResult):
            ended = ended._replace(replayed=True)
        wait.ended = ended
        if wait.abandoned:
            self.give_back(wait, ended)
        elif wait.queued and _may_hold(ended) and (error := self._is_over(wait)) is not None:
            wait.ended = error
            self.cancel(wait)
            wait.told(error)
        else:
            wait.told(ended)

    def _is_over(self, wait: AcquireWait) -> RaftcoordError | None:
        """Why who waited is nobody any more. The queue knows his identity, whose rights stand; but
        the credential that he showed may have been revoked since."""
        try:
            self._machine.access.check(wait.command, *wait.caller)
        except (Unauthenticated, Forbidden) as error:
            return error.with_traceback(None)
        return None

    def abandon(self, wait: AcquireWait) -> None:
        """Nobody reads the answer any more, whether it is there or not: what was acquired is given
        back, and a place in the queue too; under a key of the caller's only after a while."""
        if wait.key is None or self.closing or len(self._lingering) >= self._limit:
            self._give_up(wait)
        else:
            self._lingering[wait.seq] = wait
            self.loop.call_later(LINGER, self._linger_over, wait)

    def _linger_over(self, wait: AcquireWait) -> None:
        if self._lingering.pop(wait.seq, None) is not None:
            self._give_up(wait)

    def _give_up(self, wait: AcquireWait) -> None:
        wait.abandoned = True
        if wait.ended is not None:
            self.give_back(wait, wait.ended)
        elif wait.queued:
            self.finish(wait, OutcomeUnknown("the caller went away"))
        # Else its outcome is awaited: a cancel that overtook it would cancel nothing.

    def give_back(self, acquire: SentAcquire, ended: CommandOutcome) -> None:
        """Release what an acquire got, or may have got, because nobody reads its response."""
        if _may_hold(ended):
            self.cancel(acquire)

    def cancel(self, wait: SentAcquire, told: OnDone = lambda ended: None) -> None:
        """Take an acquire back in the log."""
        command, seq = wait.command, wait.seq
        gateway, boot = self.submissions.gateway, self.submissions.boot
        if isinstance(command, SimpleLock):
            cancel = CancelAcquire(command.key, command.value, gateway, boot, seq)
        else:
            (name, *others), owner = _names(command), command.owner
            cancel = CancelAcquire(name, owner, gateway, boot, seq, command.session, tuple(others))
        self._send(cancel, wait.caller, told, self.loop.time() + CANCEL_TIMEOUT)

    def _send(self, cancel: CancelAcquire, caller: Caller, told: OnDone, until: float) -> None:
        """Make an attempt at a cancel, and others while there is no room for it: nobody else
        would give back what its caller does not know of, for the whole wait and lease."""

        def ended(ended: CommandOutcome) -> None:
            why = ended.reply if isinstance(ended, CommandResult) else ended
            no_room = isinstance(why, Overloaded | StorageFull)
            if no_room and not self.closing and self.loop.time() + CANCEL_PAUSE < until:
                self._send_later(cancel, caller, told, until, ended)
            else:
                told(ended)

        try:
            submission = self.submissions.prepare(cancel, ended, CANCEL_TIMEOUT, None, caller)
        except Overloaded as error:
            ended(error)
        else:
            submission.propose()

    def _send_later(
        self,
        cancel: CancelAcquire,
        caller: Caller,
        told: OnDone,
        until: float,
        ended: CommandOutcome,
    ) -> None:
        if self.giving_back >= self._limit:
            told(ended)  # the wait ends by itself, the grant with its lease
            return

        def again() -> None:
            self.giving_back -= 1
            if self.closing:
                told(ended)
            else:
                self._send(cancel, caller, told, until)

        self.giving_back += 1
        self.loop.call_later(CANCEL_PAUSE, again)

    def event(
        self,
        requests: tuple[RequestId, ...],
        reply: Reply | RaftcoordError,
        applied: Applied,
        number: int,
    ) -> None:
        """An entry answered these requests, with the event of this number."""
        for request in requests:
            if request.gateway == self.submissions.gateway and (
                request.boot == self.submissions.boot
            ):
                wait = self._waits.get(request.seq)
                if wait is not None and not wait.taken_back:
                    self.finish(wait, CommandResult(reply, applied.revision_of(number)))

    def look_up(self, revision: int) -> None:
        """Entries were passed over: find the waits that ended in them."""
        for wait in list(self._waits.values()):
            if not wait.queued or wait.taken_back:
                continue
            if (ended := self._found(wait, revision)) is not None:
                self.finish(wait, ended)

    def _found(self, wait: AcquireWait, revision: int) -> CommandOutcome | None:
        """How the wait ended by the machine's tables; None where it goes on."""
        command, locks = wait.command, self._machine.locks
        assert not isinstance(command, SimpleLock), "only the others are queued"
        request = RequestId(self.submissions.gateway, self.submissions.boot, wait.seq)
        holder = holder_of(command.session, wait.caller.identity, command.owner)
        names = _names(command)
        place = locks.queues.place(names[0], holder)
        if place is not None and request in place[1].requests():
            return None
        held = [locks.held_by(name, holder) for name in names]
        grants = {one[1].name: one for one in held if one is not None and one[1].is_of(request)}
        if len(grants) == len(names):
            left = min(locks.grants.expires_in(grant) for _, grant in grants.values())
            tokens = {name: token for name, (token, _) in grants.items()}
            return CommandResult(_granted(command, tokens, max(left - self._behind(), 0)), revision)
        if command.session is not None and self._machine.sessions.live(command.session) is None:
            gone = SessionGone(f"session {command.session} has ended", session=command.session)
            return CommandResult(gone, revision)
        said = "the wait ended in entries that this node was not shown; it holds nothing now"
        return outcome_unknown(said, "snapshot", wait.key)

    def close(self) -> None:
        """This node stops: take back what waits, then tell the callers."""
        self.closing = True
        for wait in list(self._lingering.values()):
            self._linger_over(wait)
        for wait in list(self._waits.values()):
            if wait.queued:
                self.take_back(wait)

    def take_back(self, wait: AcquireWait) -> None:
        """End a wait because this node stops.

        A grant that comes in front of the cancel is given back by it, so it is no answer.
        """
        wait.taken_back = True

        def told(ended: CommandOutcome) -> None:
            error: RaftcoordError
            if isinstance(ended, CommandResult) and isinstance(ended.reply, AcquireCancelled):
                error = NotReady("this node stops; the wait was cancelled", reason="stopping")
            else:
                error = outcome_unknown("this node stops", "stopping", wait.key)
            self.finish(wait, error)

        self.cancel(wait, told)


def _names(command: AcquireLock | AcquireLocks) -> tuple[str, ...]:
    return command.names if isinstance(command, AcquireLocks) else (command.name,)


def _granted(
    command: AcquireLock | AcquireLocks, tokens: dict[str, int], left: int
) -> Granted | AllGranted:
    if isinstance(command, AcquireLocks):
        return AllGranted(tokens, command.owner, command.session, left)
    return Granted(command.name, tokens[command.name], command.owner, command.session, left)


def _may_hold(ended: CommandOutcome) -> bool:
    """Whether the acquire may have got something, or may yet."""
    if isinstance(ended, CommandResult):
        return isinstance(ended.reply, Granted | AllGranted | Queued)
    return isinstance(ended, OutcomeUnknown)


def _too_many_wait() -> Overloaded:
    return Overloaded("too many wait at this node; try again", retry_after=1)


class DecisionWaiters:
    """Who waits for a transaction's decision; at most `limit`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._waiting = 0
        self._waits: dict[str, list[asyncio.Future[None]]] = {}

    def __len__(self) -> int:
        return self._waiting

    async def wait(self, transaction: int, seconds: float) -> None:
        """Return when the transaction may have been decided, or the time is over.

        Raises:
            Overloaded: too many wait.
        """
        if self._waiting >= self._limit:
            raise _too_many_wait()
        key = str(transaction)
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waits.setdefault(key, []).append(future)
        self._waiting += 1
        try:
            async with asyncio.timeout(seconds):
                await future
        except TimeoutError:
            return
        finally:
            self._waiting -= 1
            waiting = self._waits.get(key)
            if waiting is not None and future in waiting:
                waiting.remove(future)
                if not waiting:
                    del self._waits[key]

    def decided(self, key: str) -> None:
        """The transaction was decided."""
        for future in self._waits.pop(key, ()):
            if not future.done():
                future.set_result(None)

    def look_up(self) -> None:
        """Entries were passed over: let all look again."""
        for key in list(self._waits):
            self.decided(key)
