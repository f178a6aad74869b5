"""One copy of the shop for `raftcoord local chaos`: a worker, the provider and some customers."""

import asyncio
import random
import subprocess
from uuid import uuid4

import httpx
from sqlalchemy import event
from sqlalchemy.ext.asyncio import AsyncSession

import payments
from checkout import checkout
from database import Order
from main import app

__all__ = ["checkout"]  # the worker imports it from here, and so gets the pauses

CUSTOMERS = 5
PAUSES = [0, 0, 0.5, 1]
"""Seconds for which a step may wait after its commit.

A step repeats only after a fault between its commit and its vote, which are otherwise milliseconds
apart.
"""


def pause_after_each_step() -> None:
    # The sessions of steps load an order, and raftcoord's own do not.
    event.listen(Order, "load", lambda _, query: query.session.info.update(is_step=True))
    close = AsyncSession.close

    async def close_and_pause(self: AsyncSession) -> None:
        await close(self)
        if self.info.pop("is_step", False):
            await asyncio.sleep(random.choice(PAUSES))

    AsyncSession.close = close_and_pause  # type: ignore[method-assign]


async def keep_ordering(web: httpx.AsyncClient) -> None:
    while True:
        path = f"/orders/{uuid4()}"
        account = random.choice(["rich", "poor"])
        order = {"account": account, "part": "bolt", "pieces": random.randint(1, 5)}
        while True:
            response = await web.put(path, json=order)
            if response.status_code != 500 and response.json()["status"] != "pending":
                break
            await asyncio.sleep(0.3)


async def main() -> None:
    # A freeze can cost a request its database connection. The response is then 500.
    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as web:
        customers = [keep_ordering(web) for _ in range(CUSTOMERS)]
        await asyncio.gather(payments.keep_sending_webhooks(web), *customers)


if __name__ == "__main__":
    with subprocess.Popen(["raftcoord", "worker", "load:checkout"]) as worker:
        try:
            asyncio.run(main())
        finally:
            worker.terminate()
else:
    pause_after_each_step()
