"""Delivery of transaction decisions to participants, retried until they acknowledge.

Pending callbacks are in the state machine's callback table. A new leader schedules all of them, and
each later decision adds its own. Concurrent requests are limited overall and per receiver, so a
hanging receiver does not delay the others.

A 2xx response is the participant's acknowledgement and is written to the log. Any other result is
retried with exponential backoff. Failures are written to the log too, so that the next leader
continues the backoff. All failures within a second share one entry, and a callback that fails for a
whole day costs about 300 notes.

Delivery stops as soon as the node loses leadership. A deposed leader that has not noticed yet may
still send callbacks. This is safe: the decision is committed, so at worst it arrives twice.
"""

import asyncio
import hashlib
import hmac
import logging
from collections import deque
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from itertools import islice
from typing import Any, Protocol

import msgspec

from raftcoord.commands import (
    AcknowledgeTransaction,
    AnyCommand,
    CallbackNote,
    NoteCallbacks,
    Vote,
    bounds,
)
from raftcoord.commands.access import OPERATOR, Caller
from raftcoord.errors import RaftcoordError
from raftcoord.machine.events import Event
from raftcoord.machine.machine import Machine
from raftcoord.server.callbacks.sender import NotDelivered, Sender
from raftcoord.server.callbacks.urls import AllowList, InvalidUrl, receiver
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone

_log = logging.getLogger("raftcoord.callbacks")

CLUSTER_CALLER = Caller(OPERATOR)
"""Caller of the commands that the cluster issues itself, which need no role."""
MAX_CONCURRENT = 128
"""Maximum number of concurrent requests."""
MAX_PER_RECEIVER = 16
"""Maximum number of concurrent requests to one receiver."""
MIN_BACKOFF = 1.0
MAX_BACKOFF = 300.0
"""Bounds of the retry backoff in seconds."""
NOTE_DELAY = 1.0
"""Seconds for which failures are collected into one log entry."""
PLAN_CHUNK = 200
"""Callbacks that a new leader schedules per event-loop iteration."""

TIMESTAMP = "Raftcoord-Timestamp"
SIGNATURE = "Raftcoord-Signature"

Key = tuple[int, str]


class Message(msgspec.Struct, frozen=True, omit_defaults=True):
    """Body of a callback.

    Attributes:
        vote: the participant's own vote. None means that it has nothing to undo.
    """

    cluster: str
    transaction: int
    participant: str
    decision: Vote
    vote: Vote | None
    reason: str | None = None
    meta: dict[str, Any] | None = None


def sign(secret: bytes, timestamp: int, body: bytes) -> dict[str, str]:
    """Return the headers that authenticate a callback.

    The signature is the HMAC-SHA256 of the timestamp, a dot and the raw body. It prevents changes
    to the cluster, transaction, participant or decision, and the replay of an old message much
    later. docs/callbacks.md shows how to verify it.

    Args:
        timestamp: Unix time in seconds.
    """
    signed = b"%d." % timestamp + body
    digest = hmac.new(secret, signed, hashlib.sha256).hexdigest()
    return {TIMESTAMP: str(timestamp), SIGNATURE: f"v1={digest}"}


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


class _Plan:
    """Schedule of one pending callback.

    Attributes:
        attempts: number of failed attempts.
        when: event-loop time of the next attempt.
        number: identifies the valid entry in the `_due` heap; 0 while an attempt is in progress.
    """

    __slots__ = ("attempts", "number", "when")

    def __init__(self, attempts: int) -> None:
        self.attempts = attempts
        self.when = 0.0
        self.number = 0


