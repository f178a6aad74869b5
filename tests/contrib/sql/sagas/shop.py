"""A shop whose worker can meet a fault at each point of a run, and the rules that must then hold.

A *point* lies before or after the work of a function, or before or after a write to the cluster.
An order without a fault lists its points. Each further order then gets a fault at one of them.
Those of a function with `db=` are inside its transaction, so the next one follows its commit.

The writes depend on the `Mode`, which is how the worker gets its runs.
"""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, Literal, NamedTuple
from unittest.mock import patch

from raftcoord.client import Message, Saga, StepRefused
from raftcoord.client.sagas import dispatch
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.contrib import sql
from raftcoord.shared.coroutines import complete
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.databases import Database, execute, is_async
from tests.contrib.sql.programs import Program

TTL = 100
TIMEOUT = 1_000
BACKOFF = 15
"""Seconds before each retry. All passes together take less than `TTL`, so a lock that the worker
leaves behind stalls the order."""
MAX_PASSES = 5
"""Passes of a worker that finish an order after a fault and all scripted failures."""
WITH_DB = "reserve", "release", "ship", "cancel"
WRITES = "claim", "votes", "acks", "failures"
Hooks = Literal["active", "retired", "absent"]
Mode = Literal["by id", "waiting", "next"]
"""How the worker gets an order.

- `by id`: it lists the runs and claims each one, like `work(once=True)` and `Saga.run`.
- `waiting`: the cluster chooses the run of its claim, as for `raftcoord worker`.
- `next`: likewise, but the order comes in the response to the last step of another run.
"""


class Died(BaseException):
    """Ends a worker at once. Like a killed one, it reports nothing."""


class Point(NamedTuple):
    """A moment in a run.

    Attributes:
        subject: a function's name, or one of `WRITES` and its participants. A request to `steps`
            counts as the vote or the acknowledgement that it carries.
    """

    when: Literal["before", "after"]
    subject: str

    @property
    def is_write(self) -> bool:
        return self.subject.startswith(WRITES)


class Story(NamedTuple):
    """The script of an order.

    Attributes:
        end: its last effect if there is no fault.
        payments: what the provider does in each attempt. The last one repeats.
        failing: the function whose first attempt fails.
    """

    end: str
    is_sold_out: bool = False
    payments: tuple[Literal["charge", "decline", "charge silently"], ...] = ("charge",)
    failing: str | None = None


STORIES = {
    "shipped": Story("ship", failing="notify"),
    "sold out": Story("cancel: sold out", is_sold_out=True),
    "declined": Story("cancel: declined", payments=("decline",), failing="refund"),
}
CHANGING_PROVIDERS = {
    "declines a repeat": Story("ship", payments=("charge", "decline")),
    "declines around a lost charge": Story(
        "cancel: declined", payments=("decline", "charge silently", "decline"), failing="refund"
    ),
}
"""Stories in which a refusal does not prove that the provider has charged nothing."""


@dataclass
class Order:
    """One run, and what the world outside the database knows of it.

    Attributes:
        fault: called at the point whose index in `points` is `fault_at`.
        charges: the idempotency keys for which the provider holds money.
        outcomes: each `step_outcome` that the refund has seen.
        routes: the last segment of each write's path.
        owed_at_cancel: what was still to be undone when `on_abort` was first called.
    """

    number: int
    story: Story
    fault: Callable[[Point], object] | None = None
    fault_at: int | None = None
    points: list[Point] = field(default_factory=list)
    calls: Counter[str] = field(default_factory=Counter)
    charges: set[str] = field(default_factory=set)
    has_charged: bool = False
    mails: set[str] = field(default_factory=set)
    outcomes: set[str | None] = field(default_factory=set)
    routes: set[str] = field(default_factory=set)
    owed_at_cancel: list[str] | None = None


