"""The saga of an order. Any number of `raftcoord worker checkout:checkout` can run it."""

from uuid import UUID

from sqlalchemy import update
from sqlalchemy.ext.asyncio import AsyncSession

import payments
from database import TTL, Order, Part, sessions
from raftcoord.client import Message, Saga, StepRefused
from raftcoord.contrib import sql

shop = sql.Database(sessions)
checkout = Saga("checkout", ttl=TTL)


async def order_of(message: Message, db: AsyncSession) -> Order:
    return await db.get_one(Order, UUID(message.meta["order"]))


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
    if not await payments.charge(message.idempotency_key, order.account, order.total):
        raise StepRefused("payment declined")


@charge.undo
async def refund(message: Message) -> None:
    await payments.refund(message.idempotency_key)


@checkout.on_commit(db=shop)
async def ship(message: Message, db: AsyncSession) -> None:
    order = await order_of(message, db)
    order.status = "shipped"


@checkout.on_abort(db=shop)
async def cancel(message: Message, db: AsyncSession) -> None:
    order = await order_of(message, db)
    order.status = "cancelled"
    order.reason = message.refusal or message.reason
