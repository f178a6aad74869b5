# /// script
# dependencies = ["fastapi", "uvicorn", "sqlalchemy[asyncio]>=2", "psycopg[binary]"]
# ///
"""An order saga with FastAPI, async SQLAlchemy and an outbox.

An order and its saga are stored in one database transaction, so a crash loses neither. The cluster
then requests each step, and undoes them if one refuses. In production, run
`raftcoord tx recover --dsn URL --follow` beside the application: it passes the outbox on.

    pip install fastapi uvicorn 'sqlalchemy[asyncio]>=2' 'psycopg[binary]'
    raftcoord local up --detach --callbacks
    python order_saga.py

It creates tables in DATABASE_URL, which should be a scratch database. Without that variable,
`_postgresql.py` starts a temporary server. CALLBACK_SECRET defaults to the local cluster's secret.
"""

import json
import os
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from uuid import UUID, uuid4

import uvicorn
from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel, Field, PositiveInt
from sqlalchemy import URL, create_engine, make_url, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from raftcoord.client import Client, InvalidMessage, Unavailable, receive
from raftcoord.contrib import sql


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "example_orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    status: Mapped[str] = mapped_column(default="pending")


class Part(Base):
    __tablename__ = "example_parts"
    name: Mapped[str] = mapped_column(primary_key=True)
    pieces: Mapped[int]
    price: Mapped[int]


class Customer(Base):
    __tablename__ = "example_customers"
    name: Mapped[str] = mapped_column(primary_key=True)
    credit: Mapped[int]


class NewOrder(BaseModel):
    # PostgreSQL rejects a name with a NUL character, so the step and its undo would always fail.
    customer: str = Field(pattern=r"^[\w .-]{1,100}$")
    part: str = Field(pattern=r"^[\w .-]{1,100}$")
    pieces: PositiveInt


async def stock(db: AsyncSession, step: sql.Step) -> None:
    order = step.message.meta
    part = await db.get(Part, order["part"], with_for_update=True)
    if step.do:
        if part is None or part.pieces < order["pieces"]:
            step.refuse("sold out")
        part.pieces -= order["pieces"]
        step.result = {"total": part.price * order["pieces"]}
    elif step.undo and part is not None:
        part.pieces += order["pieces"]


async def payment(db: AsyncSession, step: sql.Step) -> None:
    customer = await db.get(Customer, step.message.meta["customer"], with_for_update=True)
    if step.do:
        total = step.message.results["stock"]["total"]
        if customer is None or customer.credit < total:
            step.refuse("not enough credit")
        customer.credit -= total
        step.result = {"charged": total}
    elif step.undo and customer is not None:
        customer.credit += step.result["charged"]


def create_app(database: URL, own_url: str, secret: str) -> FastAPI:
    """Return the shop. Each step could also be a service with a database of its own."""
    app = FastAPI()
    sessions = async_sessionmaker(create_async_engine(database))
    paths = {"open": "status", "stock": "stock", "payment": "payment", "confirm": "status"}
    steps = {name: f"{own_url}/steps/{path}" for name, path in paths.items()}

    @app.put("/orders/{order_id}", status_code=202)
    async def place_order(order_id: UUID, order: NewOrder) -> None:
        """Store an order and its saga. The caller chooses the id, so that it can safely retry."""
        add = insert(Order).values(id=order_id).on_conflict_do_nothing().returning(Order.id)
        async with sessions.begin() as db:
            if await db.scalar(add):
                meta = {"id": str(order_id), **order.model_dump()}
                await sql.async_saga(db, steps, meta=meta, undo="in_order")

    # A participant records each request together with its work, which thus happens exactly once.
    participant = sql.participant(sessions.begin, secret=secret)
    app.post("/steps/stock")(participant(stock).fastapi())
    app.post("/steps/payment")(participant(payment).fastapi())

    @app.post("/steps/status")
    async def set_status(request: Request) -> None:
        """Confirm the order in the last step, or cancel it in the last undo. Both can repeat."""
        try:
            message = receive(request.headers, await request.body(), secret)
        except InvalidMessage as error:
            raise HTTPException(401, error.detail) from error
        change = update(Order).where(Order.id == UUID(message.meta["id"]))
        async with sessions.begin() as db:
            if (message.participant, message.decision) == ("confirm", None):
                await db.execute(change.where(Order.status == "pending").values(status="confirmed"))
            elif (message.participant, message.decision) == ("open", "abort"):
                await db.execute(change.values(status="cancelled"))

    return app


# The demonstration: one order succeeds, and one is undone.

LOCAL_SECRET = Path(".cluster/callback-secret")
NO_CALLBACKS = (
    "This example needs callbacks. Start the cluster in this folder with"
    " `raftcoord local up --callbacks`, or set CALLBACK_SECRET for one that allows them."
)


@contextmanager
def running_shop(database: URL, secret: str) -> Iterator[str]:
    """Serve the shop in a thread, and yield its address."""
    listener = socket.create_server(("127.0.0.1", 0))
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    app = create_app(database, f"http://{address}", secret)
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning"))
    thread = threading.Thread(target=server.run, args=([listener],))
    thread.start()
    try:
        yield address
    finally:
        server.should_exit = True
        thread.join()


def demonstrate(client: Client, database: URL, shop: str) -> None:
    engine = create_engine(database)
    Base.metadata.create_all(engine)
    with Session(engine) as db, db.begin():
        db.merge(Part(name="bolt", pieces=10, price=20))
        db.merge(Customer(name="c-1", credit=100))

    for pieces, expected in ((2, "confirmed"), (5, "cancelled")):
        order_id = uuid4()
        body = json.dumps({"customer": "c-1", "part": "bolt", "pieces": pieces})
        with closing(HTTPConnection(shop)) as web:
            web.request("PUT", f"/orders/{order_id}", body, {"Content-Type": "application/json"})
            assert web.getresponse().status == 202

        with engine.connect() as connection:
            *_, row = sql.recover(client, connection)
        if row.outcome == "rejected":
            sys.exit(NO_CALLBACKS)
        saga = client.attach(row.transaction)
        if saga.wait(20, until="finished") is None:
            sys.exit(f"The saga is stuck. Is CALLBACK_SECRET right? Attempts: {saga.attempts}")

        with Session(engine) as db:
            status = db.get_one(Order, order_id).status
            left = db.get_one(Part, "bolt").pieces, db.get_one(Customer, "c-1").credit
        print(f"an order of {pieces} bolts is {status}: {saga.results}")
        print("  {} bolts and {} of credit are left".format(*left))
        assert (status, left) == (expected, (8, 60))


def main(client: Client) -> None:
    client.keys.get("examples")  # without a cluster, fail before the database starts
    if not (secret := os.environ.get("CALLBACK_SECRET")):
        secret = LOCAL_SECRET.read_text() if LOCAL_SECRET.exists() else sys.exit(NO_CALLBACKS)
    with ExitStack() as stack:
        if not (url := os.environ.get("DATABASE_URL")):
            from _postgresql import temporary_server

            url = stack.enter_context(temporary_server())
        database = make_url(url).set(drivername="postgresql+psycopg")
        demonstrate(client, database, stack.enter_context(running_shop(database, secret)))


if __name__ == "__main__":
    try:
        with Client(retry_timeout=5) as client:
            main(client)
    except Unavailable:
        sys.exit("No cluster responds. Start one with `raftcoord local up --callbacks`.")
