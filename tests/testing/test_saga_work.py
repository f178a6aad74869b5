"""The fixture `raftcoord_work`. tests/contrib/testing tries it with other plugins."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import aiosqlite
import pytest
from sqlalchemy import NullPool, StaticPool, create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

from raftcoord.client import Client, Message, Misused, Saga, StepRefused
from raftcoord.contrib import sql
from raftcoord.errors import Malformed
from raftcoord.testing import MemoryCluster
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster, raftcoord_work
from tests.testing.user_project import run_pytest

__all__ = ["raftcoord_client", "raftcoord_cluster", "raftcoord_work"]

Work = Callable[..., Any]
Connect = Callable[[], sqlite3.Connection]
TAKE = "update stock set pieces = pieces - 1 where pieces > 0"
PUT_BACK = "update stock set pieces = pieces + 1"

USERS_TESTS = """
import asyncio, pytest
from raftcoord import Client, Saga

client, saga, calls, failing = Client(), Saga("order"), [], set()

def call(message):
    calls.append((message.meta["test"], message.participant, message.decision))
    if message.meta["test"] in failing and (message.decision or message.meta["test"] == "step"):
        raise OSError

saga.step(call, name="charge").undo(call)
saga.on_commit(call, name="ship")
saga.on_abort(call, name="cancel")

@pytest.fixture
def started():
    calls.clear()
    failing.clear()
    return saga.start(client, {"test": "last"})

def test_leaves_a_run_in_each_state(raftcoord_work):
    failing.update({"step", "undo", "hook"})
    runs = {name: saga.start(client, {"test": name}) for name in failing}
    runs["undo"].rollback()
    raftcoord_work(saga)
    assert not any(run.wait(0, until="finished") for run in runs.values())

def test_leaves_a_run_without_the_fixture():
    saga.start(client, {"test": "view"})

def test_executes_only_its_own_run(started, raftcoord_work):
    raftcoord_work(saga)
    assert calls == [("last", "charge", None), ("last", "(on_commit) ship", "commit")]

def test_lacks_await(raftcoord_work):
    async def body():
        raftcoord_work(saga)
    asyncio.run(body())
