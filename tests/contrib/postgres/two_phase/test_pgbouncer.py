"""A pool of PgBouncer whose server connections all wait for the row of a prepared part."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import postgres, sql, stalls
from raftcoord.contrib.postgres.branches import Branch
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.parts import dying_after_the_decision
from tests.contrib.harness.servers import TIMEOUT, USER, Bouncer, Server

Connection = psycopg.Connection[Any]
POOL_SIZE = 3
SELL = "update parts set sold = sold + 1"
CAUSE = "Behind PgBouncer in transaction mode"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with closing(Server()) as made:
        made.do(f"{postgres.SETUP}; create table parts as select 0 as sold")
        yield made


class Shop:
    """A popular row behind PgBouncer."""

    def __init__(self, server: Server, client: Client, stack: ExitStack, *settings: str) -> None:
        server.do("update parts set sold = 0")
        self.server, self.client = server, client
        self.threads = stack.enter_context(ThreadPoolExecutor(3 * POOL_SIZE))
        stack.callback(server.roll_back_prepared)
        self.bouncer = Bouncer(server, f"default_pool_size = {POOL_SIZE}", *settings)
        stack.callback(self.bouncer.close)
        self._writers: list[Future[None]] = []

    def connect(self, route: str) -> Connection:
        """Connect through a database of `Bouncer`, or "directly"."""
        dsn = self.server.dsn if route == "directly" else self.bouncer.dsn(USER, route)
        return psycopg.connect(dsn, autocommit=True, prepare_threshold=None)

    def fill_pools(self, *routes: str, writers: int = POOL_SIZE) -> None:
        """Start writers on each route, and wait until each waits for the row or for its pool."""

        def write(route: str) -> None:
            with self.connect(route) as db:
                db.execute(SELL)

        def waiting() -> int:
            query = "select pid from pg_stat_activity where wait_event_type = 'Lock'"
            return len(self.server.do(query)) + self.bouncer.waiting()

        self._writers += [self.threads.submit(write, route) for route in routes * writers]
        wait_for(lambda: waiting() == len(self._writers), "the writers")

    def fill_pools_after_prepare(
        self, patch: pytest.MonkeyPatch, *routes: str, writers: int = POOL_SIZE
    ) -> None:
        prepare = Branch.prepare

        async def prepare_and_fill(part: Branch) -> None:
            await prepare(part)
            self.fill_pools(*routes, writers=writers)

        patch.setattr(Branch, "prepare", prepare_and_fill)

    def transaction(self, route: str) -> list[str]:
        with closing(self.connect(route)) as db:
            with sql.transaction(self.client, {"stock": db}) as done:
                db.execute(SELL)
        return done.left

    def branch(self, route: str) -> None:
        with self.client.transaction(["stock"], decide="auto") as begun, self.connect(route) as db:
            with sql.branch(self.client, begun.id, "stock", db):
                db.execute(SELL)

    def recover(self, route: str) -> list[str]:
        with self.connect(route) as db:
            return [part.outcome for part in sql.recover(self.client, db)]

    def assert_all_have_sold(self, parts: int = 1) -> None:
        for writer in self._writers:
            writer.result(TIMEOUT)
        assert self.server.do("select sold from parts") == [(len(self._writers) + parts,)]


@pytest.fixture
def shop(
    server: Server, raftcoord_client: Client, request: pytest.FixtureRequest
) -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(server, raftcoord_client, stack, *getattr(request, "param", ()))


each_function = pytest.mark.parametrize("sell", [Shop.transaction, Shop.branch])
Sell = Callable[[Shop, str], object]


@each_function
@pytest.mark.parametrize("route", ["directly", "session"])
def test_a_part_that_keeps_its_server_connection_commits_while_all_pools_are_full(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, sell: Sell, route: str
) -> None:
    shop.fill_pools_after_prepare(monkeypatch, "alias", "session")
    shop.threads.submit(sell, shop, route).result(TIMEOUT)
    shop.assert_all_have_sold()


def test_transaction_mode_commits_if_the_pool_has_room_for_every_client(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.fill_pools_after_prepare(monkeypatch, "alias", writers=POOL_SIZE - 1)
    assert shop.threads.submit(shop.transaction, "alias").result(TIMEOUT) == []
    shop.assert_all_have_sold()


@each_function
@pytest.mark.parametrize("recovery", ["directly", "separate"])
def test_a_stalled_commit_logs_the_cause_and_recovery_outside_the_pool_ends_it(
    shop: Shop,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    sell: Sell,
    recovery: str,
) -> None:
    monkeypatch.setattr(stalls, "WARN_AFTER", 0.2)
    shop.fill_pools_after_prepare(monkeypatch, "alias", "session")
    selling = shop.threads.submit(sell, shop, "alias")
    wait_for(lambda: logged(caplog, "COMMIT PREPARED of raftcoord:"), "the warning")
    assert (selling.done(), shop.bouncer.waiting()) == (False, 1)
    assert shop.recover(recovery) == ["committed"]
    selling.result(TIMEOUT)
    shop.assert_all_have_sold()


def logged(caplog: pytest.LogCaptureFixture, call: str) -> bool:
    return any(line.startswith(call) and CAUSE in line for line in caplog.messages)


def test_a_stalled_rollback_logs_the_cause(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(stalls, "WARN_AFTER", 0.2)
    monkeypatch.setattr("raftcoord.client.Transaction.vote", Mock(side_effect=KeyError))
    shop.fill_pools_after_prepare(monkeypatch, "alias")
    selling = shop.threads.submit(shop.transaction, "alias")
    wait_for(lambda: logged(caplog, "ROLLBACK PREPARED of raftcoord:"), "the warning")
    assert shop.recover("directly") == ["rolled back"]
    assert isinstance(selling.exception(TIMEOUT), KeyError)
    shop.assert_all_have_sold(parts=0)


@pytest.mark.parametrize("shop", [["query_wait_timeout = 1"]], indirect=True)
def test_a_commit_that_pgbouncer_gives_up_logs_the_cause(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(stalls, "WARN_AFTER", TIMEOUT)
    shop.fill_pools_after_prepare(monkeypatch, "alias")
    assert shop.transaction("alias") == ["stock"]
    assert logged(caplog, "COMMIT PREPARED of raftcoord:")
    assert shop.recover("directly") == ["committed"]
    shop.assert_all_have_sold()


@pytest.mark.parametrize("route", ["alias", "session"])
def test_recovery_in_a_shared_pool_logs_why_it_is_locked_out(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, route: str
) -> None:
    with dying_after_the_decision():
        shop.transaction("directly")
    shop.fill_pools(route)
    monkeypatch.setattr(stalls, "WARN_AFTER", 0.2)
    locked_out = shop.threads.submit(shop.recover, route)
    wait_for(lambda: logged(caplog, f"BEGIN in {route}"), "the warning")
    assert shop.recover("separate") == ["committed"]
    assert locked_out.result(TIMEOUT) == []
    shop.assert_all_have_sold()


def test_a_commit_needs_no_thread_for_its_warning(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = Mock(side_effect=Misused("no thread", reason="no-thread"))
    monkeypatch.setattr(stalls, "threads", Mock(start=start))
    monkeypatch.setattr(stalls, "_timers_of", lambda process: stalls._Timers())
    assert shop.transaction("directly") == []
    assert start.called
    shop.assert_all_have_sold()


def test_steps_fences_and_the_outbox_share_a_full_pool_in_transaction_mode(
    shop: Shop, raftcoord_cluster: MemoryCluster
) -> None:
    """Their locks end with their transaction, so a holder never waits for the pool."""
    raftcoord_cluster.enable_callbacks()
    urls, clients, rounds = {"mail": f"http://{raftcoord_cluster.address}/"}, 3 * POOL_SIZE, 3

    def work(client: int) -> list[sql.Part]:
        found = []
        # With this threshold, psycopg would prepare each statement on one server connection.
        with psycopg.connect(shop.bouncer.dsn(USER), prepare_threshold=0) as db:
            for number in range(rounds):
                with sql.step(db, Message("test", number, str(client))):
                    sql.fence(db, name="parts", token=1)
                    db.execute(SELL, prepare=False)
                    sql.send(db, urls)
                    sql.saga(db, {"approval": None}, order=f"{client}/{number}")
                found += sql.recover(shop.client, db, wait=0)
        return found

    found = [part for each in shop.threads.map(work, range(clients)) for part in each]
    assert len({part.gid for part in found if part.outcome == "sent"}) == 2 * clients * rounds
    shop.assert_all_have_sold(parts=clients * rounds)
