"""The leader's duty to tell participants what was decided, until they say that they heard it.

How it goes: what is to be told stands in the machine's table of callbacks. A node that begins to
lead plans all of it; each decision afterwards adds its own. Whoever is due is sent to, a bounded
number at once and fewer to one receiver, so that one that hangs holds up nobody else. An answer of
2xx is the participant's acknowledgement and goes into the log; anything else is noted there,
together with what else failed within the second, and tried again after a pause that doubles. So the
next leader knows the pace of each, and a receiver that is down for a day costs some three hundred
notes, not an entry for each try of each.

When leadership is lost all of it ends at once. A leader that does not know yet that it was deposed
may still speak: what it says was committed, so it is true, and heard twice at worst.
"""

import asyncio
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
from raftcoord.server.callbacks.signing import sign
from raftcoord.server.callbacks.urls import AllowList, Unfit, receiver
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone

_log = logging.getLogger("raftcoord.callbacks")

ITSELF = Caller(OPERATOR)
"""What the cluster notes by itself needs nobody's right."""
AT_ONCE = 128
"""Requests under way."""
AT_ONE = 16
"""Of them, to one receiver."""
FIRST_PAUSE = 1.0
LONGEST_PAUSE = 300.0
"""Seconds."""
GATHER = 1.0
"""Seconds for which notes are gathered."""
PLANNED = 200
"""Callbacks that a new leader looks at in one turn of the loop."""

Key = tuple[int, str]


