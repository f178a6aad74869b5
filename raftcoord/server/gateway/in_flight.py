"""Pending commands and the log entries that carry them."""

from collections.abc import Callable, Iterable
from itertools import count, repeat
from operator import attrgetter
from typing import Protocol

from msgspec import Struct

from raftcoord.commands import BatchDone, EncodedPart, Reply
from raftcoord.consensus.raft.pending import Done, Outcome
from raftcoord.errors import NoLeader, Overloaded, RaftcoordError
from raftcoord.server.gateway.outcomes import (
    CommandOutcome,
    OnDone,
    outcome_unknown,
    to_outcome,
)
from raftcoord.server.gateway.request_ids import joined_marks

_mark = attrgetter("mark")


class Proposer(Protocol):
    """The part of `consensus.node.Node` that is needed to propose commands."""

    before_turn: Callable[[], None]
    """Called at the start of each turn; its proposals are sent in the same turn."""

    @property
    def has_leader(self) -> bool:
        """Whether a leader is known."""

    def wake(self) -> None:
        """Schedule a turn before the event loop goes back to sleep."""

    def propose(
        self,
        payload: bytes,
        done: Done,
        *,
        priority: bool = False,
        mark: str = "",
    ) -> None:
        """Propose a log entry; `done` is called once with the outcome."""


class Owner(Protocol):
    """The part of `PendingCommands` that this module uses; the methods are documented there."""

    proposer: Proposer
    now: Callable[[], float]

    def end(self, submission: "Submission", outcome: CommandOutcome) -> None: ...
    def park(self, entry: "SentEntry") -> None: ...
    def reset_backoff(self) -> None: ...
    def entry_of(self, batch: "list[Submission]") -> "SentEntry": ...
    def attempt_ended(self, entry: "SentEntry") -> None: ...


def ignore(outcome: CommandOutcome) -> None:
    """Discard the outcome of a dropped command."""


class Submission(Struct, eq=False):
    """One pending command.

    Attributes:
        seq: sequence number of the request.
        encoded: the command, encoded as part of a batch or (bytes) as an entry of its own.
        on_done: called once with the outcome, unless `PendingCommands.drop` is called first.
        deadline: event-loop time at which the command times out.
        key: idempotency key of the request.
        mark: the client's request id and trace context, or ""; see `request_ids`.
        weight: places that the command takes in a batch.
        reserved: whether it counts towards the capacity that is reserved for priority commands.
        entry: the log entry that carries the command; None until it is sent.
    """

    _owner: Owner
    seq: int
    encoded: EncodedPart | bytes
    on_done: OnDone
    priority: bool
    deadline: float
    key: str | None
    mark: str
    weight: int
    reserved: bool
    entry: "SentEntry | None" = None
    finished: bool = False

    def idle(self) -> float:
        """Return the seconds spent between attempts, waiting for a leader or for capacity."""
        return 0.0 if self.entry is None else self.entry.idle()

    def waited(self) -> float:
        """Return the seconds spent in a lock's queue, like `AcquireWait.waited`."""
        return 0.0

    def time_out(self) -> None:
        """Fail the command because its deadline has passed."""
        if self.may_have_executed():
            message = "the command timed out: it may have been executed, or may still be"
            error: RaftcoordError = outcome_unknown(message, "timeout", self.key)
        else:
            error = NoLeader("no leader was found in time; nothing was executed", retry_after=1)
        self._owner.end(self, error)

    def may_have_executed(self) -> bool:
        """Return whether an attempt may have been executed or may still be."""
        return self.entry is not None and (self.entry.in_flight or self.entry.unsure)


class SentEntry:
    """Log entry that carries one or more commands and is retried until it has an outcome.

    Attributes:
        submissions: the commands, priority commands first.
        in_flight: whether an attempt is in progress.
        unsure: whether an attempt had an unknown outcome.
    """

    __slots__ = ("_owner", "_parked", "_payload", "in_flight", "submissions", "unsure")

    def __init__(self, owner: Owner, payload: bytes, submissions: list[Submission]) -> None:
        self._owner = owner
        self._payload = payload
        self._parked = 0.0
        self.submissions = submissions
        self.in_flight = False
        self.unsure = False
        for submission in submissions:
            submission.entry = self

    def propose(self) -> None:
        """Make one attempt to commit the entry."""
        self.in_flight = True
        self._owner.proposer.propose(
            self._payload,
            self._outcome,
            priority=self.submissions[-1].priority,
            mark=joined_marks(list(map(_mark, self.submissions))),
        )

    def is_finished(self) -> bool:
        """Return whether all commands of the entry are finished."""
        return all(submission.finished for submission in self.submissions)

    def park(self, now: float) -> None:
        """Start waiting for the next attempt."""
        self._parked -= now

    def resume(self, now: float) -> None:
        """Stop waiting and propose the entry again.

        A command that timed out meanwhile was reported as not executed, so the others get a new
        entry without it. An entry that may have been executed must stay unchanged; its commands
        time out with an unknown outcome.
        """
        self._parked += now
        entry = self
        if not self.unsure and any(one.finished for one in self.submissions):
            entry = self._owner.entry_of([one for one in self._detach() if not one.finished])
            entry._parked = self._parked
        entry.propose()

    def idle(self) -> float:
        """Return the seconds spent between attempts."""
        return self._parked if self._parked >= 0 else self._parked + self._owner.now()

    def _outcome(self, outcome: Outcome) -> None:
        self.in_flight = False
        self._owner.attempt_ended(self)
        if outcome.kind == "applied":
            self._owner.reset_backoff()
            self._settle(outcome.reply, outcome.revision)
            return
        if outcome.kind == "unknown":
            self.unsure = True
        elif not self.unsure and not isinstance(outcome.error, NoLeader):
            assert outcome.error is not None
            self._refused(outcome.error)
            return
        if not self.is_finished():
            self._owner.park(self)

    def _settle(self, reply: Reply | RaftcoordError, revision: int) -> None:
        """Complete the commands with the state machine's reply to the entry."""
        submissions, end, failure = self._detach(), self._owner.end, None
        results: Iterable[tuple[Reply | RaftcoordError, int]]
        if isinstance(reply, BatchDone):
            results = zip(reply.replies, count(reply.first))
        else:
            results = repeat((reply, revision))
        for submission, (own, own_revision) in zip(submissions, results, strict=False):
            try:
                end(submission, to_outcome(own, own_revision, self.unsure, submission.key))
            except Exception as error:  # noqa: BLE001  # the others still need their outcomes
                failure = error
        if failure is not None:
            raise failure

    def _detach(self) -> list[Submission]:
        """Remove and return the commands, leaving no reference cycle for the garbage collector."""
        submissions, self.submissions = self.submissions, []
        return submissions

    def _refused(self, error: RaftcoordError) -> None:
        """Fail the commands of an entry that was not executed and never will be."""
        submissions = self._detach()
        # Priority commands have reserved capacity, but only in an entry without other commands.
        retries = isinstance(error, Overloaded) and not submissions[-1].priority
        prioritized = [one for one in submissions if retries and one.priority and not one.finished]
        for submission in submissions:
            if not (retries and submission.priority):
                self._owner.end(submission, error)
        if prioritized:
            self._owner.entry_of(prioritized).propose()