class DecisionNotifier:
    """Callback scheduler of one node, active only while the node is the leader.

    Args:
        log: receives the acknowledgements and failure notes.
        random: returns numbers in [0, 1), used as jitter for retries.
        cluster: cluster name, included in every message.
        secret: key for signing the messages.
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
        self._cluster = cluster
        self._secret = secret
        self._opened = False
        self._active = False
        self._clear()

    def _clear(self) -> None:
        self._plans: dict[Key, _Plan] = {}
        self._due: list[tuple[float, int, Key]] = []
        self._count = 0
        self._ready: dict[str, deque[Key]] = {}
        self._in_flight: dict[asyncio.Task[None], str] = {}
        self._problems: dict[Key, str] = {}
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
            if event.kind == "transaction.decided":
                number = int(event.key)
                for name in self._machine.transactions.table.rows[number].names():
                    self._plan((number, name))
            elif event.kind == "transaction.retry":
                self._plan((int(event.key), event.data))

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
        some = list(islice(keys, PLAN_CHUNK))
        for key in some:
            self._plan(key)
        if some:
            self._timers["plan"] = self._loop.call_soon(self._plan_all, keys)

    def _plan(self, key: Key) -> None:
        """Schedule a participant's callback for the end of its backoff, if one is pending."""
        callback = self._machine.transactions.callbacks.table.get(key)
        record = self._machine.transactions.table.get(key[0])
        if callback is None or record is None or record.decision is None:
            return
        plan = self._plans.get(key)
        if plan is None:
            plan = self._plans[key] = _Plan(callback.attempts)
        elif plan.number == 0:
            return
        self._plan_in(max(callback.due - self._node.cluster_time, 0) / 1000, key, plan)

    def _plan_in(self, seconds: float, key: Key, plan: _Plan) -> None:
        self._count += 1
        plan.number, plan.when = self._count, self._loop.time() + seconds
        heappush(self._due, (plan.when, self._count, key))
        if self._due[0][1] == self._count:
            self._arm()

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
            plan = self._plans.get(key)
            callback = self._machine.transactions.callbacks.table.get(key)
            if plan is None or plan.number != number:
                continue
            if callback is None:  # acknowledged through the API, or forgotten
                del self._plans[key]
                continue
            plan.number = 0
            self._ready.setdefault(receiver(callback.url), deque()).append(key)
        self._arm()
        self._start_ready()

    def _start_ready(self) -> None:
        """Start due callbacks, round robin over the receivers, up to the concurrency limits."""
        busy = list(self._in_flight.values())
        for origin in list(self._ready):
            for _ in range(MAX_PER_RECEIVER - busy.count(origin)):
                if len(self._in_flight) >= MAX_CONCURRENT or origin not in self._ready:
                    break
                waiting = self._ready.pop(origin)
                task = self._loop.create_task(self._deliver(waiting.popleft()))
                self._in_flight[task] = origin
                task.add_done_callback(self._on_task_done)
                if waiting:
                    self._ready[origin] = waiting  # move to the back

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if self._in_flight.pop(task, None) is not None and not task.cancelled():
            self._start_ready()

    # Delivery.

    async def _deliver(self, key: Key) -> None:
        try:
            problem = await self._try(key)
        except NotDelivered as error:
            problem = str(error)
        except RaftcoordError as error:
            problem = f"delivered, but the acknowledgement may not be recorded: {error.detail}"
        except Exception as bug:  # noqa: BLE001  # other callbacks must continue
            _log.exception("a callback failed: transaction %d, %s", *key)
            problem = f"internal error: {type(bug).__name__}"
        if problem is None:
            self._plans.pop(key, None)
        else:
            self._failed(key, problem)

    async def _try(self, key: Key) -> str | None:
        """Make one attempt. Return the reason for a retry, or None if none is needed.

        Raises:
            NotDelivered: the receiver did not respond.
            RaftcoordError: the acknowledgement may not have been committed.
        """
        callback = self._machine.transactions.callbacks.table.get(key)
        record = self._machine.transactions.table.get(key[0])
        if callback is None or record is None or record.decision is None:
            return None
        try:
            if not self._allowed.allows(callback.url):
                return "callbacks.allow does not allow the URL any more"
        except InvalidUrl as error:
            return f"the URL {error}"
        number, name = key
        vote = next(item.vote for item in record.participants if item.name == name)
        cluster = self._machine.transactions.begun_in(number) or self._cluster
        message = Message(cluster, number, name, record.decision, vote, record.reason, record.meta)
        body = msgspec.json.encode(message)
        headers = {
            "Content-Type": "application/json",
            "User-Agent": "raftcoord",
            **sign(self._secret, int(self._sender.time()), body),
        }
        status = await self._sender.post(callback.url, headers, body)
        if not 200 <= status < 300:
            return f"the response status was {status}"
        command = AcknowledgeTransaction(number, name, record.decision)
        await self._log.submit(command, caller=CLUSTER_CALLER)
        left = self._machine.transactions.callbacks.table.get(key)
        return None if left is None else "delivered, but the acknowledgement was not recorded"

    def _failed(self, key: Key, problem: str) -> None:
        plan = self._plans[key]
        plan.attempts += 1
        pause = min(MIN_BACKOFF * 2.0 ** min(plan.attempts - 1, 16), MAX_BACKOFF)
        pause *= 0.75 + 0.5 * self._random()
        self._plan_in(pause, key, plan)
        self._queue_note(key, problem)

    def _queue_note(self, key: Key, problem: str) -> None:
        """Queue a failure for the next `NoteCallbacks` command."""
        self._problems[key] = problem
        if "notes" not in self._timers:
            self._timers["notes"] = self._loop.call_later(NOTE_DELAY, self._write_notes)

    def _write_notes(self) -> None:
        """Write the queued failures to the log; queue them again if that fails."""
        del self._timers["notes"]
        now, notes = self._loop.time(), []
        for key in list(islice(self._problems, bounds.CALLBACK_NOTES)):
            problem, plan = self._problems.pop(key), self._plans.get(key)
            if plan is not None:
                pause = max(round((plan.when - now) * 1000), 0)
                notes.append(CallbackNote(*key, plan.attempts, pause, problem))
        if self._problems:
            self._timers["notes"] = self._loop.call_later(NOTE_DELAY, self._write_notes)

        def on_done(outcome: CommandOutcome) -> None:
            if not isinstance(outcome, CommandResult) and self._active:
                for note in notes:
                    key = (note.id, note.participant)
                    self._queue_note(key, self._problems.get(key, note.error))

        try:
            self._log.send(NoteCallbacks(tuple(notes)), on_done)
        except RaftcoordError as error:
            on_done(error)
