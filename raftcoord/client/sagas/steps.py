"""`Saga`: steps that are Python functions."""

import asyncio
import functools
import inspect
import math
import threading
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Literal, overload

from raftcoord import arguments
from raftcoord.client.aio.client import AsyncClient
from raftcoord.client.aio.transactions import AsyncTrackedTransaction
from raftcoord.client.options import TTL, Duration, TrackedOptions, parse_ttl
from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.callables import check_callback, display_name, is_coroutine_function
from raftcoord.client.sagas.adapters import AsyncAdapter, BlockingAdapter, StepFunction
from raftcoord.client.sagas.backoff import Backoff
from raftcoord.client.sagas.worker import Definition, NewRun, SagaStep, SagaWorker
from raftcoord.client.sync.client import Client
from raftcoord.client.sync.transactions import TrackedTransaction
from raftcoord.client.transactions import SAGA_TIMEOUT
from raftcoord.errors import Malformed


class Saga:
    """A list of functions that are all done or all undone, even if their process dies.

    Each function takes a `Message` and may run more than once. A step returns its result, or raises
    `StepRefused` to abort the saga; after any other exception it is retried.

    Example:
        order = Saga("order")

        @order.step
        def reserve(message): ...

        @reserve.undo
        def release(message): ...

        order.run(client, {"part": "bolt"}, key="42")

    Args:
        name: name under which workers find the unfinished runs; without "/".
        timeout: seconds after which an undecided run is aborted and undone.
        ttl: seconds after which a worker can continue the run of a dead process.
        retention: seconds for which a finished run is stored, so that its key begins no second one.
            Defaults to one hour; at most 30 days.
        retry_interval: seconds before the first retry of a function, by any process; later
            intervals double.
        max_retry_interval: seconds at which the interval stops growing.
        vote_attempts: failures of one step, in all workers, after which the run is aborted.
        undo: with `"in_order"`, a step is undone only after all later ones are undone.
        prefix: start of the names of the runs' transactions and locks, for an identity whose rules
            have one. Workers find only the runs with their own prefix.
        attempt_timeout: seconds for each call of a step or an undo in this process; by default no
            limit. A coroutine is then cancelled and retried. A plain function cannot be
            interrupted, so it is only logged, and reported by the cluster's health. A thread that a
            cancelled coroutine has started runs on, and can overlap with the retry. Only that of
            Django's `sync_to_async` is awaited.

    A run keeps the options that it began with. Their defaults are in `StepOptions`.
    """

    def __init__(
        self,
        name: str,
        *,
        timeout: Duration = SAGA_TIMEOUT,
        ttl: Duration = TTL,
        retention: Duration | None = None,
        retry_interval: Duration | None = None,
        max_retry_interval: Duration | None = None,
        vote_attempts: int | None = None,
        undo: Literal["overtake", "in_order"] | None = None,
        prefix: str = "",
        attempt_timeout: Duration | None = None,
    ) -> None:
        self._name = arguments.name("name", name)
        if not name or "/" in name:  # the workers of "a" would also take the runs of "a/b"
            allowed = 'a name without "/"'
            raise Malformed(f"name is {name!r}; allowed: {allowed}", field="name", allowed=allowed)
        self._prefix = f"{arguments.name('prefix', prefix)}steps/{name}/"
        self._timeout = arguments.seconds("timeout", timeout, positive=True)
        self._ttl = parse_ttl(ttl)
        if attempt_timeout is not None:
            attempt_timeout = arguments.seconds("attempt_timeout", attempt_timeout, positive=True)
        self._attempt_timeout = attempt_timeout
        self._options = TrackedOptions(
            retention=retention,
            retry_interval=retry_interval,
            max_retry_interval=max_retry_interval,
            vote_attempts=vote_attempts,
            undo=undo,
        )
        self._steps: dict[str, SagaStep] = {}
        self._left: OrderedDict[str, Backoff] = OrderedDict()

    @overload
    def step(
        self, function: StepFunction, *, name: str | None = None, retired: bool = False
    ) -> SagaStep: ...

    @overload
    def step(
        self, *, name: str | None = None, retired: bool = False
    ) -> Callable[[StepFunction], SagaStep]: ...

    def step(
        self,
        function: StepFunction | None = None,
        *,
        name: str | None = None,
        retired: bool = False,
    ) -> Any:
        """Append a step. Use it as a decorator, with or without arguments.

        Args:
            function: takes a `Message`, and returns a JSON value of at most 16 KiB.
            name: the step's name in the cluster. Defaults to the function's name.
            retired: omit the step from new runs, but keep it for those that began with it.
        """
        if function is None:
            return functools.partial(self.step, name=name, retired=retired)
        check_callback("step", function, awaited=True)
        name = arguments.name("name", name or display_name(function))
        if name in self._steps:
            text = f"saga {self._name!r} already has a step {name!r}; pass another name="
            raise Malformed(text, field="name", allowed="different names")
        self._steps[name] = SagaStep(function, retired=retired)
        return self._steps[name]

    @overload
    def start(
        self, client: Client, data: dict[str, Any] | None = None, *, key: str | None = None
    ) -> TrackedTransaction: ...

    @overload
    def start(
        self, client: AsyncClient, data: dict[str, Any] | None = None, *, key: str | None = None
    ) -> Coroutine[Any, Any, AsyncTrackedTransaction]: ...

    def start(
        self,
        client: Client | AsyncClient,
        data: dict[str, Any] | None = None,
        *,
        key: str | None = None,
    ) -> Any:
        """Record a run, leave all its steps to `work`, and return the transaction at once.

        Use it in a web request, which must not wait for a slow step. Either kind of client can
        start any saga.

        Args:
            client, data, key: as for `run`, which has the same errors. One key names the same run
                in both.
        """
        worker = self._worker(client, calls_steps=False)
        return worker.adapter.execute(worker.start(self._new_run(data, key)))

    @overload
    def run(
        self,
        client: Client,
        data: dict[str, Any] | None = None,
        *,
        key: str | None = None,
        wait: Duration | None = None,
    ) -> TrackedTransaction: ...

    @overload
    def run(
        self,
        client: AsyncClient,
        data: dict[str, Any] | None = None,
        *,
        key: str | None = None,
        wait: Duration | None = None,
    ) -> Coroutine[Any, Any, AsyncTrackedTransaction]: ...

    def run(
        self,
        client: Client | AsyncClient,
        data: dict[str, Any] | None = None,
        *,
        key: str | None = None,
        wait: Duration | None = None,
    ) -> Any:
        """Run the steps in this thread or task, and return the transaction, also after an abort.

        Args:
            client: with an `AsyncClient`, await the call.
            data: JSON object of at most 64 KiB, which the steps get as `message.meta`.
            key: your name for this run. Repeating the call resumes or returns the same run, until
                the `retention` after its end has passed. After that, the call begins a new run.
            wait: seconds after which further retries are left to `work`. With None, the call
                returns only when all steps are done or undone. It interrupts no step; see `start`.

        Raises:
            TransactionExists: the key names a run with different data.
            Unavailable, OutcomeUnknown: the run may have begun. Repeat the call with the same key.
        """
        worker = self._worker(client)
        new = self._new_run(data, key)
        wait = math.inf if wait is None else arguments.seconds("wait", wait, high=math.inf)
        return worker.adapter.execute(worker.run(new, wait))

    @overload
    def work(
        self,
        client: Client,
        *,
        concurrency: int = 8,
        once: bool = False,
        stop: threading.Event | None = None,
    ) -> None: ...

    @overload
    def work(
        self,
        client: AsyncClient,
        *,
        concurrency: int = 8,
        once: bool = False,
        stop: asyncio.Event | None = None,
    ) -> Coroutine[Any, Any, None]: ...

    def work(
        self,
        client: Client | AsyncClient,
        *,
        concurrency: int = 8,
        once: bool = False,
        stop: threading.Event | asyncio.Event | None = None,
    ) -> Any:
        """Finish the runs that other calls have left, until stopped or the client is closed.

        Django's connections are closed after each run, as after a request.

        Args:
            client: with an `AsyncClient`, await the call.
            concurrency: runs to continue at the same time, each in its own thread or task.
            once: attempt each unfinished run once, even if its retry is not due, and return.
            stop: once it is set, no further step or undo starts, and the call returns when the
                running ones have ended. Other workers continue their runs. A cancellation instead
                interrupts the running coroutines, but waits for their calls in Django's threads.
        """
        if type(concurrency) is not int or concurrency < 1:
            text = f"concurrency is {concurrency!r}; allowed: 1 or more"
            raise Malformed(text, field="concurrency", allowed="1 or more")
        worker = self._worker(client)
        is_async = isinstance(client, AsyncClient)
        if stop is not None and not (
            hasattr(stop, "is_set") and is_coroutine_function(stop.wait) == is_async
        ):
            allowed = "an asyncio.Event" if is_async else "a threading.Event"
            text = f"with this client, stop must be {allowed}"
            raise arguments.WrongType(text, field="stop", allowed=allowed)
        return worker.adapter.execute(worker.work(concurrency, once=once, stop=stop))

    def _new_run(self, data: dict[str, Any] | None, key: str | None) -> NewRun:
        self._require_steps()
        key = jitter.token_hex(16) if key is None else arguments.name("key", key)
        urls = dict.fromkeys(name for name, step in self._steps.items() if not step._retired)
        options: TrackedOptions = {**self._options, "meta": data, "key": self._prefix + key}
        return NewRun(urls, self._timeout, options)

    def _functions(self) -> Iterator[tuple[str, StepFunction]]:
        for step in self._steps.values():
            yield "step", step._do
            yield "undo", step._undo

    def _require_steps(self) -> None:
        if not self._steps:
            text = f"saga {self._name!r} has no steps; import the module that defines them"
            raise Malformed(text, field="steps", allowed="1 or more")

    def _check(self, *, awaited: bool) -> None:
        """Raise Malformed unless a client of this kind can call all functions."""
        self._require_steps()
        for option, function in self._functions():
            check_callback(option, function, awaited=awaited)
            _check_signature(option, function)

    def _worker(self, client: object, *, calls_steps: bool = True) -> SagaWorker:
        if not isinstance(client, Client | AsyncClient):
            text = f"client must be a Client or an AsyncClient, not {type(client).__name__}"
            raise arguments.WrongType(text, field="client", allowed="Client, AsyncClient")
        self._check(awaited=isinstance(client, AsyncClient) or not calls_steps)
        adapter = BlockingAdapter(client) if isinstance(client, Client) else AsyncAdapter(client)
        definition = Definition(self._prefix, self._steps, self._ttl, self._attempt_timeout)
        return SagaWorker(adapter, definition, self._left)


def new_run(saga: Saga, data: dict[str, Any] | None, key: str | None) -> NewRun:
    """Return the arguments of a run, for an outbox that begins it later."""
    return saga._new_run(data, key)


def needs_async_client(saga: Saga) -> bool:
    """Return whether a saga has a coroutine function. Raises Malformed if it cannot run."""
    saga._check(awaited=True)
    return any(is_coroutine_function(function) for _, function in saga._functions())


def _check_signature(option: str, function: StepFunction) -> None:
    """Reject a function that cannot be called, which would otherwise be retried for hours."""
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError as error:
        text = f"{option} {display_name(function)} must take one argument, the message: {error}"
        raise arguments.WrongType(text, field=option, allowed="function(message)") from None
