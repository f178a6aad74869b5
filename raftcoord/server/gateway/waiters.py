"""Acquires, which may wait for an event of a later entry.

The event that ends an acquire's wait carries the acquire's request id. The acquire is registered
before it is proposed, so it cannot miss that event.

After the reply `Queued`, the acquire stops holding back `low`; otherwise an hour's wait would keep
an hour of replies in the state machine. It therefore cannot be retried with its id. If a snapshot
skips the event, the outcome is reconstructed from the lock tables.

Only an acquire that may wait needs a place under the limit on waiters; the limit on pending
commands bounds the others. Without a place, it is still sent if the lock looks free. If it is
queued after all, it is cancelled.
"""

import asyncio
from collections.abc import Callable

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
    LockHeld,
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
from raftcoord.server.credential_expiry import require_unexpired
from raftcoord.server.flow.shared_limit import SharedLimit, too_many_waiters
from raftcoord.server.gateway.early_rejection import is_contended, refusal
from raftcoord.server.gateway.in_flight import Submission
from raftcoord.server.gateway.outcomes import (
    CommandOutcome,
    CommandResult,
    OnDone,
    outcome_unknown,
)
from raftcoord.server.gateway.pending_commands import PendingCommands

CANCEL_TIMEOUT = 30.0
"""Timeout in seconds of each cancel attempt, and the period in which retries may start."""
CANCEL_PAUSE = 0.5
"""Seconds before retrying a cancel that failed with Overloaded, StorageFull or NotReady."""
RETRY_LINGER = 5.0
"""Seconds for which an acquire with an idempotency key outlives its connection. Within this time
the client can retry through any node and keep its place in the queue.
"""
OVERDUE_GRACE = 10.0
"""Seconds a wait may be overdue by the local clock: cluster time stops without a leader."""

Acquire = AcquireLock | AcquireLocks | SimpleLock


class AcquireWait:
    """One acquire, from request to response.

    Attributes:
        on_done: called once with the outcome, unless the acquire is abandoned first.
        key: idempotency key, if any.
        replayed: an earlier request had the same key.
        has_place: it counts towards the limit on waiters.
        queued: the acquire is in the lock's queue.
        began: event-loop time before its first attempt.
        since: event-loop time at which it was queued.
        abandoned: the client has disconnected.
        cancelling: a cancel is in progress, and only its outcome may finish the acquire.
        outcome: None until the acquire has finished.
    """

    __slots__ = (
        "_owner",
        "abandoned",
        "began",
        "caller",
        "cancelling",
        "command",
        "has_place",
        "key",
        "on_done",
        "outcome",
        "queued",
        "replayed",
        "seq",
        "since",
        "submission",
        "timer",
    )

    def __init__(
        self,
        owner: "LockWaiters",
        command: Acquire,
        on_done: OnDone,
        timeout: float,
        key: str | None,
        caller: Caller,
        mark: str,
    ) -> None:
        self._owner = owner
        self.command = command
        self.on_done = on_done
        self.key = key
        self.caller = caller
        self.replayed = False
        self.has_place = False
        self.queued = False
        self.abandoned = False
        self.cancelling = False
        self.outcome: CommandOutcome | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.submission: Submission = owner.submissions.prepare(
            command, self._outcome, timeout, key, caller, mark
        )
        self.seq = self.submission.seq
        self.began = self.submission.deadline - timeout

    def _outcome(self, outcome: CommandOutcome) -> None:
        """Start waiting if the command was queued; otherwise finish with its outcome."""
        if (
            isinstance(outcome, CommandResult)
            and isinstance(outcome.reply, Queued)
            and not self.abandoned
        ):
            self.queued = True
            self.since = self._owner.loop.time()
            self.replayed = outcome.replayed
            overdue = outcome.reply.ends_in / 1000 + OVERDUE_GRACE
            self.timer = self._owner.loop.call_later(overdue, self._overdue)
            self._owner.keep_waiting(self)
        elif self.submission.entry and self.submission.entry.unsure:
            self._owner.finish_retry(self, outcome)
        else:
            self._owner.finish(self, outcome)

    def idle(self) -> float:
        """Return the seconds spent between attempts."""
        return self.submission.idle()

    def waited(self) -> float:
        """Return the seconds since the acquire was queued, or 0 if it was not."""
        return self._owner.loop.time() - self.since if self.queued else 0.0

    def _overdue(self) -> None:
        self._owner.cancel(self)
        error = outcome_unknown("the cluster did not end the wait in time", "timeout", self.key)
        self._owner.finish(self, error)


