"""The check for `raftcoord local chaos`: stock and money add up, and orders went through."""

import asyncio
import subprocess
import sys
import time
from collections import Counter

import httpx
from sqlalchemy import select

from database import PIECES, Order, Part, Payment, engine, sessions
from main import app
from payments import send_webhooks

OUTCOMES = {"rich shipped", "poor cancelled"}
MIN_ORDERS = 5
"""Orders needed of each outcome, because the totals also add up in a shop that sells nothing."""


async def await_orders() -> None:
    """Wait for the orders that the stopped copies have left, for up to 30 seconds."""
    deadline = time.monotonic() + 30
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as web:
        while time.monotonic() < deadline:
            async with sessions() as db:
                pending = await db.scalar(select(Order).filter_by(status="pending"))
            await send_webhooks(web)
            if not pending:
                return
            await asyncio.sleep(0.2)


async def find_problems() -> list[str]:
    await await_orders()
    async with sessions() as db:
        orders = (await db.scalars(select(Order))).all()
        kept = select(Payment).filter_by(status="succeeded", refund_key=None)
        payments = (await db.scalars(kept)).all()
        part = await db.get_one(Part, "bolt")
    await engine.dispose()

    problems = []
    shipped = [order for order in orders if order.status == "shipped"]
    sold = sum(order.pieces for order in shipped)
    if PIECES - part.pieces != sold:
        problems.append(f"stock: {PIECES - part.pieces} pieces are gone, but {sold} were sold")
    charged = sum(payment.amount for payment in payments)
    due = sum(order.total for order in shipped)
    if charged != due:
        problems.append(f"money: {charged} was charged for orders of {due}")

    outcomes = Counter(f"{order.account} {order.status}" for order in orders)
    print("orders:", dict(outcomes))
    if outcomes.keys() != OUTCOMES or min(outcomes.values()) < MIN_ORDERS:
        problems.append(f"orders: expected {sorted(OUTCOMES)}, {MIN_ORDERS} or more of each")
    return problems


if __name__ == "__main__":
    with subprocess.Popen(["raftcoord", "worker", "checkout:checkout"]) as worker:
        try:
            sys.exit("\n".join(asyncio.run(find_problems())) or 0)
        finally:
            worker.terminate()
