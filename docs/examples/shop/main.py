"""The shop's web API. Serve it with `DATABASE_URL=… uvicorn main:app`, in any number of copies."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from uuid import UUID

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, Field

from checkout import Checkout, open_checkout
from database import Order
from raftcoord.client import OutcomeUnknown, TransactionExists, Unavailable

NAME = r"^[a-z0-9-]{1,40}$"  # valid in a lock's name and in every database
WAIT = 5  # seconds for which a request waits for its order's outcome
RETRY = "the outcome is not known yet; repeat the request with the same id"
CONFLICT = "this id belongs to a different order; choose a new id"


class NewOrder(BaseModel):
    account: str = Field(pattern=NAME)
    part: str = Field(pattern=NAME)
    pieces: int = Field(gt=0, le=1_000_000)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with open_checkout(os.environ["DATABASE_URL"]) as checkout, asyncio.TaskGroup() as tasks:
        app.state.checkout = checkout
        stop = asyncio.Event()
        tasks.create_task(checkout.saga.work(checkout.client, stop=stop))
        yield
        stop.set()  # the task group waits for the running steps; other copies continue the orders


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}")
async def place_order(order_id: UUID, new: NewOrder) -> dict[str, str]:
    """Place an order, and return its outcome. The caller chooses the id, so a retry is safe."""
    checkout: Checkout = app.state.checkout
    meta = {"id": str(order_id), **new.model_dump()}
    try:
        # The workers run the steps, so a slow step cannot delay the response beyond WAIT.
        run = await checkout.saga.start(checkout.client, meta, key=str(order_id))
        await run.wait(WAIT, until="finished")
    except TransactionExists as error:
        raise HTTPException(409, CONFLICT) from error
    except (Unavailable, OutcomeUnknown) as error:
        raise HTTPException(503, RETRY) from error
    if not run.finished:
        raise HTTPException(503, RETRY)

    # The row has the outcome, because `run` may be a duplicate that `record` has refused.
    async with checkout.sessions() as db:
        order = await db.get(Order, order_id)
    if order is None:
        reason = run.results.get("record", run.reason)
        raise HTTPException(422, f"the order was not accepted: {reason}")
    if (order.account, order.part, order.pieces) != (new.account, new.part, new.pieces):
        raise HTTPException(409, CONFLICT)
    return {"status": order.status, "total": str(order.total)}
