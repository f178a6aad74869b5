"""The round trips to PostgreSQL of transfers, pollers and sagas, with psycopg.

Each count includes BEGIN, COMMIT, and one statement of the program's own in each transaction of a
transfer, a round or a step. No timer may add a statement, or a busy machine would count more. So
one call runs at a time, and the cluster is in memory, where the clock stands still.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final
from unittest.mock import patch

from bench.cost.proxy import Proxy
from bench.errors import BenchError
from bench.systems.nodes import HOST
from bench.workers import postgres
from raftcoord.client import Client, Poller, Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql import cursor
from raftcoord.contrib.sql.recovery import Recovery
from raftcoord.testing import MemoryCluster

NEVER: Final = 3_600
"""Seconds for each timer that must not fire."""

Calls = Iterator[tuple[str, Callable[[], object]]]
"""Calls in the order of their execution, each with the name of its count."""


def missing() -> str | None:
    """Return installation advice, or None if nothing is missing."""
    if postgres.programs() is None:
        return "PostgreSQL is not installed: apt-get install postgresql"
    if find_spec("psycopg") is None:
        return "PostgreSQL's driver is not installed: .venv/bin/pip install 'psycopg[binary]'"
    return None


def _work(_argument: object, db: Any) -> None:
    db.execute("update counter set value = value + 1")


def _undo(_message: object, db: Any) -> None:
    db.execute("update counter set value = value - 1")


class _Program:
    """A program with two databases. Its poller and its sagas use the first."""

    def __init__(self, client: Client, *, east: Any, west: Any) -> None:
        self._client = client
        self._databases = {"east": east, "west": west}
        self._db = east
        self._relay = Recovery(client, east)

        @contextmanager
        def lend() -> Iterator[Any]:
            yield east

        shop = sql.Database(lend)
        self._poller = Poller("tenants", pause=0, db=shop, timeout=NEVER, ttl=NEVER)
        self._poller.poll(_work)
        self._order = Saga("order", ttl=NEVER)
        self._order.step(_work, name="reserve", db=shop).undo(_undo)
        self._checkout = Saga("checkout", db=shop, ttl=NEVER)
        self._checkout.step(_work, name="reserve", db=shop).undo(_undo)
        self._checkout.wait_for("paid", timeout=NEVER)
        self._checkout.on_commit(_work, db=shop)

    def calls(self, key: str) -> Calls:
        """Yield the calls for a new key. Raises BenchError if the checkout does not progress."""
        yield "keyed transfer", partial(self._transfer, key)
        yield "poller's round", partial(self._poller.work, self._client, once=True)
        yield "saga's db= step", partial(self._order.run, self._client, {})
        deliver = partial(self._relay.deliver, 0)
        work = partial(self._checkout.work, self._client, concurrency=1, once=True)
        yield "checkout: sql.saga", partial(self._commit, sql.saga, key=key)
        yield "checkout: relay of the run", deliver
        yield "checkout: worker until the wait", work
        self._expect(key, "waiting")
        yield "checkout: sql.signal", partial(self._commit, sql.signal, key, "paid", "payment")
        yield "checkout: relay of the signal", deliver
        yield "checkout: worker until the end", work
        yield "checkout: sql.status", partial(self._expect, key, "committed")

    def _transfer(self, key: str) -> None:
        with sql.transaction(self._client, self._databases, key=key, request=1) as begun:
            for db in self._databases.values():
                _work(key, db)
            begun.result = begun.id

    def _commit(self, call: Callable[..., object], *arguments: str, **options: str) -> None:
        with self._db.transaction():
            call(self._db, self._checkout, *arguments, **options)

    def _expect(self, key: str, state: str) -> None:
        status = sql.status(self._db, self._checkout, key)
        if status is None or status.state != state:
            raise BenchError(f"the checkout should be {state}, but its status is {status}")


def count() -> dict[str, int]:
    """Return the round trips of each call. Raises BenchError."""
    import psycopg

    def connect(database: str) -> Any:
        url = f"postgresql://{postgres.USER}@{HOST}:{proxy.port}/{database}"
        url += "?sslmode=disable&gssencmode=disable"
        # psycopg would prepare each statement at its sixth use, in a round trip of its own.
        return stack.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None))

    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        settings = "max_prepared_transactions=2", "fsync=off"
        server = stack.enter_context(postgres.serving(folder, *settings))
        proxy = Proxy(server.port)
        stack.enter_context(proxy.serving())
        east = connect("postgres")
        east.execute("create database west")
        west = connect("west")
        for db in east, west:
            db.execute("create table counter as select 0 as value")
        # A relay reads the whole outbox at first, and then again after a pause. Count its usual
        # read instead, which must find a row however long ago the row was added.
        stack.enter_context(patch.multiple(cursor, MIN_PAUSE=NEVER, MAX_PAUSE=NEVER, RECENT=NEVER))
        client = stack.enter_context(MemoryCluster()).client()
        program = _Program(client, east=east, west=west)
        counts = {}
        for key in "creates-the-tables", "is-counted":
            for name, call in program.calls(key):
                before = proxy.round_trips
                call()
                counts[name] = proxy.round_trips - before
    return counts
