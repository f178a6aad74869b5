"""The saga of an order: record it, reserve the stock, and charge the account.

A process can die after a step's commit and before its vote, so any step or undo can run again.
`sql.async_step` records each one in the database transaction of its work. For a repeat,
`step.do` and `step.undo` are both false, and `step.result` is that of the first execution.

`meta` and results travel as JSON, so a Decimal or UUID is sent as text and parsed on arrival.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from decimal import Decimal
from typing import Any
from uuid import UUID

from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

from database import TTL, Account, Order, Part, open_engine
from raftcoord import AsyncClient
from raftcoord.client import Message, Saga
from raftcoord.contrib import sql


class Checkout:
    """The saga, with the client and the database that its steps use."""

    def __init__(self, client: AsyncClient, sessions: async_sessionmaker[AsyncSession]) -> None:
        self.client = client
        self.sessions = sessions
        # With "in_order", an order is marked as cancelled only after the other undos.
        self.saga = Saga("order", ttl=TTL, undo="in_order")
        for function in (self.record, self.reserve, self.charge):
            self.saga.step(function).undo(function)  # each function is also its own undo

    async def record(self, message: Message) -> Any:
        """Store the order at the current price, or mark it as cancelled."""
        order = message.meta | {"id": UUID(message.meta["id"])}
        async with self.sessions() as db, sql.async_step(db, message) as step:
            if step.do:
                part = await db.get(Part, order["part"])
                if part is None:
                    step.refuse("unknown part")
                # The cluster forgets a run's key after the `retention`, an hour by default. A
                # later request with the same id begins a new run, which only this row can stop.
                # If two runs race, the primary key fails one, and its retry finds the row.
                if await db.get(Order, order["id"]) is not None:
                    step.refuse("duplicate")
                total = part.price * order["pieces"]
                db.add(Order(**order, total=total))
                step.result = {"total": str(total)}
            elif step.undo:
                (await db.get_one(Order, order["id"])).status = "cancelled"
        return step.result

    async def reserve(self, message: Message) -> None:
        """Take the pieces from the stock, or put them back."""
        name, pieces = message.meta["part"], message.meta["pieces"]
        # The lock comes first, so that the transaction commits before the release.
        async with (
            self.client.lock(f"stock/{name}", ttl=TTL, wait=2 * TTL) as grant,
            self.sessions() as db,
            sql.async_step(db, message) as step,
        ):
            # Rejects this process if it has lost the lock meanwhile. The saga then retries.
            await sql.async_fence(db, grant)
            part = await db.get_one(Part, name)
            if step.do:
                if part.pieces < pieces:
                    step.refuse("sold out")
                part.pieces -= pieces
            elif step.undo:
                part.pieces += pieces

    async def charge(self, message: Message) -> None:
        """Take the total from the account, or refund it."""
        async with self.sessions() as db, sql.async_step(db, message) as step:
            account = await db.get(Account, message.meta["account"], with_for_update=True)
            order = await db.get_one(Order, UUID(message.meta["id"]))
            if step.do:
                total = Decimal(message.results["record"]["total"])
                if account is None or account.balance < total:
                    step.refuse("payment declined")
                account.balance -= total
                order.status = "paid"
            elif step.undo and account is not None:
                account.balance += order.total
                order.status = "pending"


@asynccontextmanager
async def open_checkout(url: str) -> AsyncIterator[Checkout]:
    """Connect to the database at `url`, and to the cluster in RAFTCOORD_NODES."""
    async with open_engine(url) as engine, AsyncClient() as client:
        yield Checkout(client, async_sessionmaker(engine))
