"""Scheduling and retries of saga steps, their undos, and all other requests to participants.

A request either asks for a vote (a saga's step, a TCC reservation) or delivers the decision (an
undo, a confirmation, a reliable message).

The state machine determines whose turn it is (`Transactions.active`). A new leader schedules all
those callbacks, and each later event of a transaction schedules its next ones. A leader has at most
one request in progress per participant of a transaction.

A vote or acknowledgement in the response is written to the log. Any other outcome is retried with
exponential backoff. Failures are written to the log too, so that the next leader continues the
backoff. All failures within a second share one entry, and a callback that fails for a whole day
costs about 330 notes.

Delivery stops as soon as the node loses leadership. A deposed leader that has not noticed yet may
still send requests. They reflect committed state, so at worst they arrive twice or late. A slow
network has the same effect, which is why participants need a barrier (docs/callbacks.md).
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
    CallbackNote,
    NoteCallbacks,
    VoteTransaction,
    bounds,
)
from raftcoord.commands.access import OPERATOR, Caller
from raftcoord.errors import LimitReached, RaftcoordError
from raftcoord.machine.events import Event
from raftcoord.machine.machine import Machine
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone
from raftcoord.server.saga_callbacks.dtm import DtmDialect
from raftcoord.server.saga_callbacks.limits import RequestSlots
from raftcoord.server.saga_callbacks.messages import (
    MIN_BACKOFF,
    Attempt,
    Dialect,
    InProgress,
    NativeDialect,
    Verdict,
)
from raftcoord.server.saga_callbacks.sender import NotDelivered, Sender
from raftcoord.server.saga_callbacks.urls import AllowList, InvalidUrl

_log = logging.getLogger("raftcoord.callbacks")

CLUSTER_CALLER = Caller(OPERATOR)
"""Caller of the commands that the cluster issues itself, which need no role."""
MAX_BACKOFF = 300.0
"""Seconds at which the retry backoff stops growing."""
NOTE_DELAY = 1.0
"""Seconds for which failures are collected into one log entry."""
PLAN_CHUNK = 200
"""Callbacks that a new leader schedules per event-loop iteration."""
SLACK = 64
"""Obsolete entries that the schedule may hold in addition to one per pending callback."""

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


class Log(Protocol):
    """The part of `Gateway` that the notifier uses."""

    async def submit(self, command: AnyCommand, *, caller: Caller) -> CommandResult:
        """Execute a command and return the state machine's reply."""

    def send(self, command: AnyCommand, on_done: OnDone) -> object:
        """Execute a command and pass its outcome to `on_done`."""


@dataclass(slots=True)
class _Plan:
    """Schedule of one pending callback.

    Attributes:
        voting: the callback requests a vote. The decision gets a new plan.
        attempts: number of failed attempts.
        error: error of the last attempt.
        when: event-loop time of the next attempt.
        number: identifies the valid entry in the `_due` heap; 0 while an attempt is queued or in
            progress.
        sending: an attempt is in progress.
        ongoing: attempts to which the participant responded that it is still working.
        retry: a caller requested a retry during the attempt, so a failure skips the backoff.
    """

    voting: bool
    attempts: int
    error: str = ""
    when: float = 0.0
    number: int = 0
    sending: bool = False
    ongoing: int = 0
    retry: bool = False


