"""Commands without an outcome yet, and the log entries that they are sent with."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from raftcoord.commands import AnyCommand, BatchDone, EncodedPart, Part, Reply
from raftcoord.commands.access import Caller
from raftcoord.consensus.raft.pending import Done, Outcome
from raftcoord.errors import NoLeader, Overloaded, RaftcoordError
from raftcoord.server.gateway.concurrency_limit import ConcurrencyLimiter
from raftcoord.server.gateway.outcomes import (
    CommandOutcome,
    GroupResult,
    OnDone,
    outcome,
    outcome_unknown,
)
from raftcoord.server.gateway.request_ids import joined_marks


class Proposer(Protocol):
    """What is needed of `consensus.node.Node`."""

    before_turn: Callable[[], None]
    """Called at the start of each turn: what it proposes goes out in that turn."""

    @property
    def has_leader(self) -> bool:
        """Whether a proposal has somewhere to go."""

    def wake(self) -> None:
        """Have a turn before the loop goes back to sleep."""

    def after_turn(self, callback: Callable[[], None]) -> None:
        """Call it when the messages of this turn have left."""

    def propose(
        self,
        payload: bytes,
        done: Done,
        *,
        priority: bool = False,
        gather: bool = False,
        mark: str = "",
    ) -> None:
        """Put a command into the log; `done` is called once."""


class Owner(Protocol):
    """What is needed of `submissions.Submissions`, which says what these are."""

    proposer: Proposer
    pace: ConcurrencyLimiter
    prefix: str
    now: Callable[[], float]

    def send(self, submission: "Submission") -> None: ...
    def end(self, submission: "Submission", ended: CommandOutcome) -> None: ...
    def drop(self, submission: "Submission") -> None: ...
    def park(self, entry: "SentEntry") -> None: ...
    def calm(self) -> None: ...
    def entry_of(self, batch: "list[Submission]") -> "SentEntry": ...
    def attempt_ended(self, entry: "SentEntry") -> None: ...


def ignore(ended: CommandOutcome) -> None:
    """Ignore the outcome of a command that nobody waits for."""


class Submission:
    """A command without an outcome yet.

    Attributes:
        seq: number of its request.
        encoded: the command, ready for a batch or as an entry of its own.
        told: called once with the outcome, unless `Submissions.drop` was called before.
        until: time by the loop's clock at which it ends at the latest.
        key: idempotency key of the request.
        mark: name and trace that its client gave the request; empty if it gave none.
        size: number of commands.
        entry: what it was sent with, once it was sent.
    """

    __slots__ = (
        "_owner",
        "encoded",
        "entry",
        "gather",
        "key",
        "mark",
        "over",
        "priority",
        "seq",
        "size",
        "told",
        "until",
    )

    def __init__(
        self,
        owner: Owner,
        seq: int,
        encoded: EncodedPart | bytes | None,
        told: OnDone,
        priority: bool,
        gather: bool,
        until: float,
        key: str | None,
        mark: str,
    ) -> None:
        self._owner = owner
        self.key = key
        self.mark = mark
        self.seq = seq
        self.encoded = encoded
        self.told = told
        self.priority = priority
        self.gather = gather
        self.until = until
        self.size = 1
        self.entry: SentEntry | None = None
        self.over = False

    def propose(self) -> None:
        """Send it to the log: by itself, or with all that is sent in this turn."""
        self._owner.send(self)

    @property
    def id(self) -> str:
        """Name of the request in logs."""
        return self.name(self.seq)

    def name(self, seq: int) -> str:
        """Return the name in logs of a request with this number."""
        return f"{self._owner.prefix}{seq}"

    def idle(self) -> float:
        """Return the seconds without an attempt, because there was no leader or no room."""
        return 0.0 if self.entry is None else self.entry.idle()

    def settle(self, reply: Reply | RaftcoordError, revision: int, *, unsure: bool) -> None:
        """End with a reply of the machine.

        Args:
            unsure: whether an earlier attempt may have been executed.
        """
        if not self.over:
            self._owner.end(self, outcome(reply, revision, unsure=unsure, key=self.key))

    def settle_in_batch(self, replies: BatchDone, place: int, *, unsure: bool) -> None:
        """End with the reply at this place of a batch."""
        self.settle(replies.replies[place], replies.first + place, unsure=unsure)

    def run_out(self) -> None:
        """End it because its time is over."""
        self._owner.pace.forget()
        if self.is_doubtful():
            said = "no answer in time: it may have been executed, or may be yet"
            error: RaftcoordError = outcome_unknown(said, "timeout", self.key)
        else:
            error = NoLeader("no leader was found in time; nothing was executed", retry_after=1)
        self._owner.end(self, error)

    def is_doubtful(self) -> bool:
        """Return whether an attempt may have been executed, or may be yet."""
        return self.entry is not None and (self.entry.in_flight or self.entry.unsure)


class PlainCommand(Protocol):
    """A command without an idempotency key and without a name of its client's.

    Attributes:
        command: has no field that came later than version 1 of the command.
        seq: number of its request; `Submissions.join` sets it.
        caller: on whose behalf it is executed.
    """

    seq: int

    @property
    def command(self) -> AnyCommand: ...
    @property
    def caller(self) -> Caller: ...


class PlainGroup(Submission):
    """Plain commands that were sent one after the other in one turn, and are answered together.

    Attributes:
        commands: in the order of their numbers, of which `seq` is the first.
        answer: called once with the commands and their outcome: replies of the machine, or one
            outcome for all.
    """

    __slots__ = ("answer", "commands")

    def __init__(
        self, owner: Owner, seq: int, answer: "AnswerGroup", priority: bool, until: float
    ) -> None:
        super().__init__(owner, seq, None, self._answer_all, priority, False, until, None, "")
        self.size = 0
        self.commands: list[PlainCommand] = []
        self.answer = answer

    def parts(self) -> list[Part]:
        """Return the commands as parts of a batch."""
        return [
            Part(one.seq, one.command, one.caller.identity, 1, None, one.caller.credential)
            for one in self.commands
        ]

    def settle_in_batch(self, replies: BatchDone, place: int, *, unsure: bool) -> None:
        """End with the replies from this place of a batch on."""
        if not self.over:
            own = replies.replies
            if place or len(own) != self.size:
                own = own[place : place + self.size]
            self._owner.drop(self)
            self._answer_all(GroupResult(own, replies.first + place, unsure))

    def _answer_all(self, ended: CommandOutcome | GroupResult) -> None:
        commands, self.commands = self.commands, []  # which refer to this as well
        self.answer(commands, ended)


AnswerGroup = Callable[[list[PlainCommand], CommandOutcome | GroupResult], None]


class Member(NamedTuple):
    """One command of a group, for reports."""

    group: PlainGroup
    seq: int

    @property
    def id(self) -> str:
        """Name of the request in logs."""
        return self.group.name(self.seq)

    def idle(self) -> float:
        """Return the seconds without an attempt."""
        return self.group.idle()


class SentEntry:
    """Commands that were sent to the log as one entry, and are sent again as the same one.

    Attributes:
        submissions: those with priority first.
        in_flight: whether an attempt is under way.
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
        """Make an attempt."""
        self.in_flight = True
        last = self.submissions[-1]
        self._owner.proposer.propose(
            self._payload,
            self._outcome,
            priority=last.priority,
            gather=last.gather and isinstance(last.encoded, bytes),
            mark=self._mark(),
        )

    def _mark(self) -> str:
        marks: list[str] = []
        for submission in self.submissions:
            if submission.mark:
                marks.append(submission.mark)
            else:
                marks += [""] * submission.size
        return joined_marks(marks)

    def is_over(self) -> bool:
        """Return whether all of its commands have their outcomes."""
        return all(submission.over for submission in self.submissions)

    def park(self, now: float) -> None:
        """Begin to wait for the next attempt."""
        self._parked -= now

    def go_on(self, now: float) -> None:
        """Make the next attempt."""
        self._parked += now
        self.propose()

    def idle(self) -> float:
        """Return the seconds without an attempt."""
        return self._parked if self._parked >= 0 else self._parked + self._owner.now()

    def _outcome(self, outcome: Outcome) -> None:
        self.in_flight = False
        self._owner.attempt_ended(self)
        if outcome.kind == "applied":
            self._owner.calm()
            self._settle(outcome.reply, outcome.revision)
            return
        if outcome.kind == "unknown":
            self.unsure = True
        elif not self.unsure and not isinstance(outcome.error, NoLeader):
            assert outcome.error is not None
            self._refused(outcome.error)
            return
        if not self.is_over():
            self._owner.park(self)

    def _settle(self, reply: Reply | RaftcoordError, revision: int) -> None:
        submissions = self._let_go()
        place, failure = 0, None
        for submission in submissions:
            try:
                if isinstance(reply, BatchDone):
                    submission.settle_in_batch(reply, place, unsure=self.unsure)
                else:
                    submission.settle(reply, revision, unsure=self.unsure)
            except Exception as error:  # noqa: BLE001  # the others get their outcomes all the same
                failure = error
            place += submission.size
        if failure is not None:
            raise failure

    def _let_go(self) -> list[Submission]:
        """Return the commands, which refer to this as well: leave the garbage collector nothing."""
        submissions, self.submissions = self.submissions, []
        return submissions

    def _refused(self, error: RaftcoordError) -> None:
        """End the commands, which were not executed and never will be."""
        submissions = self._let_go()
        # Priority commands have reserved capacity, but only in an entry without other commands.
        retries = isinstance(error, Overloaded) and not submissions[-1].priority
        urgent = [one for one in submissions if retries and one.priority and not one.over]
        for submission in submissions:
            if not (retries and submission.priority):
                self._owner.end(submission, error)
        if urgent:
            self._owner.entry_of(urgent).propose()
