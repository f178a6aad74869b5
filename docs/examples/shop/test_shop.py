"""Tests on an in-memory cluster and the database in TEST_DATABASE_URL."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from decimal import Decimal
from typing import NamedTuple, cast
from unittest.mock import patch
from uuid import UUID, uuid4

import httpx
import pytest
from msgspec.structs import replace
from sqlalchemy.ext.asyncio import AsyncSession

from checkout import Checkout
from database import BALANCES, PIECES, TEST_URL, Account, Part, open_engine, reset
from main import app, lifespan
from raftcoord.client import GuardFailed, Message
from raftcoord.testing import MemoryCluster

pytestmark = pytest.mark.anyio
PATIENCE = 60  # seconds after which a waiting test fails
BODY = {"account": "rich", "part": "bolt", "pieces": 2}
PAID = {"status": "paid", "total": "20.20"}
ONE_ORDER = (2, Decimal("20.20"))
NOTHING = (0, Decimal(0))


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(autouse=True)
async def environment(raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCOORD_NODES", raftcoord_cluster.address)
    monkeypatch.setenv("DATABASE_URL", TEST_URL)
    await reset(TEST_URL)


@asynccontextmanager
async def serve() -> AsyncIterator[httpx.AsyncClient]:
    web = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop")
    async with lifespan(app), web:
        yield web


@pytest.fixture
async def web() -> AsyncIterator[httpx.AsyncClient]:
    async with serve() as web:
        yield web


@pytest.fixture
def checkout(web: httpx.AsyncClient) -> Checkout:
    return cast(Checkout, app.state.checkout)


class SlowStep(NamedTuple):
    started: asyncio.Event
    resume: asyncio.Event


@pytest.fixture
def slow_charge(monkeypatch: pytest.MonkeyPatch) -> SlowStep:
    """Make `charge` wait until the test resumes it, in a shop that is served afterwards."""
    slow = SlowStep(started=asyncio.Event(), resume=asyncio.Event())
    original = Checkout.charge

    async def charge(checkout: Checkout, message: Message) -> None:
        slow.started.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE):  # `wait_for` can swallow a cancellation
                await slow.resume.wait()
        await original(checkout, message)

    monkeypatch.setattr(Checkout, "charge", charge)
    return slow


async def order(web: httpx.AsyncClient, order_id: UUID, **changes: object) -> httpx.Response:
    """Place an order, and repeat the request until its outcome is known."""
    async with asyncio.timeout(PATIENCE):
        while True:
            response = await web.put(f"/orders/{order_id}", json=BODY | changes)
            if response.status_code != 503:
                return response


def new_message(step: str) -> Message:
    """Return the request for one step of a new order."""
    meta = {"id": str(uuid4()), **BODY}
    return Message(
        cluster="test", transaction=1, uid=str(uuid4()), participant=step, decision=None, meta=meta
    )


async def taken() -> tuple[int, Decimal]:
    """Return the pieces that have left the stock, and the money that has left the accounts."""
    async with open_engine(TEST_URL) as engine, AsyncSession(engine) as db:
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


async def test_worker_retries_a_failed_step(web: httpx.AsyncClient) -> None:
    with patch("raftcoord.contrib.sql.async_fence", side_effect=[ConnectionError, None]):
        assert (await order(web, uuid4())).json() == PAID
    assert await taken() == ONE_ORDER


async def test_request_does_not_wait_for_a_slow_step(slow_charge: SlowStep) -> None:
    order_id = uuid4()
    async with serve() as web:
        with patch("main.WAIT", 0.1):
            assert (await web.put(f"/orders/{order_id}", json=BODY)).status_code == 503
        slow_charge.resume.set()
        assert (await order(web, order_id)).json() == PAID
    assert await taken() == ONE_ORDER


async def test_shutdown_lets_a_running_step_finish(slow_charge: SlowStep) -> None:
    async with serve() as web:
        with patch("main.WAIT", 0):
            await web.put(f"/orders/{uuid4()}", json=BODY)
        await asyncio.wait_for(slow_charge.started.wait(), PATIENCE)
        slow_charge.resume.set()  # the step resumes only after the shutdown has begun
    assert await taken() == ONE_ORDER
