"""Tests on an in-memory cluster and the database in TEST_DATABASE_URL."""

from collections.abc import AsyncIterator, Awaitable, Callable
from decimal import Decimal
from typing import Any
from unittest.mock import patch
from uuid import UUID, uuid4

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
BODY = {"account": "rich", "part": "bolt", "pieces": 2}
SHIPPED = {"status": "shipped", "total": "20.20", "reason": None}
ONE_ORDER = (2, Decimal("20.20"))
NOTHING = (0, Decimal(0))


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


class Customer:
    """The customer of one order. Its id is new, because raftcoord remembers the keys of runs."""

    def __init__(self, web: httpx.AsyncClient) -> None:
        self.web = web
        self.id = uuid4()
        self.path = f"/orders/{self.id}"
        self.body = dict(BODY)

    async def order(self) -> Any:
        """Place the order or repeat its request, and return the response's body."""
        return (await self.web.put(self.path, json=self.body)).raise_for_status().json()

    async def cancel(self) -> int:
        return int((await self.web.post(f"{self.path}/cancel")).status_code)


@pytest.fixture
async def customer() -> AsyncIterator[Customer]:
    await reset()
    async with engine.begin() as db:  # a row of a failed test would start a run in this one
        outbox = "raftcoord.queue" if engine.name == "postgresql" else "raftcoord_outbox"
        await db.execute(text(f"delete from {outbox}"))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as web:
        yield Customer(web)
    await engine.dispose()  # its connections belong to this test's event loop


async def finish(customer: Customer, work: Work) -> Any:
    """Let the order reach its wait, send the webhooks, and return the order's outcome."""
    await work(checkout)
    await payments.send_webhooks(customer.web)
    await work(checkout)
    return await customer.order()


async def taken() -> tuple[int, Decimal]:
    """Return the pieces that have left the stock, and the money that the provider has collected."""
    async with sessions() as db:
        pieces = PIECES - (await db.get_one(Part, "bolt")).pieces
        kept = select(Payment.amount).filter_by(status="succeeded", refund_key=None)
        return pieces, sum(await db.scalars(kept), Decimal(0))


async def pay_by_link(web: httpx.AsyncClient, order: UUID, account: str) -> None:
    """Make a payment that no step has created, and send its webhook."""
    await payments.create(order, account, Decimal("20.20"), key=account, reference="link")
    await payments.send_webhooks(web)


def losing_responses() -> Any:
    """Return a context manager in which the provider begins payments, but each call times out."""
    create = payments.create

    async def create_and_time_out(*arguments: Any, **options: Any) -> None:
        await create(*arguments, **options)
        raise TimeoutError

    return patch("payments.create", create_and_time_out)


async def test_order_takes_stock_and_money(customer: Customer, raftcoord_work: Work) -> None:
    assert (await customer.order())["status"] == "pending"
    assert await finish(customer, raftcoord_work) == SHIPPED
    assert await customer.cancel() == 409
    assert await taken() == ONE_ORDER


@pytest.mark.parametrize(
    ("changes", "reason"),
    [({"account": "poor"}, "payment declined"), ({"pieces": PIECES + 1}, "sold out")],
)
async def test_refused_order_is_undone(
    customer: Customer, raftcoord_work: Work, changes: dict[str, object], reason: str
) -> None:
    customer.body |= changes
    await customer.order()
    outcome = await finish(customer, raftcoord_work)
    assert (outcome["status"], outcome["reason"]) == ("cancelled", reason)
    assert await taken() == NOTHING


async def test_unknown_part_and_order_are_rejected(customer: Customer) -> None:
    assert (await customer.web.put(customer.path, json=BODY | {"part": "nut"})).status_code == 422
    assert await customer.cancel() == 404


async def test_repeated_request_charges_once(customer: Customer, raftcoord_work: Work) -> None:
    for _ in range(2):
        await customer.order()
        await finish(customer, raftcoord_work)
    assert (await customer.web.put(customer.path, json=BODY | {"pieces": 3})).status_code == 409
    assert await taken() == ONE_ORDER


async def test_lost_response_charges_once(customer: Customer, raftcoord_work: Work) -> None:
    await customer.order()
    with losing_responses():
        await raftcoord_work(checkout)
    with patch("payments.KEY_LIFETIME", 0):
        assert await finish(customer, raftcoord_work) == SHIPPED
    async with sessions() as db:
        assert (await db.scalars(select(Payment.status))).all() == ["succeeded"]


async def test_cancel_refunds_a_paid_order(customer: Customer, raftcoord_work: Work) -> None:
    await customer.order()
    await raftcoord_work(checkout)
    await payments.send_webhooks(customer.web)
    assert await taken() == ONE_ORDER

    assert await customer.cancel() == 202
    with patch("payments.KEY_LIFETIME", 0):  # the undo and the hook both refund
        assert (await finish(customer, raftcoord_work))["reason"] == "cancelled"
    assert await taken() == NOTHING


async def test_early_payment_is_refunded(customer: Customer, raftcoord_work: Work) -> None:
    await customer.order()
    await pay_by_link(customer.web, customer.id, "rich")
    assert await customer.cancel() == 202
    assert (await finish(customer, raftcoord_work))["reason"] == "cancelled"
    assert await taken() == NOTHING


async def test_failed_payment_spares_a_paid_order(customer: Customer, raftcoord_work: Work) -> None:
    await customer.order()
    await raftcoord_work(checkout)
    await payments.send_webhooks(customer.web)
    await pay_by_link(customer.web, customer.id, "poor")
    assert await finish(customer, raftcoord_work) == SHIPPED


async def test_payment_of_an_unknown_order_is_logged(
    customer: Customer, caplog: pytest.LogCaptureFixture
) -> None:
    await pay_by_link(customer.web, customer.id, "rich")
    assert f"order {customer.id} has no run" in caplog.text
    assert await taken() == (0, Decimal("20.20"))


async def test_late_payment_is_refunded(
    customer: Customer, raftcoord_work: Work, raftcoord_cluster: MemoryCluster
) -> None:
    await customer.order()
    await raftcoord_work(checkout)
    raftcoord_cluster.advance(1801)
    assert (await finish(customer, raftcoord_work))["reason"] == "timeout"
    assert await taken() == NOTHING
