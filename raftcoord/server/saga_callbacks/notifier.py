"""Scheduling and retries of saga steps, their undos, and all other requests to participants.

A request either asks for a vote (a saga's step, a TCC reservation) or delivers the decision (an
undo, a confirmation, a reliable message).

The state machine determines whose turn it is (`Transactions.active`). A new leader schedules all
those callbacks, and each later event of a transaction schedules its next ones. A leader has at most
one request in progress per participant of a transaction.

A vote or acknowledgement in the response is written to the log. Any other outcome is retried, and
noted in the log so that the next leader continues the backoff (`notes`).

The log rejects a vote that follows an abort. The leader keeps the result of such a step in memory,
and passes it to the step's undo.

Delivery stops as soon as the node loses leadership. A deposed leader that has not noticed yet may
still send requests. They reflect committed state, so at worst they arrive twice or late. A slow
network has the same effect, which is why participants need a barrier (docs/reference/callbacks.md).
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Protocol

from raftcoord.commands import (
    DROPPED_RESULT,
    AcknowledgeTransaction,
    AnyCommand,
    AttemptReport,
    CallbackNote,
    TransactionBounds,
    VoteTransaction,
)
from raftcoord.commands.dtm import BRANCH_TIMEOUT
from raftcoord.errors import LimitReached, RaftcoordError
from raftcoord.machine.events import Event
from raftcoord.machine.machine import Machine
from raftcoord.server.flow.shared_limit import SharedLimit
from raftcoord.server.saga_callbacks.dtm import DtmDialect
from raftcoord.server.saga_callbacks.limits import MAX_CONCURRENT, Health, RequestSlots, Ticket
from raftcoord.server.saga_callbacks.messages import Attempt, NativeDialect, Verdict
from raftcoord.server.saga_callbacks.notes import CLUSTER_CALLER, NOTE_DELAY, Log, NoteWriter
from raftcoord.server.saga_callbacks.outages import OutageLog
from raftcoord.server.saga_callbacks.requester import Outcome, Requester
from raftcoord.server.saga_callbacks.sender import Sender
from raftcoord.server.saga_callbacks.urls import AllowList

_log = logging.getLogger("raftcoord.callbacks")

POLL_NOTE_INTERVAL = 60.0
"""Seconds between the notes about a participant that keeps responding that it needs more time."""
PLAN_CHUNK = 200
"""Callbacks that a new leader schedules per event-loop iteration."""
SLACK = 64
"""Obsolete entries that the schedule may hold in addition to one per pending callback."""
MAX_LATE_RESULTS = 4_096
"""Results that wait in memory for their undos. The memory budget does not count them."""

_ADVANCES = frozenset(("transaction.begun", "transaction.progress", "transaction.decided"))

Key = tuple[int, str]


class Leader(Protocol):
    """The part of `consensus.node.Node` that the notifier uses."""

    @property
    def leads(self) -> bool:
        """Whether this node is the leader and has applied all earlier committed entries."""

    @property
    def cluster_time(self) -> int:
        """Cluster time in milliseconds."""


@dataclass(slots=True)
class _Plan:
    """Schedule of one pending callback.

    Attributes:
        voting: the callback requests a vote. The decision gets a new plan.
        attempts: number of failed attempts.
        unrecorded: successful attempts that could not be written to the log. They lengthen the
            backoff too, but are not the participant's failures.
        number: identifies the valid entry in the `_due` heap; 0 while an attempt is queued or in
            progress.
        sending: an attempt is in progress.
        activated: the transaction advanced during the attempt, and may need another request.
        retry: a caller requested a retry during the attempt, so a failure skips the backoff.
        quiet_until: event-loop time before which a request for more time is not noted again.
    """

    voting: bool
    attempts: int
    unrecorded: int = 0
    number: int = 0
    sending: bool = False
    activated: bool = False
    retry: bool = False
    quiet_until: float = float("-inf")


_Ticket = Ticket[tuple[Key, _Plan]]


class DecisionNotifier:
    """Callback scheduler of one node, active only while the node is the leader.

    Args:
        log: receives the votes, acknowledgements and failure notes.
        random: returns numbers in [0, 1), used as jitter for retries.
        cluster: cluster name, included in every message.
        secret: key for signing the messages.
        dtm_timeout: default seconds to wait for the response of a dtm branch.

    Attributes:
        attempts: requests sent, by phase (vote, commit, abort) and `Outcome.label`.
    """

    def __init__(
        self,
        machine: Machine,
        node: Leader,
        log: Log,
        sender: Sender,
        allowed: AllowList,
        random: Callable[[], float],
        *,
        cluster: str,
        secret: bytes,
        dtm_timeout: float = BRANCH_TIMEOUT,
    ) -> None:
        self._machine = machine
        self._node = node
        self._log = log
        self._sender = sender
        self._requester = Requester(sender, allowed)
        self._outages = OutageLog()
        self._dtm_timeout = dtm_timeout
        self._random = random
        self._native = NativeDialect(machine, cluster, secret, sender.time)
        self.attempts: Counter[tuple[str, str]] = Counter()
        self._opened = False
        self._active = False

    def _clear(self) -> None:
        self._plans: dict[Key, _Plan] = {}
        self._due: list[tuple[float, int, Key]] = []
        self._late_results: dict[Key, bytes] = {}
        self._count = 0
        self._slots = RequestSlots(self._start, *self._limits)
        self._notes = NoteWriter(self._log)
        self._in_flight: dict[asyncio.Task[Health | None], _Ticket] = {}
        self._timers: dict[str, asyncio.TimerHandle | asyncio.Handle] = {}

    def places(self) -> SharedLimit:
        """Return the node's slots for requests. Call `open` first."""
        return self._slots.of_node()

    # Notifications from the node.

    def open(self, concurrency: int = MAX_CONCURRENT, per_url: int = 0) -> None:
        """Enable the notifier, with the limits of `RequestSlots`, once the gateway is open."""
        self._loop = asyncio.get_running_loop()
        self._limits = concurrency, per_url
        self._clear()
        self._opened = True
        self.leader_changed()

    def leader_changed(self) -> None:
        """Start delivery if this node became the leader; stop if it lost leadership."""
        leads = self._opened and self._node.leads
        if leads and not self._active:
            self._active = True
            self._plan_all(iter(list(self._machine.transactions.callbacks.table.rows)))
        elif self._active and not leads:
            self._stop()

    def applied(self, events: tuple[Event, ...]) -> None:
        """Schedule the callbacks triggered by the events of an applied entry."""
        if not self._active or not self._machine.transactions.callbacks.table.rows:
            return
        for event in events:
            if event.kind in _ADVANCES:
                self._plan_active(int(event.key))
            elif event.kind == "transaction.retry":
                number = int(event.key)
                if event.data in self._machine.transactions.active(number):
                    self._plan((number, event.data), again=True)

    async def close(self) -> None:
        """Stop delivery and close the sender."""
        self._opened = False
        self.leader_changed()
        await self._sender.close()

    def _stop(self) -> None:
        self._active = False
        self._slots.close()
        self._notes.close()
        for timer in self._timers.values():
            timer.cancel()
        for task in self._in_flight:
            task.cancel()
        self._clear()

    # Scheduling.

    def _plan_all(self, keys: Iterator[Key]) -> None:
        """Schedule the callbacks left by the previous leader, one chunk per loop iteration."""
        numbers = dict.fromkeys(number for number, _ in islice(keys, PLAN_CHUNK))
        for number in numbers:
            self._plan_active(number)
        if numbers:
            self._timers["plan"] = self._loop.call_soon(self._plan_all, keys)

    def _plan_active(self, number: int) -> None:
        for name in self._machine.transactions.active(number):
            self._plan((number, name))

    def _plan(self, key: Key, *, again: bool = False) -> None:
        """Schedule an active callback for the end of its recorded backoff.

        Args:
            again: do so even if it is already scheduled.
        """
        transactions = self._machine.transactions
        callback, plan = transactions.callbacks.table[key], self._plans.get(key)
        voting = transactions.table[key[0]].decision is None
        if plan is not None and plan.sending:
            plan.activated = True
            plan.retry |= again
            return  # `_deliver` schedules the next request
        if plan is None or plan.voting != voting:
            plan = self._plans[key] = _Plan(voting, callback.attempts)
        elif not again or plan.number == 0:
            return
        self._plan_in(max(callback.due - self._node.cluster_time, 0) / 1000, key, plan)

    def _plan_in(self, seconds: float, key: Key, plan: _Plan) -> None:
        if not seconds:
            self._enqueue(key, plan)
            return
        plan.number = self._count = self._count + 1
        heappush(self._due, (self._loop.time() + seconds, self._count, key))
        if len(self._due) > 2 * len(self._machine.transactions.callbacks.table) + SLACK:
            # An obsolete entry would stay until its time, which can be days away.
            self._due = [entry for entry in self._due if self._current(*entry[1:]) is not None]
            heapify(self._due)
            self._arm()
        elif self._due[0][1] == self._count:
            self._arm()

    def _current(self, number: int, key: Key) -> _Plan | None:
        """Return the plan of a heap entry, or None if it is obsolete. Drop a finished plan."""
        plan = self._plans.get(key)
        if plan is None or plan.number != number:
            return None
        if self._machine.transactions.callbacks.table.get(key) is None:
            del self._plans[key]  # acknowledged through the API, or forgotten
            return None
        return plan

    def _arm(self) -> None:
        timer = self._timers.pop("due", None)
        if timer is not None:
            timer.cancel()
        if self._due:
            self._timers["due"] = self._loop.call_at(self._due[0][0], self._take_due)

    def _take_due(self) -> None:
        # The timer may fire slightly early; treat the first entry as due anyway.
        now = max(self._loop.time(), self._due[0][0])
        while self._due and self._due[0][0] <= now:
            _, number, key = heappop(self._due)
            if (plan := self._current(number, key)) is not None:
                self._enqueue(key, plan)
        self._arm()

    def _enqueue(self, key: Key, plan: _Plan) -> None:
        plan.number = 0
        transactions = self._machine.transactions
        url, owner = transactions.callbacks.table[key].url, transactions.stored.owners.of(key[0])
        ticket = self._slots.acquire((key, plan), url, key[1], voting=plan.voting, identity=owner)
        if ticket.is_waiting and (undo := self._blocking_undo(key, plan)) is not None:
            self._loop.call_later(undo.timeout, self._check_overdue, ticket)

    def _blocking_undo(self, key: Key, plan: _Plan) -> Attempt | None:
        """Return the planned attempt if it is an undo that still delays those of earlier steps."""
        attempt = None if plan.voting or plan.attempts else self._attempt(key, plan)
        return attempt if attempt is not None and _may_be_overtaken(attempt) else None

    def _check_overdue(self, ticket: _Ticket) -> None:
        """Count an undo as failed if it has spent its timeout behind requests that hang.

        The undos of earlier steps would otherwise wait for the participant's whole backlog.
        """
        key, plan = ticket.request
        undo = self._blocking_undo(key, plan)
        if undo is None or plan.number:
            return
        if self._slots.is_healthy(ticket, undo.timeout):
            self._loop.call_later(undo.timeout, self._check_overdue, ticket)
            return
        plan.attempts = 1
        problem = f"no answer within {undo.timeout:g} s, including the wait behind other requests"
        note = CallbackNote(*key, 1, 0, problem, reports=(AttemptReport(text=problem),))
        self._notes.add(note, priority=True)

    def _start(self, ticket: _Ticket) -> None:
        task = self._loop.create_task(self._deliver(*ticket.request))
        self._in_flight[task] = ticket
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[Health | None]) -> None:
        ticket = self._in_flight.pop(task, None)
        if ticket is not None and not task.cancelled():
            health = None
            try:
                health = task.result()
            finally:
                self._slots.release(ticket, health)

    # Delivery.

    def _is_wanted(self, key: Key, plan: _Plan) -> bool:
        """Return whether the transaction still waits for the planned request."""
        transactions, (number, name) = self._machine.transactions, key
        if self._plans.get(key) is not plan or name not in transactions.active(number):
            return False
        return (transactions.table[number].decision is None) == plan.voting

    def _attempt(self, key: Key, plan: _Plan) -> Attempt | None:
        """Return the planned attempt, or None if the transaction has moved on."""
        if not self._is_wanted(key, plan):
            return None
        transactions = self._machine.transactions
        number, participant = key
        dtm_plan = transactions.progress.plans.get(number)
        return Attempt(
            number=number,
            participant=participant,
            record=transactions.table[number],
            url=transactions.callbacks.table[key].url,
            options=transactions.options(number),
            dialect=self._native if dtm_plan is None else DtmDialect(dtm_plan, self._dtm_timeout),
            time=self._node.cluster_time,
            late_result=self._late_results.get(key),
        )

    async def _deliver(self, key: Key, plan: _Plan) -> Health | None:
        """Make one attempt and schedule the next. Return the participant's health."""
        if self._plans.get(key) is not plan:
            return None  # the decision has replaced it in the queue
        attempt, health = self._attempt(key, plan), None
        if attempt is not None:
            if _is_exhausted(attempt, plan):
                self._plan_in(NOTE_DELAY, key, plan)  # until its note aborts the transaction
                return None
            plan.sending = True
            outcome = await self._requester.attempt(attempt)
            health = outcome.health
            pause = await self._settle(attempt, plan, outcome)
            if pause is not None:
                plan.retry = plan.sending = False
                self._plan_in(pause, key, plan)
                return health
        del self._plans[key]
        if plan.activated:
            self._plan_active(key[0])
        return health

    async def _settle(self, attempt: Attempt, plan: _Plan, outcome: Outcome) -> float | None:
        """Record an outcome. Return the seconds until the next attempt; None if there is none."""
        key, now = (attempt.number, attempt.participant), self._loop.time()
        self.attempts[attempt.record.decision or "vote", outcome.label] += 1
        if outcome.failed:
            plan.attempts += 1
            self._outages.failed(attempt.url, *key, outcome.problem, now)
        else:
            self._outages.succeeded(attempt.url)
        if outcome.verdict is not None:
            await self._notes.finish(*key, voting=plan.voting)
            problem = await self._record(attempt, outcome.verdict, outcome.report)
            if not problem:
                self._late_results.pop(key, None)
            elif outcome.verdict.vote == "commit" and outcome.verdict.result is not None:
                self._keep_for_undo(key, outcome.verdict.result)
            if not problem or not self._is_wanted(key, plan):
                return None
            plan.unrecorded += 1
            report = AttemptReport(
                outcome.report.status, problem[: TransactionBounds.CALLBACK_ERROR]
            )
            outcome = outcome._replace(problem=report.text, report=report)
        pause = attempt.backoff.first
        if not outcome.report.ongoing:
            pause = attempt.backoff.after(plan.attempts + plan.unrecorded, self._random())
        pause = 0 if plan.retry else max(pause, outcome.retry_after)
        self._note(attempt, plan, outcome, pause)  # even after the decision, for the history
        return pause if self._is_wanted(key, plan) else None

    def _keep_for_undo(self, key: Key, result: bytes) -> None:
        self._late_results[key] = result
        if len(self._late_results) > MAX_LATE_RESULTS:
            del self._late_results[next(iter(self._late_results))]

    def _note(self, attempt: Attempt, plan: _Plan, outcome: Outcome, pause: float) -> None:
        now = self._loop.time()
        if outcome.report.ongoing and now < plan.quiet_until:
            return
        plan.quiet_until = now + POLL_NOTE_INTERVAL if outcome.report.ongoing else now
        note = CallbackNote(
            id=attempt.number,
            participant=attempt.participant,
            attempts=plan.attempts,
            pause=round(pause * 1000),
            error=outcome.problem,
            voting=plan.voting,
            reports=(outcome.report,),
        )
        unblocks = plan.attempts == 1 and _may_be_overtaken(attempt)
        self._notes.add(note, priority=unblocks or _is_exhausted(attempt, plan))

    async def _record(self, attempt: Attempt, verdict: Verdict, report: AttemptReport) -> str:
        """Write a vote or acknowledgement to the log. Return "", or else the problem."""
        number, name, record = attempt[:3]
        command: AnyCommand
        if verdict.vote is None:
            command = AcknowledgeTransaction(number, name, record.decision, report)
        else:
            results = None if verdict.result is None else {name: verdict.result}
            command = VoteTransaction(number, {name: verdict.vote}, results, report)
        try:
            reply = (await self._log.submit(command, caller=CLUSTER_CALLER)).reply
        except RaftcoordError as error:
            return f"delivered, but the response may not be recorded: {error.detail}"
        except Exception as bug:  # noqa: BLE001  # the callback must not stall
            _log.exception("a response was not recorded: transaction %d, %s", number, name)
            return f"internal error: {type(bug).__name__}"
        if isinstance(reply, LimitReached) and verdict.result:
            # The participant has done its part, so its vote counts even without the result.
            return await self._record(attempt, Verdict(verdict.vote, DROPPED_RESULT), report)
        is_rejected = isinstance(reply, RaftcoordError)
        return "delivered, but the response was not recorded" if is_rejected else ""


def _may_be_overtaken(attempt: Attempt) -> bool:
    """Return whether this is an undo that stops delaying earlier steps once it has failed."""
    return attempt.record.decision == "abort" and attempt.options.undo == "overtake"


def _is_exhausted(attempt: Attempt, plan: _Plan) -> bool:
    return plan.voting and 0 < attempt.options.vote_attempts <= plan.attempts
