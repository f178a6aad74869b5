"""One copy of the shop for `raftcoord local chaos`, with customers that keep ordering."""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from functools import wraps
from uuid import uuid4

import httpx

from checkout import Checkout
from database import BALANCES, TEST_URL
from main import app, lifespan
from raftcoord.client import Message

Step = Callable[[Checkout, Message], Awaitable[None]]

PAUSES = {1: 0, 2: 0, 3: 1, 4: 2, 5: 3}
"""Seconds that a step waits after its commit, by the pieces of its order.

A step repeats only after a fault between its commit and its vote, which are otherwise milliseconds
apart. The orders without a pause keep the lock on the stock busy.
"""


def with_pause(step: Step) -> Step:
    @wraps(step)
    async def paused(checkout: Checkout, message: Message) -> None:
        await step(checkout, message)
        await asyncio.sleep(PAUSES[message.meta["pieces"]])

    return paused


async def keep_ordering(web: httpx.AsyncClient, pieces: int) -> None:
    while True:
        path = f"/orders/{uuid4()}"
        order = {"account": random.choice(list(BALANCES)), "part": "bolt", "pieces": pieces}
        response = await web.put(path, json=order)
        while response.status_code == 503:
            await asyncio.sleep(0.1)
            response = await web.put(path, json=order)
        response.raise_for_status()


async def main() -> None:
    os.environ["DATABASE_URL"] = TEST_URL
    for name in ("reserve", "charge"):
        setattr(Checkout, name, with_pause(getattr(Checkout, name)))
    web = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop")
    async with lifespan(app), web:
        await asyncio.gather(*(keep_ordering(web, pieces) for pieces in PAUSES))


if __name__ == "__main__":
    asyncio.run(main())
