"""Tests on an in-memory cluster and the database in TEST_DATABASE_URL."""

from collections.abc import AsyncIterator
from contextlib import nullcontext
from decimal import Decimal
from typing import cast
from unittest.mock import patch
from uuid import UUID, uuid4

import httpx
import pytest
from msgspec.structs import replace

from checkout import Checkout
from database import BALANCES, PIECES, TEST_URL, Account, Part, reset
from main import app, lifespan
from raftcoord.client import GuardFailed, Message
from raftcoord.testing import MemoryCluster

pytestmark = pytest.mark.anyio
PAID = {"status": "paid", "total": "20.20"}
ONE_ORDER = (2, Decimal("20.20"))
NOTHING = (0, Decimal(0))


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
async def web(
    raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[httpx.AsyncClient]:
    monkeypatch.setenv("RAFTCOORD_NODES", raftcoord_cluster.address)
    monkeypatch.setenv("DATABASE_URL", TEST_URL)
    await reset(TEST_URL)
    web = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop")
    async with lifespan(app), web:
        yield web


@pytest.fixture
def checkout(web: httpx.AsyncClient) -> Checkout:
    return cast(Checkout, app.state.checkout)


async def order(web: httpx.AsyncClient, order_id: UUID, **changes: object) -> httpx.Response:
    body = {"account": "rich", "part": "bolt", "pieces": 2} | changes
    return await web.put(f"/orders/{order_id}", json=body)


def new_message(step: str) -> Message:
    """Return the request for one step of a new order."""
    meta = {"id": str(uuid4()), "account": "rich", "part": "bolt", "pieces": 2}
    return Message(
        cluster="test", transaction=1, uid=str(uuid4()), participant=step, decision=None, meta=meta
    )


async def taken() -> tuple[int, Decimal]:
    """Return the pieces that have left the stock, and the money that has left the accounts."""
    async with app.state.checkout.sessions() as db:
        pieces = PIECES - (await db.get_one(Part, "bolt")).pieces
        left = sum([(await db.get_one(Account, name)).balance for name in BALANCES])
    return pieces, Decimal(sum(BALANCES.values()) - left)


async def test_order_takes_stock_and_money(web: httpx.AsyncClient) -> None:
    assert (await order(web, uuid4())).json() == PAID
    assert await taken() == ONE_ORDER


@pytest.mark.parametrize("changes", [{"account": "poor"}, {"pieces": PIECES + 1}])
async def test_refused_order_is_undone(web: httpx.AsyncClient, changes: dict[str, object]) -> None:
    assert (await order(web, uuid4(), **changes)).json()["status"] == "cancelled"
    assert await taken() == NOTHING


async def test_unknown_part_is_rejected(web: httpx.AsyncClient) -> None:
    assert (await order(web, uuid4(), part="nut")).status_code == 422


@pytest.mark.parametrize("seconds", [0, 7200], ids=["at once", "after the retention"])
async def test_repeated_request_charges_once(
    web: httpx.AsyncClient, raftcoord_cluster: MemoryCluster, seconds: int
) -> None:
    order_id = uuid4()
    await order(web, order_id)
    raftcoord_cluster.advance(seconds)
    assert (await order(web, order_id)).json() == PAID
    raftcoord_cluster.advance(seconds)
    assert (await order(web, order_id, pieces=3)).status_code == 409
    assert await taken() == ONE_ORDER


async def test_steps_and_undos_are_safe_to_repeat(checkout: Checkout) -> None:
    first = new_message("record")
    steps = [checkout.record, checkout.reserve, checkout.charge]
    for step in steps:
        message = replace(first, participant=step.__name__)
        message.results[step.__name__] = await step(message)
        assert await step(message) == message.results[step.__name__]
    assert await taken() == ONE_ORDER

    for step in reversed(steps):
        message = replace(first, participant=step.__name__, decision="abort")
        await step(message)
        await step(message)
    assert await taken() == NOTHING


async def test_stale_holder_cannot_change_the_stock(checkout: Checkout) -> None:
    async with checkout.client.lock("stock/bolt") as stale:
        pass
    await checkout.reserve(new_message("reserve"))
    with patch.object(checkout.client, "lock", return_value=nullcontext(stale)):
        with pytest.raises(GuardFailed):
            await checkout.reserve(new_message("reserve"))
    assert await taken() == (2, Decimal(0))


async def test_worker_finishes_an_order_that_its_request_has_left(checkout: Checkout) -> None:
    with patch("raftcoord.contrib.sql.async_fence", side_effect=ConnectionError):
        run = await checkout.saga.run(checkout.client, new_message("record").meta, wait=0)
        assert not run.finished
    assert await run.wait(30, until="finished") == "commit"
    assert await taken() == ONE_ORDER