class Worker:
    """A process with its own client, event loop and connections.

    Attributes:
        saga: its code and memory. Replace it for a restart or a deployment.
        stop: ends the current pass of a worker that waits for runs.
    """

    stop: Callable[[], object]

    def __init__(self, shop: Shop, database: Database, variant: str, *, waits: bool) -> None:
        self._shop = shop
        self._waits = waits
        self._variant = variant
        self._engine = database.engine(variant)
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        cluster = shop.cluster
        self._client: Any = cluster.async_client() if is_async(variant) else cluster.client()
        self.restart()

    def restart(self, hooks: Hooks = "active", **options: Any) -> None:
        """Lose all memory, and load the saga with these options."""
        shop = self._shop
        db = sql.Database(self._engine)
        limits = {"ttl": TTL, "timeout": TIMEOUT, "settle": BACKOFF, **options}
        saga = Saga("checkout", retry_interval=BACKOFF, max_retry_interval=BACKOFF, **limits)
        self.saga = saga
        if shop.mode == "next":
            saga.step(self._function(shop.greet), name="greet", retired=True)
        reserve = saga.step(self._function(shop.reserve), name="reserve", db=db)
        reserve.undo(self._function(shop.release))
        saga.step(self._function(shop.charge), name="charge").undo(self._function(shop.refund))
        if hooks != "absent":
            retired = hooks == "retired"
            saga.on_commit(self._function(shop.notify), name="notify", retired=retired)
            saga.on_commit(self._function(shop.ship), name="ship", retired=retired, db=db)
            saga.on_abort(self._function(shop.cancel), name="cancel", retired=retired, db=db)

    def _function(self, work: Callable[..., Awaitable[Any]]) -> Callable[..., Any]:
        """Return a function of this worker's kind, with a point before and after its work."""
        name, shop = work.__name__, self._shop

        async def function(message: Message, *db: Any) -> Any:
            await shop.reach(Point("before", name))
            shop.order.calls[name] += 1
            if name == shop.order.story.failing and shop.order.calls[name] == 1:
                raise ConnectionRefusedError
            try:
                return await work(message, *(Program(each, self._variant) for each in db))
            finally:
                await shop.reach(Point("after", name))

        return function if is_async(self._variant) else lambda *given: complete(function(*given))

    def work(self) -> None:
        """Attempt each unfinished run once."""
        if not self._waits:
            self._finish(self.saga.work(self._client, once=True))
            return
        if is_async(self._variant):
            stop: Any = asyncio.Event()
            self.stop = partial(self._runner.get_loop().call_soon_threadsafe, stop.set)
        else:
            stop = threading.Event()
            self.stop = stop.set
        try:
            self._finish(self.saga.work(self._client, concurrency=1, stop=stop))
        finally:
            self._shop.cluster.advance(BACKOFF)

    def _finish(self, result: Any) -> None:
        if is_async(self._variant):
            self._runner.run(result)

    def close(self) -> None:
        self._finish(self._client.close())
        self._finish(self._engine.dispose())
        self._runner.close()