class DecisionNotifier:
    """Callback scheduler of one node, active only while the node is the leader.

    Args:
        log: receives the votes, acknowledgements and failure notes.
        random: returns numbers in [0, 1), used as jitter for retries.
        cluster: cluster name, included in every message.
        secret: key for signing the messages.

    Attributes:
        attempts: requests sent, by phase (vote, commit, abort) and outcome (ok, refused, failed).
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
    ) -> None:
        self._machine = machine
        self._node = node
        self._log = log
        self._sender = sender
        self._allowed = allowed
        self._random = random
        self._native = NativeDialect(machine, cluster, secret, sender.time)
        self.attempts: Counter[tuple[str, str]] = Counter()
        self._opened = False
        self._active = False
        self._clear()

    def _clear(self) -> None:
        self._plans: dict[Key, _Plan] = {}
        self._due: list[tuple[float, int, Key]] = []
        self._count = 0
        self._slots = RequestSlots(self._start)
        self._in_flight: dict[asyncio.Task[None], str] = {}
        self._unnoted: dict[Key, None] = {}
        self._timers: dict[str, asyncio.TimerHandle | asyncio.Handle] = {}

    # Notifications from the node.

    def open(self) -> None:
        """Enable the notifier. Call this once the gateway accepts commands."""
        self._loop = asyncio.get_running_loop()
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
        tasks, timers = list(self._in_flight), list(self._timers.values())
        self._clear()
        for timer in timers:
            timer.cancel()
        for task in tasks:
            task.cancel()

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
            plan.retry |= again
            return  # `_deliver` schedules the next request
        if plan is None or plan.voting != voting:
            plan = self._plans[key] = _Plan(voting, callback.attempts)
        elif not again or plan.number == 0:
            return
        self._plan_in(max(callback.due - self._node.cluster_time, 0) / 1000, key, plan)

    def _plan_in(self, seconds: float, key: Key, plan: _Plan) -> None:
        self._count += 1
        plan.number, plan.when = self._count, self._loop.time() + seconds
        heappush(self._due, (plan.when, self._count, key))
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
                plan.number = 0
                url = self._machine.transactions.callbacks.table[key].url
                self._slots.acquire((key, plan), url)
        self._arm()

    def _start(self, queued: tuple[Key, _Plan], url: str) -> None:
        task = self._loop.create_task(self._deliver(*queued))
        self._in_flight[task] = url
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        url = self._in_flight.pop(task, None)
        if url is not None and not task.cancelled():
            self._slots.release(url)

    # Delivery.

    def _attempt(self, key: Key) -> Attempt | None:
        """Return the planned attempt, or None if the transaction has moved on."""
        transactions, (number, name) = self._machine.transactions, key
        if name not in transactions.active(number):
            return None
        record = transactions.table[number]
        if (record.decision is None) != self._plans[key].voting:
            return None
        return Attempt(number, name, record, transactions.callbacks.table[key].url)

    def _dialect(self, number: int) -> Dialect:
        plan = self._machine.transactions.progress.plans.get(number)
        return self._native if plan is None else DtmDialect(plan)

    async def _deliver(self, key: Key, plan: _Plan) -> None:
        if self._plans.get(key) is not plan:
            return  # the decision has replaced it in the queue
        plan.sending = True
        attempt = self._attempt(key)
        if attempt is not None:
            outcome, problem = "failed", "delivered, but the response was not recorded"
            in_progress = False
            try:
                verdict = await self._request(attempt)
                outcome = "refused" if verdict.vote == "abort" else "ok"
                await self._record(attempt, verdict)
            except NotDelivered as error:
                problem, in_progress = str(error), isinstance(error, InProgress)
            except RaftcoordError as error:
                problem = f"delivered, but the response may not be recorded: {error.detail}"
            except Exception as bug:  # noqa: BLE001  # other callbacks must continue
                _log.exception("a callback failed: transaction %d, %s", *key)
                problem = f"internal error: {type(bug).__name__}"
            self.attempts[attempt.record.decision or "vote", outcome] += 1
            if self._attempt(key) is not None:
                self._failed(key, problem, in_progress)
                return
        del self._plans[key]
        self._plan_active(key[0])

    async def _request(self, attempt: Attempt) -> Verdict:
        """Send the request and interpret its response. Raises NotDelivered."""
        try:
            if not self._allowed.allows(attempt.url):
                raise NotDelivered("callbacks.allow does not allow the URL any more")
        except InvalidUrl as error:
            raise NotDelivered(f"the URL {error}") from None
        dialect = self._dialect(attempt.number)
        return dialect.verdict(attempt, await self._sender.send(dialect.request(attempt)))

    async def _record(self, attempt: Attempt, verdict: Verdict) -> None:
        """Write a vote or acknowledgement to the log. Raises RaftcoordError if that is unsure."""
        number, name, record, _ = attempt
        command: AnyCommand
        if verdict.vote is None:
            command = AcknowledgeTransaction(number, name, record.decision)
        else:
            results = None if verdict.result is None else {name: verdict.result}
            command = VoteTransaction(number, {name: verdict.vote}, results)
        reply = (await self._log.submit(command, caller=CLUSTER_CALLER)).reply
        if isinstance(reply, LimitReached) and verdict.result:
            # The participant has done its part, so its vote counts even without the result.
            await self._record(attempt, Verdict(verdict.vote, DROPPED_RESULT))

    def _failed(self, key: Key, problem: str, in_progress: bool) -> None:
        plan = self._plans[key]
        plan.attempts += 1
        plan.ongoing += in_progress
        # The message may quote bytes of a malformed response, which the log could not encode.
        plan.error = problem[: bounds.CALLBACK_ERROR].encode(errors="replace").decode()
        first = self._dialect(key[0]).min_backoff
        pause = (
            first if in_progress else backoff(plan.attempts - plan.ongoing, self._random(), first)
        )
        self._plan_in(0 if plan.retry else pause, key, plan)
        plan.retry = plan.sending = False
        self._queue_note(key)

    def _queue_note(self, key: Key) -> None:
        """Queue a failure for the next `NoteCallbacks` command."""
        self._unnoted[key] = None
        if "notes" not in self._timers:
            self._timers["notes"] = self._loop.call_later(NOTE_DELAY, self._write_notes)

    def _write_notes(self) -> None:
        """Write the queued failures to the log; queue them again if that fails."""
        del self._timers["notes"]
        now, notes = self._loop.time(), []
        for key in list(islice(self._unnoted, bounds.CALLBACK_NOTES)):
            del self._unnoted[key]
            plan = self._plans.get(key)
            if plan is not None and plan.error:
                pause = max(round((plan.when - now) * 1000), 0)
                notes.append(CallbackNote(*key, plan.attempts, pause, plan.error, plan.voting))
        if self._unnoted:
            self._timers["notes"] = self._loop.call_later(NOTE_DELAY, self._write_notes)

        def on_done(outcome: CommandOutcome) -> None:
            if not isinstance(outcome, CommandResult) and self._active:
                for note in notes:
                    self._queue_note((note.id, note.participant))

        try:
            self._log.send(NoteCallbacks(tuple(notes)), on_done)
        except RaftcoordError as error:
            on_done(error)


def backoff(attempts: int, jitter: float, first: float = MIN_BACKOFF) -> float:
    """Return the seconds to wait after this many failures. `jitter` is in [0, 1)."""
    longest = max(first, MAX_BACKOFF)
    middle = min(first * 2.0 ** min(attempts - 1, 16), longest)
    low, high = 0.75 * middle, min(1.25 * middle, longest)
    return low + (high - low) * jitter