class LockWaiters:
    """This node's unfinished acquires.

    Args:
        after_barrier: `ReadBatcher.after_barrier`.
        clock_lag: `Gateway.clock_lag`.
        note_round_trip: `Consensus.note_round_trip`.
        unix_time: `Gateway.unix_time`.

    Attributes:
        places: those of the acquires that may wait, with `limit` as their limit.
        cancel_retries: number of cancels waiting to be retried, at most `limit`.
    """

    def __init__(
        self,
        machine: Machine,
        submissions: PendingCommands,
        limit: int,
        after_barrier: Callable[[Callable[[int | None], None]], None],
        clock_lag: Callable[[], int],
        note_round_trip: Callable[[float], None],
        unix_time: Callable[[], float],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.submissions = submissions
        self._machine = machine
        self._limit = limit
        self.places = SharedLimit(limit)
        self._after_barrier = after_barrier
        self._clock_lag = clock_lag
        self._note_round_trip = note_round_trip
        self._unix_time = unix_time
        self._waits: dict[int, AcquireWait] = {}
        self._lingering: dict[int, AcquireWait] = {}
        self.closing = False
        self.cancel_retries = 0

    def __len__(self) -> int:
        return len(self._waits)

    def client_request_id(self, seq: int) -> str:
        """Return the client's id for a waiting acquire, or "" if it has none."""
        wait = self._waits.get(seq) or self._lingering.get(seq)
        return "" if wait is None else wait.submission.mark.partition(" ")[0]

    def begin(
        self,
        command: Acquire,
        on_done: OnDone,
        timeout: float,
        key: str | None = None,
        caller: Caller = NOBODY,
        mark: str = "",
    ) -> AcquireWait:
        """Send an acquire; `on_done` receives the final outcome, after any wait in the queue.

        Arguments and errors are as in `PendingCommands.prepare`. `timeout` excludes the wait.
        """
        identity = caller.identity
        may_wait = not isinstance(command, SimpleLock) and command.wait > 0
        if may_wait and not self.places.admits(identity) and self._is_held(command, identity):
            raise too_many_waiters()
        wait = AcquireWait(
            owner=self,
            command=command,
            on_done=on_done,
            timeout=timeout,
            key=key,
            caller=caller,
            mark=mark,
        )
        wait.has_place = may_wait and self.places.take(identity)
        self._waits[wait.seq] = wait
        if is_contended(self._machine, command) and self._refusal(wait) is not None:
            self._after_barrier(lambda revision: self._confirm(wait, revision))
        else:
            self.submissions.send(wait.submission)
        return wait

    def _is_held(self, command: Acquire, identity: str) -> bool:
        return isinstance(refusal(self._machine, command, identity, self._clock_lag()), LockHeld)

    def keep_waiting(self, wait: AcquireWait) -> None:
        """Let an acquire stay in the queue that it has just entered, if this node can serve it."""
        wait.has_place = wait.has_place or self.places.take(wait.caller.identity)
        if self.closing:
            self._end_wait(wait, _stopping())
        elif not wait.has_place:
            self._end_wait(wait, too_many_waiters())

    def _refusal(self, wait: AcquireWait) -> RaftcoordError | None:
        if self._machine.access.begun and not wait.caller.identity:
            return None  # not yet authenticated: the lock may be held by this very caller
        if (
            wait.key is not None
            and self._machine.idempotency_keys.find(wait.caller.identity, wait.key) is not None
        ):
            return None  # a retry: the lock may be held by this very request
        return refusal(self._machine, wait.command, wait.caller.identity, self._clock_lag())

    def _confirm(self, wait: AcquireWait, revision: int | None) -> None:
        """Repeat the early rejection check after the barrier, then reject or propose.

        This must not run after an attempt, or the acquire could be rejected by its own grant.
        """
        if wait.outcome is not None:
            return
        if wait.abandoned:
            self.finish(wait, NoLeader("the client disconnected before the acquire was sent"))
            return
        error = None if revision is None else self._refusal(wait)
        if revision is None or error is None:
            self.submissions.send(wait.submission)
        else:
            self.finish(wait, CommandResult(error, revision))

    def finish(self, wait: AcquireWait, outcome: CommandOutcome) -> None:
        """Finish an acquire and deliver its outcome, or undo it if the client cannot use it."""
        if self._waits.pop(wait.seq, None) is None:
            return
        self.submissions.drop(wait.submission)
        if wait.has_place:
            self.places.release(wait.caller.identity)
        if wait.timer is not None:
            wait.timer.cancel()
        if wait.replayed and isinstance(outcome, CommandResult):
            outcome = CommandResult(outcome.reply, outcome.revision, replayed=True)
        wait.outcome = outcome
        if wait.abandoned:
            self._release_abandoned(wait, outcome)
        elif wait.queued and _may_hold(outcome) and (error := self._access_error(wait)) is not None:
            wait.outcome = error
            self.cancel(wait)
            wait.on_done(error)
        else:
            wait.on_done(outcome)

    def finish_retry(self, wait: AcquireWait, outcome: CommandOutcome) -> None:
        """Finish an acquire of which an earlier attempt may have been queued.

        A duplicate batch has the revisions of that attempt, but the wait may have ended later. As
        after any wait, the caller must still have access.
        """
        may_wait = not isinstance(wait.command, SimpleLock) and wait.command.wait > 0
        if may_wait and isinstance(outcome, CommandResult):
            outcome = CommandResult(outcome.reply, self._machine.revision, outcome.replayed)
            wait.queued, wait.since = True, self.loop.time()
        self.finish(wait, outcome)

    def _access_error(self, wait: AcquireWait) -> RaftcoordError | None:
        """Return an error if the waiter has lost access while it was queued.

        The queue ends a wait with its credential, but does not know this node's wall clock.
        """
        access = self._machine.access
        try:
            access.check(wait.command, *wait.caller)
            if wait.caller.credential in access.lifetimes.rows:
                require_unexpired(access, wait.caller.credential, self._unix_time())
        except (Unauthenticated, Forbidden) as error:
            return error.with_traceback(None)
        return None

    def abandon(self, wait: AcquireWait) -> None:
        """Release the grant or queue position of a disconnected client.

        With an idempotency key this is delayed by `RETRY_LINGER`. Further calls have no effect.
        """
        if wait.abandoned or wait.seq in self._lingering:
            return
        if wait.key is None or self.closing or len(self._lingering) >= self._limit:
            self._give_up(wait)
        else:
            self._lingering[wait.seq] = wait
            self.loop.call_later(RETRY_LINGER, self._linger_over, wait)

    def _linger_over(self, wait: AcquireWait) -> None:
        if self._lingering.pop(wait.seq, None) is not None:
            self._give_up(wait)

    def _give_up(self, wait: AcquireWait) -> None:
        wait.abandoned = True
        if wait.outcome is not None:
            self._release_abandoned(wait, wait.outcome)
        elif wait.queued:
            self.finish(wait, OutcomeUnknown("the client disconnected"))
        # Otherwise wait for the outcome: a cancel that overtook the acquire would do nothing.

    def _release_abandoned(self, acquire: AcquireWait, outcome: CommandOutcome) -> None:
        """Cancel a disconnected client's acquire if it was or may have been granted or queued."""
        if _may_hold(outcome):
            self.cancel(acquire)

    def cancel(self, wait: AcquireWait, on_done: OnDone = lambda outcome: None) -> None:
        """Undo an acquire with a `CancelAcquire` command."""
        command, seq = wait.command, wait.seq
        gateway, boot = self.submissions.gateway, self.submissions.boot
        if isinstance(command, SimpleLock):
            cancel = CancelAcquire(command.key, command.value, gateway, boot, seq)
        else:
            (name, *others), owner = _names(command), command.owner
            cancel = CancelAcquire(
                name=name,
                owner=owner,
                gateway=gateway,
                boot=boot,
                seq=seq,
                session=command.session,
                others=tuple(others),
            )
        self.send_cancel(cancel, wait.caller, on_done)

    def send_cancel(
        self, cancel: CancelAcquire, caller: Caller, on_done: OnDone = lambda outcome: None
    ) -> None:
        """Send a cancel of one of this node's requests."""
        self._send(cancel, caller, on_done, self.loop.time() + CANCEL_TIMEOUT)

    def _send(
        self, cancel: CancelAcquire, caller: Caller, on_done: OnDone, deadline: float
    ) -> None:
        """Send a cancel, retrying while the node is overloaded or its disk is full or hangs.

        The client does not know of the grant, which would otherwise last for the whole lease.
        """

        def attempted(outcome: CommandOutcome) -> None:
            reply = outcome.reply if isinstance(outcome, CommandResult) else outcome
            retryable = isinstance(reply, Overloaded | StorageFull | NotReady)
            if retryable and not self.closing and self.loop.time() + CANCEL_PAUSE < deadline:
                self._send_later(cancel, caller, on_done, deadline, outcome)
            else:
                on_done(outcome)

        try:
            submission = self.submissions.prepare(cancel, attempted, CANCEL_TIMEOUT, None, caller)
        except Overloaded as error:
            attempted(error)
        else:
            self.submissions.send(submission)

    def _send_later(
        self,
        cancel: CancelAcquire,
        caller: Caller,
        on_done: OnDone,
        deadline: float,
        outcome: CommandOutcome,
    ) -> None:
        if self.cancel_retries >= self._limit:
            on_done(outcome)  # the wait will time out, or the lease will expire
            return

        def retry() -> None:
            self.cancel_retries -= 1
            if self.closing:
                on_done(outcome)
            else:
                self._send(cancel, caller, on_done, deadline)

        self.cancel_retries += 1
        self.loop.call_later(CANCEL_PAUSE, retry)

    def event(
        self,
        requests: tuple[RequestId, ...],
        reply: Reply | RaftcoordError,
        applied: Applied,
        number: int,
    ) -> None:
        """Finish this gateway's acquires among `requests`; `number` is the event's index."""
        for request in requests:
            if request.gateway == self.submissions.gateway and (
                request.boot == self.submissions.boot
            ):
                wait = self._waits.get(request.seq)
                if wait is not None and not wait.cancelling:
                    # Consensus may have lost track of the attempt, or know only a later one.
                    self._note_round_trip(wait.began)
                    self.finish(wait, CommandResult(reply, applied.revision_of(number)))
                    if wait.queued and not isinstance(reply, RaftcoordError):
                        self.submissions.handed_over()

    def resync(self, revision: int) -> None:
        """Finish the waits that ended in entries skipped by a snapshot."""
        for wait in list(self._waits.values()):
            if not wait.queued or wait.cancelling:
                continue
            if (outcome := self._outcome_from_tables(wait, revision)) is not None:
                self.finish(wait, outcome)

    def _outcome_from_tables(self, wait: AcquireWait, revision: int) -> CommandOutcome | None:
        """Return a wait's outcome according to the lock tables, or None if it is still queued."""
        command, locks = wait.command, self._machine.locks
        assert not isinstance(command, SimpleLock), "simple locks are never queued"
        request = RequestId(self.submissions.gateway, self.submissions.boot, wait.seq)
        holder = holder_of(command.session, wait.caller.identity, command.owner)
        names = _names(command)
        place = locks.queues.place(names[0], holder)
        if place is not None and request in place[1].requests():
            return None
        held = [locks.held_by(name, holder) for name in names]
        grants = {
            one[1].name: one for one in held if one is not None and one[1].belongs_to(request)
        }
        if len(grants) == len(names):
            left = min(locks.grants.expires_in(grant) for _, grant in grants.values())
            tokens = {name: token for name, (token, _) in grants.items()}
            return CommandResult(
                _granted(command, tokens, max(left - self._clock_lag(), 0)), revision
            )
        if command.session is not None and self._machine.sessions.live(command.session) is None:
            gone = SessionGone(f"session {command.session} has ended", session=command.session)
            return CommandResult(gone, revision)
        message = "the wait ended in entries that a snapshot skipped; the request holds no lock now"
        return outcome_unknown(message, "snapshot", wait.key)

    def close(self) -> None:
        """Cancel all waits because the node is stopping."""
        self.closing = True
        for wait in list(self._lingering.values()):
            self._linger_over(wait)
        for wait in list(self._waits.values()):
            if wait.queued:
                self._end_wait(wait, _stopping())

    def _end_wait(self, wait: AcquireWait, error: RaftcoordError) -> None:
        """Cancel a wait, then report the error to the client.

        A grant that precedes the cancel is released by it, so it must not reach the client.
        """
        wait.cancelling = True

        def on_done(outcome: CommandOutcome) -> None:
            if isinstance(outcome, CommandResult) and isinstance(outcome.reply, AcquireCancelled):
                self.finish(wait, error)
            else:
                reason = "stopping" if self.closing else "timeout"
                text = "this node could not cancel the wait"
                self.finish(wait, outcome_unknown(text, reason, wait.key))

        self.cancel(wait, on_done)


def _stopping() -> NotReady:
    return NotReady("this node is stopping; the wait was cancelled", reason="stopping")


def _names(command: AcquireLock | AcquireLocks) -> tuple[str, ...]:
    return command.names if isinstance(command, AcquireLocks) else (command.name,)


def _granted(
    command: AcquireLock | AcquireLocks, tokens: dict[str, int], left: int
) -> Granted | AllGranted:
    if isinstance(command, AcquireLocks):
        return AllGranted(tokens, command.owner, command.session, left)
    return Granted(command.name, tokens[command.name], command.owner, command.session, left)


def _may_hold(outcome: CommandOutcome) -> bool:
    """Return whether the acquire may hold the lock now or later."""
    if isinstance(outcome, CommandResult):
        return isinstance(outcome.reply, Granted | AllGranted | Queued)
    return isinstance(outcome, OutcomeUnknown)
