"""The saga of an order. Any number of `raftcoord worker checkout:checkout` can run it."""

from contextlib import suppress
from uuid import UUID

from sqlalchemy import update
from sqlalchemy.ext.asyncio import AsyncSession

import payments
from database import TTL, Order, Part, Payment, sessions
from raftcoord.client import Message, Saga, StepRefused
from raftcoord.contrib import sql

shop = sql.Database(sessions)
checkout = Saga("checkout", db=shop, ttl=TTL)


async def order_of(message: Message, db: AsyncSession) -> Order:
    return await db.get_one(Order, UUID(message.meta["order"]))


async def give_back(payment: Payment) -> None:
    """Refund a payment that has succeeded. The undo, the hook and the webhook may all do so."""
    if payment.status == "succeeded":
        with suppress(payments.AlreadyRefunded):  # a repeat, after the provider forgot the key
            await payments.refund(payment.id, key=f"refund/{payment.id}")


@checkout.step(db=shop)
async def reserve(message: Message, db: AsyncSession) -> None:
    order = await order_of(message, db)
    take = update(Part).filter_by(name=order.part).values(pieces=Part.pieces - order.pieces)
    await db.execute(take)
    if (await db.get_one(Part, order.part)).pieces < 0:
        raise StepRefused("sold out")  # this also rolls the update back


@reserve.undo
async def release(message: Message, db: AsyncSession) -> None:
    order = await order_of(message, db)
    put_back = update(Part).filter_by(name=order.part).values(pieces=Part.pieces + order.pieces)
    await db.execute(put_back)


@checkout.step
async def charge(message: Message) -> None:
    async with sessions() as db:
        order = await order_of(message, db)
    key = message.idempotency_key
    if not await payments.find(reference=key):  # the provider forgets a key, but not a reference
        await payments.create(order.id, order.account, order.total, key=key, reference=key)


@charge.undo
async def refund(message: Message) -> None:
    for payment in await payments.find(reference=message.idempotency_key):
        await give_back(payment)


checkout.wait_for("paid", timeout=1800)


@checkout.on_commit(db=shop)
async def ship(message: Message, db: AsyncSession) -> None:
    order = await order_of(message, db)
    order.status = "shipped"


@checkout.on_abort  # without db=, so that no transaction is open during the refund
async def cancel(message: Message) -> None:
    if "paid" in message.results:  # the undo may have missed this payment, or never run
        payment = await payments.get(UUID(message.results["paid"]))
        assert payment is not None
        await give_back(payment)
    async with sessions.begin() as db:  # safe to repeat
        order = await order_of(message, db)
        order.status = "cancelled"
        order.reason = message.refusal or message.reason