class Message(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a participant is told. `vote`: the one it had given; without one, there is nothing that
    it would have to undo."""

    cluster: str
    transaction: int
    participant: str
    decision: Vote
    vote: Vote | None
    reason: str | None = None
    meta: dict[str, Any] | None = None


class Leader(Protocol):
    """What is needed of `consensus.node.Node`."""

    @property
    def leads(self) -> bool:
        """Whether this node leads, and its state has all that was committed before."""

    @property
    def cluster_time(self) -> int:
        """Milliseconds of cluster time."""


class Log(Protocol):
    """What is needed of the gateway."""

    async def submit(self, command: AnyCommand, *, caller: Caller) -> CommandResult:
        """What the machine answers."""

    def send(self, command: AnyCommand, told: OnDone) -> object:
        """The same, for who wants a call instead."""


class _Plan:
    """A callback that is to be made.

    attempts: that failed. when: the next, by the loop's clock. number: which entry in the list of
    what is due is the valid one; 0 while it is under way.
    """

    __slots__ = ("attempts", "number", "when")

    def __init__(self, attempts: int) -> None:
        self.attempts = attempts
        self.when = 0.0
        self.number = 0


class DecisionNotifier:
    """The duty of one node.

    Args:
        log: takes acknowledgements and notes.
        random: numbers in [0, 1), to spread what failed together.
        cluster: its name, which is in each message.
    """

    def __init__(
        self,
        machine: Machine,
        node: Leader,
        log: Log,
        outside: Sender,
        allowed: AllowList,
        random: Callable[[], float],
        *,
        cluster: str,
        secret: bytes,
    ) -> None:
        self._machine = machine
        self._node = node
        self._log = log
        self._outside = outside
        self._allowed = allowed
        self._random = random
        self._cluster = cluster
        self._secret = secret
        self._opened = False
        self._on = False
        self._clear()

    def _clear(self) -> None:
        self._plans: dict[Key, _Plan] = {}
        self._due: list[tuple[float, int, Key]] = []
        self._count = 0
        self._ready: dict[str, deque[Key]] = {}
        self._under_way: dict[asyncio.Task[None], str] = {}
        self._problems: dict[Key, str] = {}
        self._timers: dict[str, asyncio.TimerHandle | asyncio.Handle] = {}

    # What the node tells.

    def open(self) -> None:
        """From now on commands are taken."""
        self._loop = asyncio.get_running_loop()
        self._opened = True
        self.leader_changed()

    def leader_changed(self) -> None:
        """Begin where this node leads now, end at once where it does no more."""
        leads = self._opened and self._node.leads
        if leads and not self._on:
            self._on = True
            self._plan_all(iter(list(self._machine.transactions.callbacks.table.rows)))
        elif self._on and not leads:
            self._end()

    def applied(self, events: tuple[Event, ...]) -> None:
        """An entry was applied."""
        if not self._on or not self._machine.transactions.callbacks.table.rows:
            return
        for event in events:
            if event.kind == "transaction.decided":
                number = int(event.key)
                for name in self._machine.transactions.table.rows[number].names():
                    self._plan((number, name))
            elif event.kind == "transaction.retry":
                self._plan((int(event.key), event.data))

    async def close(self) -> None:
        """This node stops."""
        self._opened = False
        self.leader_changed()
        await self._outside.close()

    def _end(self) -> None:
        self._on = False
        tasks, timers = list(self._under_way), list(self._timers.values())
        self._clear()
        for timer in timers:
            timer.cancel()
        for task in tasks:
            task.cancel()

    # Who is told when.

    def _plan_all(self, keys: Iterator[Key]) -> None:
        """A part of what the last leader left, and the rest in the next turn."""
        some = list(islice(keys, PLANNED))
        for key in some:
            self._plan(key)
        if some:
            self._timers["plan"] = self._loop.call_soon(self._plan_all, keys)

    def _plan(self, key: Key) -> None:
        """Tell this participant when its pause is over, if there is something to tell."""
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
        # A timer may ring a little early: what it was set for is due all the same.
        now = max(self._loop.time(), self._due[0][0])
        while self._due and self._due[0][0] <= now:
            _, number, key = heappop(self._due)
            plan = self._plans.get(key)
            callback = self._machine.transactions.callbacks.table.get(key)
            if plan is None or plan.number != number:
                continue
            if callback is None:  # acknowledged otherwise, or forgotten
                del self._plans[key]
                continue
            plan.number = 0
            self._ready.setdefault(receiver(callback.url), deque()).append(key)
        self._arm()
        self._begin()

    def _begin(self) -> None:
        """Send to whoever is ready, the receivers in turn, as far as the bounds allow."""
        busy = list(self._under_way.values())
        for whom in list(self._ready):
            for _ in range(AT_ONE - busy.count(whom)):
                if len(self._under_way) >= AT_ONCE or whom not in self._ready:
                    break
                waiting = self._ready.pop(whom)
                task = self._loop.create_task(self._tell(waiting.popleft()))
                self._under_way[task] = whom
                task.add_done_callback(self._told)
                if waiting:
                    self._ready[whom] = waiting  # behind the others

    def _told(self, task: asyncio.Task[None]) -> None:
        if self._under_way.pop(task, None) is not None and not task.cancelled():
            self._begin()

    # One attempt.

    async def _tell(self, key: Key) -> None:
        try:
            problem = await self._try(key)
        except NotDelivered as error:
            problem = str(error)
        except RaftcoordError as error:
            problem = f"it was told, and perhaps not written down: {error.detail}"
        except Exception as bug:  # noqa: BLE001  # the others are to be told all the same
            _log.exception("a callback failed: transaction %d, %s", *key)
            problem = f"a bug of raftcoord: {type(bug).__name__}"
        if problem is None:
            self._plans.pop(key, None)
        else:
            self._failed(key, problem)

    async def _try(self, key: Key) -> str | None:
        """Why it has to be tried again; None when it need not.

        Raises:
            NotDelivered, RaftcoordError.
        """
        callback = self._machine.transactions.callbacks.table.get(key)
        record = self._machine.transactions.table.get(key[0])
        if callback is None or record is None or record.decision is None:
            return None
        try:
            if not self._allowed.allows(callback.url):
                return "callbacks.allow does not allow the URL any more"
        except Unfit as error:
            return f"the URL {error}"
        number, name = key
        vote = next(item.vote for item in record.participants if item.name == name)
        cluster = self._machine.transactions.begun_in(number) or self._cluster
        message = Message(cluster, number, name, record.decision, vote, record.reason, record.meta)
        body = msgspec.json.encode(message)
        headers = {
            "Content-Type": "application/json",
            "User-Agent": "raftcoord",
            **sign(self._secret, int(self._outside.time()), body),
        }
        status = await self._outside.post(callback.url, headers, body)
        if not 200 <= status < 300:
            return f"the answer was {status}"
        command = AcknowledgeTransaction(number, name, record.decision)
        await self._log.submit(command, caller=ITSELF)
        left = self._machine.transactions.callbacks.table.get(key)
        return None if left is None else "it was told, and that could not be written down"

    def _failed(self, key: Key, problem: str) -> None:
        plan = self._plans[key]
        plan.attempts += 1
        pause = min(FIRST_PAUSE * 2.0 ** min(plan.attempts - 1, 16), LONGEST_PAUSE)
        pause *= 0.75 + 0.5 * self._random()
        self._plan_in(pause, key, plan)
        self._problem(key, problem)

    def _problem(self, key: Key, problem: str) -> None:
        """To be noted, with whatever else fails within the second."""
        self._problems[key] = problem
        if "notes" not in self._timers:
            self._timers["notes"] = self._loop.call_later(GATHER, self._note)

    def _note(self) -> None:
        """Write down what failed; again where that fails."""
        del self._timers["notes"]
        now, notes = self._loop.time(), []
        for key in list(islice(self._problems, bounds.CALLBACK_NOTES)):
            problem, plan = self._problems.pop(key), self._plans.get(key)
            if plan is not None:
                pause = max(round((plan.when - now) * 1000), 0)
                notes.append(CallbackNote(*key, plan.attempts, pause, problem))
        if self._problems:
            self._timers["notes"] = self._loop.call_later(GATHER, self._note)

        def told(ended: CommandOutcome) -> None:
            if not isinstance(ended, CommandResult) and self._on:
                for note in notes:
                    key = (note.id, note.participant)
                    self._problem(key, self._problems.get(key, note.error))

        try:
            self._log.send(NoteCallbacks(tuple(notes)), told)
        except RaftcoordError as error:
            told(error)
