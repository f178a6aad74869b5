"""Tests on an in-memory cluster and the database in TEST_DATABASE_URL."""

from collections.abc import AsyncIterator, Awaitable, Callable
from decimal import Decimal
from typing import Any
from unittest.mock import patch
from uuid import uuid4

import httpx
import pytest
from sqlalchemy import select, text

import payments
from checkout import checkout
from database import PIECES, Part, Payment, engine, reset, sessions
from main import app
from raftcoord.client import Saga
from raftcoord.testing import MemoryCluster

pytestmark = pytest.mark.anyio
Work = Callable[[Saga], Awaitable[None]]
PATH = f"/orders/{uuid4()}"
BODY = {"account": "rich", "part": "bolt", "pieces": 2}
SHIPPED = {"status": "shipped", "total": "20.20", "reason": None}
ONE_ORDER = (2, Decimal("20.20"))
NOTHING = (0, Decimal(0))


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
async def web() -> AsyncIterator[httpx.AsyncClient]:
    await reset()
    async with engine.begin() as db:  # a row of a failed test would start a run in this one
        outbox = "raftcoord.queue" if engine.name == "postgresql" else "raftcoord_outbox"
        await db.execute(text(f"delete from {outbox}"))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as web:
        yield web
    await engine.dispose()  # its connections belong to this test's event loop


async def order(web: httpx.AsyncClient, **changes: object) -> Any:
    """Place the order or repeat its request, and return the response's body."""
    return (await web.put(PATH, json=BODY | changes)).raise_for_status().json()


async def taken() -> tuple[int, Decimal]:
    """Return the pieces that have left the stock, and the money that the provider has charged."""
    async with sessions() as db:
        pieces = PIECES - (await db.get_one(Part, "bolt")).pieces
        amounts = await db.scalars(select(Payment.amount).filter_by(status="charged"))
        return pieces, sum(amounts, Decimal(0))


def losing_responses() -> Any:
    """Return a context manager in which the provider charges, but each call times out."""
    charge = payments.charge

    async def charge_and_time_out(key: str, account: str, amount: Decimal) -> bool:
        await charge(key, account, amount)
        raise TimeoutError

    return patch("payments.charge", charge_and_time_out)


async def test_order_takes_stock_and_money(web: httpx.AsyncClient, raftcoord_work: Work) -> None:
    assert (await order(web))["status"] == "pending"
    await raftcoord_work(checkout)
    assert await order(web) == SHIPPED
    assert await taken() == ONE_ORDER


@pytest.mark.parametrize(
    ("changes", "reason"),
    [({"account": "poor"}, "payment declined"), ({"pieces": PIECES + 1}, "sold out")],
)
async def test_refused_order_is_undone(
    web: httpx.AsyncClient, raftcoord_work: Work, changes: dict[str, object], reason: str
) -> None:
    await order(web, **changes)
    await raftcoord_work(checkout)
    outcome = await order(web, **changes)
    assert (outcome["status"], outcome["reason"]) == ("cancelled", reason)
    assert await taken() == NOTHING


async def test_unknown_part_is_rejected(web: httpx.AsyncClient) -> None:
    assert (await web.put(PATH, json=BODY | {"part": "nut"})).status_code == 422


async def test_repeated_request_charges_once(web: httpx.AsyncClient, raftcoord_work: Work) -> None:
    for _ in range(2):
        await order(web)
        await raftcoord_work(checkout)
    assert (await web.put(PATH, json=BODY | {"pieces": 3})).status_code == 409
    assert await taken() == ONE_ORDER


async def test_lost_response_charges_once(web: httpx.AsyncClient, raftcoord_work: Work) -> None:
    await order(web)
    with losing_responses():
        await raftcoord_work(checkout)
    await raftcoord_work(checkout)
    assert await order(web) == SHIPPED
    assert await taken() == ONE_ORDER


async def test_hanging_payment_is_refunded(
    web: httpx.AsyncClient, raftcoord_work: Work, raftcoord_cluster: MemoryCluster
) -> None:
    await order(web)
    with losing_responses():
        await raftcoord_work(checkout)
    assert await taken() == ONE_ORDER

    raftcoord_cluster.advance(3601)  # the saga's default timeout is an hour
    await raftcoord_work(checkout)
    assert (await order(web))["status"] == "cancelled"
    assert await taken() == NOTHING
