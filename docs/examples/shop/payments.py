"""A stand-in for a payment provider. Replace it with calls to your provider's API.

Like a real provider, it commits by itself, decides a payment later, and forgets idempotency keys.
`python payments.py URL` decides the payments, and sends their webhooks to the shop at that URL.
"""

import asyncio
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from uuid import UUID

import httpx
from sqlalchemy import select, update
from sqlalchemy.exc import DBAPIError

from database import Payment, sessions

KEY_LIFETIME = 86_400


class AlreadyRefunded(Exception):
    """A second refund of a payment, with a key that the provider does not remember."""


async def create(order: UUID, account: str, amount: Decimal, *, key: str, reference: str) -> None:
    """Begin a payment, unless this key has begun one within the last day."""
    now = int(time.time())
    async with sessions() as db, db.begin():
        if earlier := await db.scalar(select(Payment).filter_by(key=key)):
            if now < earlier.created + KEY_LIFETIME:
                return
            earlier.key = None
        details = {"order": order, "account": account, "amount": amount}
        db.add(Payment(key=key, created=now, reference=reference, **details))


async def find(*, reference: str) -> Sequence[Payment]:
    async with sessions() as db:
        return (await db.scalars(select(Payment).filter_by(reference=reference))).all()


async def get(payment_id: UUID) -> Payment | None:
    async with sessions() as db:
        return await db.get(Payment, payment_id)


async def refund(payment_id: UUID, *, key: str) -> None:
    """Refund a payment. Its status stays "succeeded"."""
    async with sessions() as db, db.begin():
        payment = await db.get_one(Payment, payment_id, with_for_update=True)
        if payment.status != "succeeded":
            raise ValueError(f"cannot refund a payment with the status {payment.status}")
        if payment.refund_key is None:
            payment.refund_key = key
        elif payment.refund_key != key or time.time() >= payment.created + KEY_LIFETIME:
            raise AlreadyRefunded(payment_id)


async def send_webhooks(shop: httpx.AsyncClient) -> None:
    """Decide each new payment, and report each one whose webhook has not yet succeeded."""
    async with sessions() as db:
        unreported = (await db.scalars(select(Payment).filter_by(is_reported=False))).all()
    for payment in unreported:
        change = update(Payment).filter_by(id=payment.id)
        status = "failed" if payment.account == "poor" else "succeeded"
        async with sessions.begin() as db:
            await db.execute(change.filter_by(status="processing").values(status=status))
        if (await shop.post("/webhook", json={"payment": str(payment.id)})).is_success:
            async with sessions.begin() as db:
                await db.execute(change.values(is_reported=True))


async def keep_sending_webhooks(shop: httpx.AsyncClient) -> None:
    while True:
        with suppress(httpx.TransportError, DBAPIError):  # the shop or the database is down
            await send_webhooks(shop)
        await asyncio.sleep(0.3)


if __name__ == "__main__":
    asyncio.run(keep_sending_webhooks(httpx.AsyncClient(base_url=sys.argv[1], trust_env=False)))
