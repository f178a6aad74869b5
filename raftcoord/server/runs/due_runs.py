"""The choice of a run for each worker's claim.

Nothing here is replicated, and a choice is only a hint: the state machine checks it, so two nodes
that choose the same run waste one command. A node has a queue only for the sagas that its own
clients claim. It fills that from the table of transactions, and then follows `SagaRuns`.

During a deployment, some workers lack a step. Each set of functions therefore has its own queue, in
which a run that needs another function is due later. A run with a gate is only in the queues that
know it; see `saga_hooks`. `lanes` chooses among a queue's due runs.

Delays are computed from cluster time, but pass on the event loop's clock. They thus also end in a
`MemoryCluster`, whose cluster time stands still.
"""

import asyncio
import math
from collections import deque
from collections.abc import Container, Iterable, Iterator
from operator import attrgetter
from typing import Final

from raftcoord.errors import LimitReached
from raftcoord.machine.machine import Machine
from raftcoord.machine.transactions.table import LISTED
from raftcoord.server.flow.shared_limit import SharedLimit, too_many_waiters
from raftcoord.server.runs.lanes import STARTED, Due, is_at_first_step, is_full, lane_of
from raftcoord.server.runs.names import saga_prefixes
from raftcoord.server.runs.notes import SagaRuns
from raftcoord.server.runs.queue import Choice, RunQueue
from raftcoord.server.runs.schedule import first_handover

MAX_VERSIONS: Final = 8
"""Queues of one saga. Each has an entry for every unfinished run."""
IDLE_QUEUE: Final = 60.0
"""Seconds without a claim after which a queue is dropped."""
FIRST_WAIT: Final = 0.1
"""Seconds that even a claim without a wait gives its queue to find a due run."""
SCANNED_PER_TURN: Final = 200
SKIPPED_PER_TURN: Final = 50
WOKEN_PER_TURN: Final = 64
"""Limits for one iteration of the event loop; each takes a few milliseconds."""
CLOSED_RECHECK: Final = 1.0
"""Seconds between checks of a run whose lock is closed, as after a restore. No event reports that
it opens."""
FULL_RECHECK: Final = 1.0
"""Seconds between checks of whether a full cluster has room again. No event reports that."""
TIMER_SLACK: Final = 0.001
"""Seconds by which a timer may fire early: uvloop rounds to milliseconds."""


