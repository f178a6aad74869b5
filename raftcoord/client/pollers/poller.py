"""`Poller`: rounds of work for each key of a changing list."""

import asyncio
import inspect
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar, overload

from raftcoord.client.aio.client import AsyncClient
from raftcoord.client.options import TTL, Duration, parse_ttl
from raftcoord.client.pollers.rounds import Function, PollerDatabase, Round, async_listed, listed
from raftcoord.client.pollers.worker import Around, Definition, PollerWorker
from raftcoord.client.runtime.callables import (
    check_function,
    display_name,
    ensure_finished,
    is_asynchronous,
    is_coroutine_function,
)
from raftcoord.client.sync.client import Client
from raftcoord.client.work import django_requests
from raftcoord.client.work.adapters import adapter_for, check_work_options
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

F = TypeVar("F", bound=Function)
MAX_PAUSE: Final = 60.0


class Poller:
    """A function that is called again and again for each key, by one worker at a time.

    The workers divide the keys among themselves by their hashes. Run it with `raftcoord worker`.

    Example:
        pollers = Poller("tenants", pause=2, db=sql.Database(pool))

        @pollers.keys
        def tenants(db):
            return [id for (id,) in db.execute("select id from tenants")]

        @pollers.poll
        def poll(tenant, db):  # one round for `tenant.key`, in one fenced transaction
            ...

    Args:
        name: name of the ring that the workers share.
        pause: seconds from the end of a key's round to its next one; at most 60. A key that moves
            to another worker is polled at once, so this is no schedule.
        db: a `sql.Database`. Both functions then get a connection as their last argument, which
            they may omit with Django. Each call is one transaction, which the library commits.
            That of a round is fenced, so a former owner of the key cannot commit after a later one.
        refresh: seconds between two calls of the `keys` function in each worker.
        timeout: seconds for each call. A coroutine is then cancelled. A plain function cannot be
            interrupted, but its round counts as failed, and its key may move.
        ttl: seconds after which the other workers take over the keys of a dead one.
        around: takes a `Round`, and returns a context manager for it, as for tracing. It sees a
            failure, but cannot swallow that.
    """

    def __init__(
        self,
        name: str,
        *,
        pause: Duration,
        db: PollerDatabase | None = None,
        refresh: Duration = 5.0,
        timeout: Duration = 60.0,
        ttl: Duration = TTL,
        around: Around | None = None,
    ) -> None:
        self._name = arguments.name("name", name)
        self._pause = arguments.seconds("pause", pause)
        if self._pause > MAX_PAUSE:
            text = (
                f"pause is {self._pause:g} s, but a deployment polls keys at once, so at most"
                f" {MAX_PAUSE:g} s are allowed. For work that must happen once in each period, let"
                " each round check what is due; see docs/guides/pollers.md"
            )
            raise Malformed(text, field="pause", allowed=f"at most {MAX_PAUSE:g} s")
        if db is not None and not isinstance(db, PollerDatabase):
            allowed = "sql.Database(...), from raftcoord.contrib"  # type: ignore[unreachable]
            text = f"db must be {allowed}, not a {type(db).__name__}"
            raise arguments.WrongType(text, field="db", allowed=allowed)
        self._db = db
        self._refresh = arguments.seconds("refresh", refresh, positive=True)
        self._timeout = arguments.seconds("timeout", timeout, positive=True)
        self._ttl = parse_ttl(ttl)
        check_function("around", around, awaited=False, optional=True)
        self._around = around
        self._list_keys: Callable[[], Any] | None = None
        self._poll: Callable[[Round, bool], Any] | None = None

    def keys(self, function: F) -> F:
        """Register the function that returns or yields all keys. Use it as a decorator.

        Keys are text, integers or UUIDs. Keys with the same text, such as `7` and `"7"`, count
        once. If the function fails, the worker keeps its last list. Without such a function, the
        poller has one key, its name.
        """
        self._check_new("keys", function, self._list_keys)
        if self._db is not None:
            self._list_keys = self._db._listing(function, self._timeout)
            return function
        _check_arguments(function, 0, "no argument, because the poller has no db=")
        if is_asynchronous(function):
            self._list_keys = _as_coroutine_function(lambda: async_listed(function()))
        else:
            self._list_keys = lambda: listed(function())
        return function

    def poll(self, function: F) -> F:
        """Register the function that does one round for one key. Use it as a decorator.

        It takes a `Round`. If it raises, its key is retried after a delay, which doubles up to a
        minute. Give each call to another system a time limit.
        """
        self._check_new("poll", function, self._poll)
        check_function("poll", function, awaited=True)
        if self._db is not None:
            self._poll = self._db._polling(function, self._timeout)
            return function
        _check_arguments(function, 1, "only the round, because the poller has no db=")
        if is_coroutine_function(function):
            self._poll = _as_coroutine_function(lambda this, _: function(this))
        else:
            self._poll = lambda this, _: ensure_finished(function, function(this))
        return function

    def _check_new(self, role: str, function: object, earlier: object) -> None:
        if not callable(function):
            text = f"{role} takes a function, not a {type(function).__name__}"
            raise arguments.WrongType(text, field=role, allowed="a function")
        if earlier is not None:
            text = f"poller {self._name!r} already has a {role} function; declare a second Poller"
            raise Malformed(text, field=role, allowed="one function")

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
        """Join the workers, and poll this one's keys until stopped or the client is closed.

        Django's connections are closed after each round, as after a request.

        Args:
            client: with an `AsyncClient`, await the call. A coroutine function needs that client,
                which calls a plain function in a thread.
            concurrency: rounds at the same time, each in its own thread or task. A pool needs one
                more connection than that, for the `keys` function.
            once: do one round for each of this worker's keys, and return. An error of the `keys`
                function is then raised.
            stop: once it is set, the worker hands its keys over when their running rounds have
                ended, and the call returns. A cancellation instead interrupts the coroutines.

        Raises:
            Misused: a ring of this name has other settings, or an operator has removed the worker.
        """
        return self._work(client, concurrency=concurrency, once=once, stop=stop, is_fenced=True)

    def _work(
        self, client: Any, *, concurrency: int, once: bool, stop: Any, is_fenced: bool
    ) -> Any:
        adapter = adapter_for(client)
        check_work_options(client, concurrency, stop)
        definition = self._definition()
        if isinstance(client, Client) and needs_async_client(self):
            text = f"poller {self._name!r} has a coroutine function, so it needs an AsyncClient"
            raise arguments.WrongType(text, field="client", allowed="AsyncClient")
        if once and django_requests.is_in_memory():
            concurrency = 1  # concurrent threads fail there at once with "table is locked"
        worker = PollerWorker(
            adapter, definition, concurrency=concurrency, once=once, is_fenced=is_fenced
        )
        return adapter.execute(worker.work(stop))

    def _definition(self) -> Definition:
        if self._poll is None:
            text = f"poller {self._name!r} has no poll function; import the module that defines it"
            raise Malformed(text, field="poll", allowed="one function")
        return Definition(
            self._name,
            list_keys=self._list_keys or (lambda: [self._name]),
            poll=self._poll,
            pause=self._pause,
            refresh=self._refresh,
            timeout=self._timeout,
            ttl=self._ttl,
            around=self._around,
        )


def name_of(poller: Poller) -> str:
    """Return the name of a poller and of its ring."""
    return poller._name


def needs_async_client(poller: Poller) -> bool:
    """Return whether a poller has a coroutine function. Raises Malformed if it cannot run."""
    definition = poller._definition()
    return any(map(is_coroutine_function, (definition.list_keys, definition.poll)))


def databases_of(poller: Poller) -> list[PollerDatabase]:
    """Return a poller's `db=`, if it has one."""
    return [] if poller._db is None else [poller._db]


def poll_unfenced(poller: Poller, client: Client | AsyncClient) -> Any:
    """Do `work(once=True)` for a test: one round at a time, and without the fence of `db=`."""
    return poller._work(client, concurrency=1, once=True, stop=None, is_fenced=False)


def _as_coroutine_function(call: Callable[..., Any]) -> Callable[..., Any]:
    async def awaiting(*given: Any) -> Any:
        return await call(*given)

    return awaiting


def _check_arguments(function: Function, count: int, allowed: str) -> None:
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            inspect.signature(function, follow_wrapped=False).bind(*range(count))
    except TypeError as error:
        text = f"{display_name(function)} must take {allowed}: {error}"
        raise arguments.WrongType(text, field="function", allowed=allowed) from None