class Shop:
    """The functions of a saga, two workers, and the current order.

    Attributes:
        worker: meets the fault.
        rival: takes over from a worker that is frozen.
        on_write: called before each write to the cluster.
        must_repeat: the current write is to be sent once more.
    """

    order: Order
    worker: Worker
    rival: Worker

    def __init__(self, cluster: MemoryCluster, database: Database, mode: Mode) -> None:
        self.cluster = cluster
        self.mode = mode
        self.must_repeat = False
        self._client = cluster.client()
        self._reader = database.connect("autocommit")
        self._numbers = count(1)
        self.on_write: Callable[[], object] = lambda: None

    # The saga's functions.

    async def greet(self, message: Message) -> None:
        """Do the only step of the run that precedes the order in the mode `next`."""

    async def reserve(self, message: Message, db: Program) -> str:
        await db.work(f"{message.meta['order']} reserve")
        if self.order.story.is_sold_out:
            raise StepRefused("sold out")
        return "shelf 7"

    async def release(self, message: Message, db: Program) -> None:
        await db.work(f"{message.meta['order']} release {message.results['reserve']}")

    async def charge(self, message: Message) -> None:
        order = self.order
        payments = order.story.payments
        action = payments[min(order.calls["charge"], len(payments)) - 1]
        if action == "decline":
            raise StepRefused("declined")
        order.charges.add(message.idempotency_key)
        order.has_charged = True
        if action == "charge silently":
            raise ConnectionResetError

    async def refund(self, message: Message) -> None:
        self.order.outcomes.add(message.step_outcome)
        if message.step_outcome != "refused":
            self.order.charges.discard(message.idempotency_key)

    async def notify(self, message: Message) -> None:
        self.order.mails.add(message.idempotency_key)

    async def ship(self, message: Message, db: Program) -> None:
        await db.work(f"{message.meta['order']} ship")

    async def cancel(self, message: Message, db: Program) -> None:
        if self.order.owed_at_cancel is None:
            reserved = ["stock"] if self.effects() == ["reserve"] else []
            self.order.owed_at_cancel = [*reserved, *self.order.charges]
        await db.work(f"{message.meta['order']} cancel: {message.refusal or message.reason}")

    # Points and faults.

    async def reach(self, point: Point) -> None:
        """Record a point, and cause the fault if it is due."""
        order = self.order
        order.points.append(point)
        if order.fault is not None and len(order.points) - 1 == order.fault_at:
            if asyncio._get_running_loop() is None:
                order.fault(point)
            else:  # the fault may wait for this event loop, or run another one
                await asyncio.to_thread(order.fault, point)

    def begin(self, story: Story, fault: Any = None, fault_at: int | None = None) -> None:
        """Begin the next order with the worker's saga."""
        self.order = Order(next(self._numbers), story, fault, fault_at)
        self._earlier_runs = []
        if self.mode == "next":
            greeting = Saga("checkout", timeout=10 * TIMEOUT)
            greeting.step(print, name="greet")
            self._earlier_runs.append(greeting.start(self._client))
        self.run = self.worker.saga.start(self._client, {"order": self.order.number})

    def finish(self) -> None:
        """Let the worker attempt the order until it is finished."""
        for _ in range(MAX_PASSES):
            with suppress(Died):
                self.worker.work()
            if self.is_finished():
                return
        raise AssertionError(f"the order is stuck: {self.order}, {self.run.attempts}")

    def is_finished(self) -> bool:
        return all(run.wait(0, until="finished") for run in (*self._earlier_runs, self.run))

    def pending(self) -> list[str]:
        """Return the participants that have not acknowledged the order's decision."""
        participants = self._client.transaction_state(self.run.id)["participants"]
        return [name for name, one in participants.items() if not one["acked"]]

    def points_of(self, story: Story, **options: Any) -> list[Point]:
        """Return the points of an order without a fault. The options are those of `restart`."""
        self.worker.restart(**options)
        self.begin(story)
        self.finish()
        return self.order.points

    # The rules.

    def effects(self) -> list[str]:
        """Return the order's committed work, sorted."""
        query = f"select action from effects where action like '{self.order.number} %'"
        return sorted(action.partition(" ")[2] for (action,) in execute(self._reader, query))

    def check(self, *, has_hooks: bool = True) -> None:
        """Assert that the order is shipped and charged, or cancelled and not charged."""
        order, run = self.order, self.run
        assert order.fault is None or len(order.points) > order.fault_at, "the fault is not reached"
        effects = self.effects()
        if run.decision == "commit":
            assert effects == ["reserve", "ship"][: 1 + has_hooks], order
            assert (len(order.charges), len(order.mails)) == (1, has_hooks), order
            assert not order.calls.keys() & {"release", "refund", "cancel"}, order
            return
        refusals = {"reserve": "sold out", "charge": "declined", None: run.reason}
        cancel = [f"cancel: {refusals[run.refused_by]}"] if has_hooks else []
        assert effects in (cancel, [*cancel, "release shelf 7", "reserve"]), order
        assert not order.charges, order
        assert not order.owed_at_cancel, order
        assert not order.calls.keys() & {"ship", "notify"}, order
        assert ("refused" if order.has_charged else "done") not in order.outcomes, order


def _subject_of(verb: str, body: Any = None) -> str | None:
    """Return the subject of the points around a request, or None if it has none."""
    if verb == "runs:claim":
        # Timers decide when a client checks for a stray run.
        return None if body.get("id") == 0 else "claim"
    if verb == "steps":
        return f"{'votes' if 'vote' in body else 'acks'} {body['participant']}"
    if verb in WRITES:
        return f"{verb} {body.get('participant') or ', '.join(body['votes'])}"
    return None


@contextmanager
def open_shop(
    database: Database, variant: str, mode: Mode, *, through: Database | None = None
) -> Iterator[Shop]:
    """Yield a shop whose workers connect as `variant` says, if given `through` a proxy."""
    request = ClusterConnection.request

    async def with_points(self: Any, method: str, target: str, *given: Any, **options: Any) -> Any:
        verb = target.rpartition("/")[2]
        if (subject := _subject_of(verb, *given)) is None:
            return await request(self, method, target, *given, **options)
        shop.on_write()
        shop.order.routes.add(verb)
        # A claim that finds no due run ends the pass, instead of waiting.
        body = {name: value for name, value in given[0].items() if name != "wait"}
        await shop.reach(Point("before", subject))
        response = await request(self, method, target, body, **options)
        await shop.reach(Point("after", subject))
        if shop.must_repeat:
            shop.must_repeat = False
            response = await request(self, method, target, body, **options)
        if subject == "claim" and "id" not in body and response.value["run"] is None:
            shop.worker.stop()
        return response

    with ExitStack() as stack:
        cluster = stack.enter_context(MemoryCluster())
        shop = Shop(cluster, database, mode)
        stack.enter_context(closing(shop._client))
        worker = Worker(shop, through or database, variant, waits=mode in ("waiting", "next"))
        shop.worker = stack.enter_context(closing(worker))
        shop.rival = stack.enter_context(closing(Worker(shop, database, variant, waits=False)))
        stack.enter_context(patch.object(dispatch, "PAUSE", 0))
        stack.enter_context(patch.object(ClusterConnection, "request", with_points))
        yield shop
