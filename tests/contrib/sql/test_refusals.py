"""A refusal reaches the cluster, whatever the step or the web framework does afterwards."""

import asyncio
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from decimal import Decimal
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from raftcoord.client import AsyncClient, Client, Malformed, Message, Saga, StepRefused
from raftcoord.contrib import sql
from raftcoord.server.saga_callbacks.messages import sign
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.databases import Database, execute, is_async, on, through
from tests.contrib.sql.programs import Program, apply, effects, insert

pytestmark = pytest.mark.usefixtures("tables")
SECRET = b"s" * 16
ENDINGS: dict[str, Callable[[sql.Step], object]] = {
    "nothing": lambda step: None,
    "a result": lambda step: {"left": 3},
    "a success": lambda step: sql.StepResponse(200, b"1"),
    "an exception": lambda step: 1 / 0,
}


@pytest.fixture
def db(database: Database) -> Any:
    return database.connect()


@on("sqlite")
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_refused_step_votes_abort(
    database: Database, db: Any, raftcoord_client: Client, ending: str
) -> None:
    def pay(message: Message) -> object:
        with sql.step(db, message) as step:
            step.refuse("no money")
        return ENDINGS[ending](step)

    order = Saga("order")
    order.step(lambda message: apply(db, message), name="stock").undo(lambda m: apply(db, m))
    with ThreadPoolExecutor(1) as pool:  # which does not pass context variables on
        order.step(lambda message: pool.submit(pay, message).result(), name="pay")
        run = order.run(raftcoord_client, wait=0)
    assert (run.decision, run.results["pay"]) == ("abort", "no money")
    assert effects(database) == ["do", "undo"]


def test_a_recorded_refusal_is_repeated_after_a_crash(db: Any, raftcoord_client: Client) -> None:
    order, attempts = Saga("order"), []

    @order.step
    def pay(message: Message) -> None:
        with sql.step(db, message) as step:
            attempts.append(step.do)
            if step.do:
                step.refuse("no money")
        if step.do:
            raise SystemExit

    with pytest.raises(SystemExit):
        order.run(raftcoord_client, key="1")
    run = order.run(raftcoord_client, key="1")
    assert (run.decision, run.results, attempts) == ("abort", {"pay": "no money"}, [True, False])


def test_a_refusal_after_the_block_has_the_work_undone(
    database: Database, db: Any, raftcoord_client: Client
) -> None:
    order = Saga("order")

    @order.step
    def pay(message: Message) -> None:
        with sql.step(db, message) as step:
            execute(db, insert("do"))
        with suppress(Exception):
            step.refuse()

    pay.undo(lambda message: apply(db, message))
    assert order.run(raftcoord_client).decision == "abort"
    assert effects(database) == ["do", "undo"]


def test_a_refusal_aborts_only_its_own_run(
    database: Database, raftcoord_cluster: MemoryCluster
) -> None:
    order, both_ran = Saga("order"), asyncio.Barrier(2)

    @order.step
    async def pay(message: Message) -> None:
        await both_ran.wait()
        async with database.async_open() as db:
            async with sql.async_step(db, message) as step:
                if message.meta["refuses"]:
                    step.refuse()
        await both_ran.wait()

    async def main() -> list[str | None]:
        async with AsyncClient(raftcoord_cluster.address) as client:
            runs = (order.run(client, {"refuses": refuses}) for refuses in (True, False))
            return [run.decision for run in await asyncio.gather(*runs)]

    assert asyncio.run(main()) == ["abort", "commit"]


def work(step: sql.Step) -> object:
    step.result = "done"
    if step.message.participant == "refuses":
        step.refuse("sold out")
    if step.message.participant == "raises":
        raise StepRefused("sold out")
    return ("sold out", 409) if step.message.participant == "returns" else None


@through(
    *("postgres", "postgres psycopg_async", "mysql", "mysql asyncmy", "mariadb aiomysql"),
    *("mariadb mysqldb", "mariadb mysqlconnector pool", "mariadb session"),
    *("sqlite", "sqlite aiosqlite"),
)
def test_an_endpoint_builds_the_response(database: Database, variant: str) -> None:
    """`connect` returns what the driver's function of that name returns."""

    @sql.participant(lambda: database.connect(variant), secret=SECRET)
    def blocking(db: Any, step: sql.Step) -> object:
        execute(db, insert(step.message.participant))
        return work(step)

    @sql.participant(lambda: database._connect(variant, autocommit=False), secret=SECRET)
    async def awaited(db: Any, step: sql.Step) -> object:
        await Program(db, variant).work(step.message.participant)
        return work(step)

    async def post(browser: Any, name: str, secret: bytes = SECRET) -> tuple[int, str]:
        body = json.dumps({"cluster": "c", "transaction": 1, "participant": name}).encode()
        response = await browser.post("/", data=body, headers=sign(secret, int(time.time()), body))
        return response.status, await response.text()

    async def main() -> None:
        app = web.Application()
        app.router.add_post("/", (awaited if is_async(variant) else blocking).aiohttp())
        async with TestClient(TestServer(app)) as browser:
            for _ in range(2):
                assert await post(browser, "works") == (200, '"done"')
                assert await post(browser, "refuses") == (409, '"sold out"')
            assert await post(browser, "raises") == (409, '"sold out"')
            assert (await post(browser, "returns"))[0] == 500
            assert (await post(browser, "unsigned", b"x" * 16))[0] == 401

    asyncio.run(main())
    assert effects(database) == ["works"]


@on("postgres", "mariadb", "sqlite")
def test_an_endpoint_checks_its_arguments_at_once(database: Database, db: Any) -> None:
    with pytest.raises(Malformed, match="requests cannot share one Connection"):
        sql.participant(db, secret=SECRET)
    with pytest.raises(Malformed, match="secret must be"):
        sql.participant(database.connect, secret="")


@on("sqlite")
@pytest.mark.filterwarnings("error")
def test_a_converted_result_commits_although_warnings_are_errors(
    db: Any, raftcoord_client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    def pay(message: Message) -> sql.StepResponse:
        with sql.step(db, message) as step:
            step.result = {"total": Decimal("20")}
        return step.response

    order = Saga("order")
    order.step(pay)
    run = order.run(raftcoord_client, wait=0)
    assert (run.decision, run.results) == ("commit", {"pay": {"total": "20"}})
    assert "result['total'] has the type Decimal" in caplog.text