"""


@pytest.fixture
def connect(tmp_path: Path) -> Connect:
    """Provide the function that opens a database with two pieces in stock."""
    opens = partial(sqlite3.connect, tmp_path / "shop.db")
    with closing(opens()) as db:
        db.execute("create table stock as select 2 as pieces")
        sql.setup(db)
    return opens


def checkout_on(source: Any, statement: Callable[[str], Any] = str) -> Saga:
    """Return a saga that takes a piece from the stock of a blocking database."""
    saga = Saga("checkout")

    @saga.step(db=sql.Database(source))
    def reserve(message: Message, db: Any) -> None:
        if not db.execute(statement(TAKE)).rowcount:
            raise StepRefused("sold out")

    reserve.undo(lambda message, db: db.execute(statement(PUT_BACK)))
    return saga


def async_checkout_on(engine: Any) -> Saga:
    """Return the same saga for an asynchronous engine of SQLAlchemy."""
    saga = Saga("checkout")

    @saga.step(db=sql.Database(engine))
    async def reserve(message: Message, db: Any) -> None:
        if not (await db.execute(text(TAKE))).rowcount:
            raise StepRefused("sold out")

    @reserve.undo
    async def release(message: Message, db: Any) -> None:
        await db.execute(text(PUT_BACK))

    return saga


def place(connect: Connect, saga: Saga, key: str) -> None:
    with closing(connect()) as db, db:
        db.execute("begin")
        sql.saga(db, saga, key=key)


def pieces(connect: Connect) -> int:
    with closing(connect()) as db:
        return db.execute("select pieces from stock").fetchone()[0]


def decisions(client: Client, saga: Saga, keys: str) -> list[str | None]:
    """Return the decision of each run, or None unless the run is finished."""
    runs = [saga.get(client, key) for key in keys]
    return [run.decision if run and run.finished else None for run in runs]


def test_a_second_undo_directly_follows_the_first(
    raftcoord_work: Work, raftcoord_client: Client
) -> None:
    saga, undos = Saga("checkout", vote_attempts=1), list[Message]()
    saga.step(lambda message: 1 / 0, name="charge").undo(undos.append)
    saga.start(raftcoord_client, key="a")
    raftcoord_work(saga)
    assert (decisions(raftcoord_client, saga, "a"), len(undos)) == (["abort"], 2)


@pytest.mark.parametrize("is_async", [False, True], ids=["plain-db", "async-db"])
def test_a_wait_ends_in_the_call_after_its_signal_cancel_or_timeout(
    raftcoord_work: Work,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    connect: Connect,
    tmp_path: Path,
    is_async: bool,
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db", poolclass=NullPool)
    saga = Saga("checkout", db=sql.Database(engine if is_async else connect))
    saga.wait_for("paid", timeout=1800)
    for key in "abc":
        place(connect, saga, key)
    raftcoord_work(saga)
    with closing(connect()) as db, db:
        sql.signal(db, saga, "a", "paid", "pay-1")
        sql.cancel(db, saga, "b")
    raftcoord_work(saga)
    assert decisions(raftcoord_client, saga, "abc") == ["commit", "abort", None]
    raftcoord_cluster.advance(1800)
    raftcoord_work(saga)
    assert decisions(raftcoord_client, saga, "c") == ["abort"]


@pytest.mark.parametrize("is_async_test", [False, True], ids=["plain-test", "async-test"])
@pytest.mark.parametrize("has_coroutines", [False, True], ids=["plain-saga", "async-saga"])
def test_one_call_relays_the_outbox_and_finishes_its_runs(
    raftcoord_work: Work,
    raftcoord_client: Client,
    connect: Connect,
    tmp_path: Path,
    has_coroutines: bool,
    is_async_test: bool,
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    saga = async_checkout_on(engine) if has_coroutines else checkout_on(connect)

    async def body() -> None:
        await raftcoord_work(saga)

    for keys, expected in ("a", ["commit"]), ("bc", ["abort", "commit"]):
        for key in keys:
            place(connect, saga, key)
        if is_async_test:
            asyncio.run(body())
        else:
            assert raftcoord_work(saga) is None
        assert sorted(map(str, decisions(raftcoord_client, saga, keys))) == expected
    assert pieces(connect) == 0
    asyncio.run(engine.dispose())


def test_runs_take_turns_on_the_one_connection_of_a_database_in_memory(
    raftcoord_work: Work, raftcoord_client: Client
) -> None:
    options = {"check_same_thread": False}
    engine = create_engine("sqlite://", poolclass=StaticPool, connect_args=options)
    saga = checkout_on(engine, text)
    with engine.begin() as db:
        db.execute(text("create table stock as select 8 as pieces"))
        sql.setup(db)
        sql.saga(db, saga, key="z")
    for key in "abcdefgh":
        saga.start(raftcoord_client, key=key)
    raftcoord_work(saga)
    assert decisions(raftcoord_client, saga, "abcdefghz") == [*["commit"] * 8, "abort"]
    engine.dispose()


@pytest.mark.parametrize("has_coroutine", [False, True])
def test_each_call_makes_one_attempt_in_the_same_loop(
    raftcoord_work: Work, raftcoord_client: Client, has_coroutine: bool
) -> None:
    saga = Saga("checkout", retry_interval=300)
    loops = []

    def plain(message: Message) -> None:
        loops.append(asyncio._get_running_loop())
        if len(loops) == 1:
            raise OSError("the provider is down")

    async def coroutine(message: Message) -> None:
        plain(message)

    saga.step(coroutine if has_coroutine else plain)
    saga.start(raftcoord_client, key="a")
    raftcoord_work(saga, saga)
    assert decisions(raftcoord_client, saga, "a") == [None]
    raftcoord_work(saga)
    assert decisions(raftcoord_client, saga, "a") == ["commit"]
    first, second = loops
    assert first is second


def test_without_relay_only_the_given_databases_are_relayed(
    raftcoord_work: Work, raftcoord_client: Client, connect: Connect
) -> None:
    saga = checkout_on(connect)
    place(connect, saga, "a")
    saga.start(raftcoord_client, key="b")
    raftcoord_work(saga, relay=False)
    assert decisions(raftcoord_client, saga, "ab") == [None, "commit"]
    raftcoord_work(saga, sql.Database(connect), relay=False)
    assert decisions(raftcoord_client, saga, "a") == ["commit"]


def test_an_asynchronous_function_is_relayed(
    raftcoord_work: Work, raftcoord_client: Client, connect: Connect, tmp_path: Path
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    saga = async_checkout_on(engine.connect)
    place(connect, saga, "a")
    raftcoord_work(saga)
    assert decisions(raftcoord_client, saga, "a") == ["commit"]
    asyncio.run(engine.dispose())


@pytest.mark.parametrize("is_known_at_once", [True, False])
def test_a_source_that_cannot_be_relayed_needs_a_stand_in(
    raftcoord_work: Work,
    raftcoord_client: Client,
    connect: Connect,
    tmp_path: Path,
    is_known_at_once: bool,
) -> None:
    async def open_shop() -> Any:
        return await aiosqlite.connect(tmp_path / "shop.db")

    # The URL of this engine names a database in memory.
    engine = create_async_engine("sqlite+aiosqlite://", async_creator=open_shop)
    saga = async_checkout_on(engine if is_known_at_once else engine.connect)
    place(connect, saga, "a")
    remedy = r".*sql\.Database.*relay=False" if is_known_at_once else ""
    with pytest.raises(Misused, match=f"cannot be relayed{remedy}"):
        raftcoord_work(saga)
    raftcoord_work(saga, sql.Database(connect))
    assert decisions(raftcoord_client, saga, "a") == ["commit"]
    asyncio.run(engine.dispose())


@pytest.mark.parametrize("declared", [(), ("shop.sagas:checkout",)])
def test_rejects_other_arguments(raftcoord_work: Work, declared: tuple[Any, ...]) -> None:
    with pytest.raises(Malformed, match="Saga"):
        raftcoord_work(*declared)


@pytest.mark.slow
def test_skips_the_runs_of_earlier_tests_and_reports_a_missing_await(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nraftcoord_one_cluster = true")
    (tmp_path / "test_theirs.py").write_text(USERS_TESTS)
    output = run_pytest(tmp_path, status=1)
    assert output.splitlines()[-1].startswith("4 passed, 1 error"), output
    assert "::test_lacks_await" in output
    assert "await raftcoord_work" in output
