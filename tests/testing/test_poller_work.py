"""`raftcoord_work` with pollers. tests/contrib/testing/test_saga_work.py tries them with Django."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import aiosqlite
import pytest

from raftcoord.client import Poller, Saga
from raftcoord.contrib import sql
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster, raftcoord_work
from tests.testing.user_project import run_pytest

__all__ = ["raftcoord_client", "raftcoord_cluster", "raftcoord_work"]

Work = Callable[..., Any]
USERS_TESTS = """
import sqlite3, pytest
from raftcoord import Poller
from raftcoord.contrib import sql

pollers, polled = Poller("tenants", pause=60, db=sql.Database(lambda: sqlite3.connect("db"))), []
pollers.keys(lambda db: [1, 2])
pollers.poll(lambda tenant, db: polled.append(tenant.key))

@pytest.mark.parametrize("calls", [3, 1])
def test_polls(raftcoord_work, calls):
    polled.clear()
    for _ in range(calls):
        raftcoord_work(pollers)
    assert sorted(polled) == [1] * calls + [2] * calls
"""


@pytest.fixture(params=["plain-test", "async-test"])
def work(request: pytest.FixtureRequest, raftcoord_work: Work) -> Work:
    """Provide `raftcoord_work`, or a function that awaits it in an event loop."""

    async def in_loop(*declared: Any, **options: Any) -> None:
        await raftcoord_work(*declared, **options)

    if request.param == "plain-test":
        return raftcoord_work
    return lambda *declared, **options: asyncio.run(in_loop(*declared, **options))


@pytest.mark.parametrize("has_coroutine", [False, True])
def test_each_call_does_one_round_for_each_key_even_if_one_fails(
    work: Work, has_coroutine: bool, caplog: pytest.LogCaptureFixture
) -> None:
    pollers, keys, polled = Poller("tenants", pause=60), [], []

    def plain(tenant: Any) -> None:
        polled.append(tenant.key)
        if tenant.key == 2:
            raise OSError("the provider is down")

    async def coroutine(tenant: Any) -> None:
        plain(tenant)

    pollers.keys(lambda: keys)
    pollers.poll(coroutine if has_coroutine else plain)
    for count in 0, 3, 300:
        keys[:] = range(count)
        polled.clear()
        work(pollers, pollers)
        assert sorted(polled) == keys
    assert "the provider is down" in caplog.text


def test_an_error_of_the_listing_is_raised(work: Work) -> None:
    pollers = Poller("tenants", pause=1)
    pollers.keys(lambda: [1 // 0])
    pollers.poll(print)
    with pytest.raises(ZeroDivisionError):
        work(pollers)


def test_a_run_that_a_round_starts_gets_one_attempt_in_the_same_call(
    work: Work, tmp_path: Path
) -> None:
    connect = partial(sqlite3.connect, tmp_path / "shop.db")
    with closing(connect()) as db:
        sql.setup(db)
    pollers, saga = Poller("tenants", pause=1, db=sql.Database(connect)), Saga("invoice")
    attempts = []

    @saga.step
    def send(message: Any) -> None:
        attempts.append(message.meta["call"])
        raise OSError("the provider is down")

    pollers.poll(lambda tenant, db: sql.saga(db, saga, meta={"call": call}))
    for call, relay, expected in (1, True, [1]), (2, False, [1]):
        attempts.clear()
        work(saga, pollers, relay=relay)
        assert attempts == expected, call


def test_a_database_that_cannot_be_relayed_is_no_error(
    work: Work, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    polled = []
    pollers = Poller("only", pause=1, db=sql.Database(lambda: aiosqlite.connect(tmp_path / "db")))

    @pollers.poll
    async def poll(tenant: Any, db: Any) -> None:
        polled.append(tenant.key)

    work(pollers)
    assert (polled, caplog.text) == (["only"], "")


@pytest.mark.slow
@pytest.mark.parametrize("has_one_cluster", ["false", "true"])
def test_passes_twice_on_a_database_that_persists(tmp_path: Path, has_one_cluster: str) -> None:
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nraftcoord_one_cluster = {has_one_cluster}")
    (tmp_path / "test_theirs.py").write_text(USERS_TESTS)
    for _ in range(2):
        assert "2 passed in" in run_pytest(tmp_path)