class DueRuns:
    """The queues of one node.

    Args:
        limit: places, of which each queue and each waiting claim takes one.

    Attributes:
        waiters: the number of waiting claims.
    """

    def __init__(self, machine: Machine, runs: SagaRuns, limit: int) -> None:
        self.places = SharedLimit(limit)
        self.waiters = 0
        self._machine = machine
        self._runs = runs
        self._loop = asyncio.get_running_loop()
        self._skipped = 0.0
        self._queues: dict[str, dict[frozenset[str] | None, RunQueue]] = {}
        self._unfilled: dict[RunQueue, None] = {}
        self._filling: asyncio.Task[None] | None = None
        self._freeing: deque[Iterator[None]] = deque()
        runs.on_change = self._changed
        runs.on_unlock = self._unlocked

    def now(self) -> float:
        """Return the seconds on the clock of the queues."""
        return self._loop.time() + self._skipped

    def skip(self, seconds: float) -> None:
        """Let time pass at once, as `MemoryCluster.advance` does."""
        self._skipped += seconds
        for queue in self._all():
            self._stop_timer(queue)
            self._serve_at(queue, self._next_time(queue))

    # Queues.

    def queue(self, prefix: str, steps: frozenset[str] | None, identity: str) -> RunQueue:
        """Return the queue for a claim. Raises Overloaded or LimitReached if it needs a new one."""
        versions = self._queues.get(prefix)
        queue = None if versions is None else versions.get(steps)
        if queue is None:
            queue = self._create(prefix, steps, identity)
        queue.used_at = self._loop.time()
        return queue

    def _create(self, prefix: str, steps: frozenset[str] | None, identity: str) -> RunQueue:
        others = self._queues.get(prefix, {}).values()
        if len(others) >= MAX_VERSIONS:
            unused = [other for other in others if not other.has_waiters]
            if not unused:
                text = f"workers with {MAX_VERSIONS} other sets of steps wait for {prefix} here"
                advice = "stop the workers of its older versions"
                raise LimitReached(f"{text}; {advice}", field="steps", limit=MAX_VERSIONS)
            self._drop(min(unused, key=attrgetter("used_at")))
        if not self.places.take(identity):
            raise too_many_waiters()
        queue = self._queues.setdefault(prefix, {})[steps] = RunQueue(prefix, steps, identity)
        self._fill_soon(queue)
        queue.idle_timer = self._loop.call_later(IDLE_QUEUE, self._drop_if_idle, queue)
        return queue

    def _drop_if_idle(self, queue: RunQueue) -> None:
        if queue.has_waiters or self._loop.time() < queue.used_at + IDLE_QUEUE:
            queue.idle_timer = self._loop.call_later(IDLE_QUEUE, self._drop_if_idle, queue)
        else:
            self._drop(queue)

    def _drop(self, queue: RunQueue) -> None:
        versions = self._queues[queue.prefix]
        del versions[queue.steps]
        if not versions:
            del self._queues[queue.prefix]
        self._unfilled.pop(queue, None)
        self._stop_timer(queue)
        queue.idle_timer.cancel()
        self.places.release(queue.identity)
        self._clear(queue)

    def _clear(self, queue: RunQueue) -> None:
        if not self._freeing:
            self._loop.call_soon(self._free_some)
        self._freeing.append(queue.clear())

    def _free_some(self) -> None:
        try:
            next(self._freeing[0])
        except StopIteration:
            self._freeing.popleft()
        if self._freeing:
            self._loop.call_soon(self._free_some)

    def _all(self) -> Iterator[RunQueue]:
        return (queue for versions in self._queues.values() for queue in versions.values())

    def _of(self, prefixes: list[str]) -> list[RunQueue]:
        queues = self._queues
        return [one for prefix in prefixes if prefix in queues for one in queues[prefix].values()]

    def _fill_soon(self, queue: RunQueue) -> None:
        self._unfilled[queue] = None
        if self._filling is None or self._filling.done():
            self._filling = self._loop.create_task(self._fill())

    async def _fill(self) -> None:
        """Scan the unfinished transactions once for all new queues, however many there are."""
        while self._unfilled:
            new, self._unfilled = self._unfilled, {}
            lists = self._machine.transactions.stored.lists
            numbers = [number for state in LISTED for number in lists[state].rows]
            began, work = self.now(), 0
            for number in numbers:
                work += 1 + self._add_to_new(new, number, began)
                if work >= SCANNED_PER_TURN:
                    work = 0
                    await asyncio.sleep(0)
            for queue in new:
                queue.is_filled = queue not in self._unfilled

    def _add_to_new(self, new: Container[RunQueue], number: int, due_since: float) -> int:
        """Put a transaction into those new queues that lack it. Return their number."""
        record, added = self._machine.runs.unfinished(number), 0
        for prefix in () if record is None else self._runs.prefixes(number, record):
            queues = [one for one in self._of([prefix]) if one in new and number not in one]
            if queues and self._has_no_holder(prefix, number):
                self._schedule(queues, number, due_since)
                added += len(queues)
        return added

    # Runs.

    def _has_no_holder(self, prefix: str, number: int) -> bool:
        runs = self._machine.runs
        return runs.is_free(prefix, number) or runs.is_closed(prefix, number)

    def _changed(self, number: int, prefixes: list[str]) -> None:
        for prefix in prefixes:
            if (versions := self._queues.get(prefix)) is None:
                continue
            if self._has_no_holder(prefix, number):
                self._schedule(versions.values(), number)
            else:
                for queue in versions.values():
                    queue.discard(number)

    def _unlocked(self, number: int, prefixes: list[str]) -> None:
        for prefix in prefixes:
            if prefix in self._queues:
                for queue in self._queues[prefix].values():
                    queue.busy.end(number, self.now(), self._has_succeeded)

    def _has_succeeded(self, number: int) -> bool:
        """Return whether a run has committed, or has reached a wait that does not fail."""
        record = self._machine.transactions.stored.get(number)
        if record is not None and record.decision is None:
            return bool(self._runs.pauses(number)) and not self._runs.failures(number, record)
        return record is not None and record.decision == "commit"

    def _schedule(
        self, queues: Iterable[RunQueue], number: int, due_since: float = math.inf
    ) -> None:
        """Put a run without a holder into queues, for when the first of its functions is due.

        Args:
            due_since: its place in a queue if it is due already; by default, the last.
        """
        record = self._machine.transactions.table[number]
        now = self.now()
        delays = self._runs.handover_delays(number, record)
        failures = self._runs.failures(number, record)
        pauses = self._runs.pauses(number)
        is_failing = failures > 0 or self._runs.is_fruitless(number)
        lane = lane_of(record, is_failing=is_failing, has_paused=pauses > 0)
        has_gate = record.has_gate()
        for queue in queues:
            if has_gate and not queue.knows_gate:
                continue
            first, delay = first_handover(delays, record.decision, queue.steps)
            if self._machine.runs.is_closed(queue.prefix, number):
                delay = max(delay, CLOSED_RECHECK)
            if first:
                due = now + delay if delay else min(now, due_since)
                queue.put(Due(due, number, first, failures, lane, pauses))
                self._serve_at(queue, due)

    def take(self, queue: RunQueue) -> Due | None:
        """Remove a run that is due and free, if there is one. Call `settle` after its claim."""
        now = self.now() + TIMER_SLACK
        holds_back = is_full(self._machine.budget)
        for _ in range(SKIPPED_PER_TURN):
            if (due := queue.busy.choose(queue.firsts(is_full=holds_back), now)) is None:
                break
            queue.discard(due.number)
            if self._machine.runs.is_free(queue.prefix, due.number) and self.is_current(due):
                queue.busy.add(due.number, due.lane, now - TIMER_SLACK)
                return due
            if self._has_no_holder(queue.prefix, due.number):
                self._schedule([queue], due.number)
        return None

    def is_current(self, due: Due) -> bool:
        """Return whether no failure or pause has delayed a run since it was queued."""
        record = self._machine.runs.unfinished(due.number)
        if record is None or self._runs.pauses(due.number) != due.pauses:
            return False
        return self._runs.failures(due.number, record) == due.failures

    def is_held_back(self, number: int) -> bool:
        """Return whether the cluster is too full for any process to claim a run."""
        if not is_full(self._machine.budget):
            return False
        record = self._machine.runs.unfinished(number)
        return record is not None and is_at_first_step(record) and not self._runs.pauses(number)

    def settle(self, queue: RunQueue, choice: Choice, claimed: int = 0) -> None:
        """Note the outcome of a choice. Return an unclaimed run to its place, if it is still free.

        Args:
            claimed: the run that the claim has returned; 0 if it has none, or has failed.
        """
        if not isinstance(choice, Due):
            if choice and claimed and self._machine.locks.table.get(f"{queue.prefix}{claimed}"):
                queue.busy.add(claimed, STARTED, self.now())
        elif choice.number != claimed:
            queue.busy.cancel(choice.number)
            if choice.number not in queue and self._has_no_holder(queue.prefix, choice.number):
                queue.put(choice)
                self._serve_at(queue, choice.time)

    def _next_time(self, queue: RunQueue) -> float:
        """Return the time before which `take` finds no run, unless a run changes."""
        time = queue.first_time()
        if time < math.inf and is_full(self._machine.budget):
            return min(queue.first_time(is_full=True), max(time, self.now() + FULL_RECHECK))
        return time

    # Claims.

    async def wait(self, queue: RunQueue, session: int, seconds: float, identity: str) -> Choice:
        """Wait for a run to claim. Call `settle` after that claim. Raises Overloaded."""
        if not queue.has_waiters and (due := self.take(queue)) is not None:
            return due
        next_time = self._next_time(queue)
        if not queue.is_filled or next_time <= self.now():  # `take` skips only so many
            seconds = max(seconds, FIRST_WAIT)
        if seconds <= 0:
            return None
        if not self.places.take(identity):
            raise too_many_waiters()
        future: asyncio.Future[Choice] = self._loop.create_future()
        timeout = self._loop.call_later(seconds, _time_out, future)
        queue.add_waiter(session, future)
        self.waiters += 1
        self._serve_at(queue, next_time)
        try:
            return await future
        except asyncio.CancelledError:
            if future.done() and not future.cancelled():
                self.settle(queue, future.result())
            raise
        finally:
            timeout.cancel()
            queue.remove_waiter(session, future)
            queue.used_at = self._loop.time()
            self.waiters -= 1
            self.places.release(identity)

    def announce(self, key: str, first_step: str, *, has_gate: bool) -> None:
        """Let a waiting claim share the entry of a run that is about to begin."""
        is_new = self._machine.transactions.stored.keys.get(key) is None
        if self.waiters and is_new and not is_full(self._machine.budget):
            for queue in self._of(saga_prefixes(key)):
                is_fit = queue.knows(first_step) and (queue.knows_gate or not has_gate)
                if is_fit and queue.first_time() > self.now() and queue.wake(key):
                    return

    def _serve_at(self, queue: RunQueue, time: float) -> None:
        """Make sure that the waiting claims are served at this time, or before."""
        if queue.has_waiters and time < queue.fires_at:
            self._stop_timer(queue)
            queue.fires_at = time
            if (delay := time - self.now()) > 0:
                queue.timer = self._loop.call_later(delay, self._serve, queue)
            else:
                queue.timer = self._loop.call_soon(self._serve, queue)

    def _stop_timer(self, queue: RunQueue) -> None:
        if queue.timer is not None:
            queue.timer.cancel()
        queue.timer = None
        queue.fires_at = math.inf

    def _serve(self, queue: RunQueue) -> None:
        self._stop_timer(queue)
        for _ in range(WOKEN_PER_TURN):
            if not queue.has_waiters or (due := self.take(queue)) is None:
                break
            if not queue.wake(due):
                self.settle(queue, due)
        if queue.has_waiters:
            self._serve_at(queue, self._next_time(queue))

    # Notifications.

    def snapshot_installed(self) -> None:
        """Add the runs that have become due in the entries that a snapshot has skipped."""
        for queue in self._all():
            self._clear(queue)
            self._fill_soon(queue)

    def close(self) -> None:
        """End all waits."""
        if self._filling is not None:
            self._filling.cancel()
        for queue in self._all():
            self._stop_timer(queue)
            while queue.wake(None):
                pass


def _time_out(future: asyncio.Future[Choice]) -> None:
    if not future.done():
        future.set_result(None)
