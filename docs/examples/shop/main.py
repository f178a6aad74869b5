"""The shop's web API. Serve it with `uvicorn main:app`, in any number of copies."""

import logging
from uuid import UUID

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, Field

import payments
from checkout import checkout, give_back
from database import Order, Part, sessions
from raftcoord.client import TransactionDecided, UnknownTransaction, VoteConflict
from raftcoord.contrib import sql

NAME = r"^[a-z0-9-]{1,40}$"  # valid in every database

app = FastAPI()
log = logging.getLogger(__name__)


class NewOrder(BaseModel):
    account: str = Field(pattern=NAME)
    part: str = Field(pattern=NAME)
    pieces: int = Field(gt=0, le=1_000_000)


class Event(BaseModel):
    payment: UUID


@app.put("/orders/{order_id}")
async def place_order(order_id: UUID, new: NewOrder) -> dict[str, str | None]:
    """Place an order, and return its status. The caller chooses the id, so a retry is safe.

    Of two concurrent requests with a new id, one fails on the primary key, and starts no run.
    """
    async with sessions.begin() as db:
        order = await db.get(Order, order_id)
        if order is None:
            part = await db.get(Part, new.part)
            if part is None:
                raise HTTPException(422, "unknown part")
            order = Order(id=order_id, total=part.price * new.pieces, **new.model_dump())
            db.add(order)
            await sql.async_saga(db, checkout, key=str(order_id), meta={"order": str(order_id)})
    if (order.account, order.part, order.pieces) != (new.account, new.part, new.pieces):
        raise HTTPException(409, "this id belongs to a different order; choose a new id")
    return {"status": order.status, "total": str(order.total), "reason": order.reason}


@app.post("/orders/{order_id}/cancel", status_code=202)
async def cancel_order(order_id: UUID) -> None:
    """Cancel an order. After a 202, it will not be shipped."""
    try:
        async with sessions.begin() as db:
            await sql.async_cancel(db, checkout, str(order_id))
    except UnknownTransaction:
        raise HTTPException(404, "no such order is in progress") from None
    except TransactionDecided:
        raise HTTPException(409, "too late: the order is being shipped") from None


@app.post("/webhook")
async def webhook(event: Event) -> None:
    """Pass a payment's outcome to its order. After an error, the provider sends the event again."""
    payment = await payments.get(event.payment)  # an event can be stale or forged
    if payment is None:
        raise HTTPException(404, "unknown payment")
    try:
        async with sessions.begin() as db:
            if payment.status == "succeeded" and payment.refund_key is None:
                await sql.async_signal(db, checkout, str(payment.order), "paid", str(payment.id))
            elif payment.status == "failed":
                await sql.async_cancel(db, checkout, str(payment.order), "payment declined")
                run = await sql.async_status(db, checkout, str(payment.order))
                if run and "paid" in run.results:  # by another payment
                    await db.rollback()
    except (TransactionDecided, VoteConflict):  # the order has ended, or has another payment
        await give_back(payment)
    except UnknownTransaction:  # no refund: it may be for an old order, or another product
        log.warning("check payment %s: order %s has no run", payment.id, payment.order)
