"""The check for `raftcoord local chaos`: stock and money add up, and orders went through."""

import asyncio
import sys
import time
from collections import Counter

from sqlalchemy import select

from checkout import Checkout, open_checkout
from database import BALANCES, PIECES, PRICE, TEST_URL, Account, Order, Part

OUTCOMES = {"rich paid", "poor cancelled"}
MIN_ORDERS = 5
"""Orders needed of each outcome, because the totals also add up in a shop that sells nothing."""


async def finish_orders(checkout: Checkout) -> None:
    """Finish the orders that the stopped copies have left, for up to 30 seconds."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        await checkout.saga.work(checkout.client, once=True)
        async with checkout.sessions() as db:
            if not await db.scalar(select(Order).filter_by(status="pending")):
                return
        await asyncio.sleep(0.2)


async def find_problems() -> list[str]:
    async with open_checkout(TEST_URL) as checkout:
        await finish_orders(checkout)
        async with checkout.sessions() as db:
            orders = (await db.scalars(select(Order))).all()
            accounts = (await db.scalars(select(Account))).all()
            part = await db.get_one(Part, "bolt")

    problems = []
    paid = [order for order in orders if order.status == "paid"]
    sold = sum(order.pieces for order in paid)
    if PIECES - part.pieces != sold:
        problems.append(f"stock: {PIECES - part.pieces} pieces are gone, but {sold} were sold")
    for account in accounts:
        charged = BALANCES[account.name] - account.balance
        due = sum(PRICE * order.pieces for order in paid if order.account == account.name)
        if charged != due:
            problems.append(f"money: {account.name} was charged {charged} for orders of {due}")

    outcomes = Counter(f"{order.account} {order.status}" for order in orders)
    print("orders:", dict(outcomes))
    if outcomes.keys() != OUTCOMES or min(outcomes.values()) < MIN_ORDERS:
        problems.append(f"orders: expected {sorted(OUTCOMES)}, {MIN_ORDERS} or more of each")
    return problems


if __name__ == "__main__":
    sys.exit("\n".join(asyncio.run(find_problems())) or 0)
