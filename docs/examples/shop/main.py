"""The shop's web API. Serve it with `uvicorn main:app`, in any number of copies."""

from uuid import UUID

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, Field

from checkout import checkout
from database import Order, Part, sessions
from raftcoord.contrib import sql

NAME = r"^[a-z0-9-]{1,40}$"  # valid in every database

app = FastAPI()


class NewOrder(BaseModel):
    account: str = Field(pattern=NAME)
    part: str = Field(pattern=NAME)
    pieces: int = Field(gt=0, le=1_000_000)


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
            await sql.async_saga(db, checkout, meta={"order": str(order_id)})
    if (order.account, order.part, order.pieces) != (new.account, new.part, new.pieces):
        raise HTTPException(409, "this id belongs to a different order; choose a new id")
    return {"status": order.status, "total": str(order.total), "reason": order.reason}
