"""The database in DATABASE_URL. `python database.py` replaces its tables with the sample data."""

import asyncio
import os
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

from sqlalchemy import BigInteger, Dialect, String, Text, TypeDecorator, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from raftcoord.contrib import sql

URL = make_url(os.environ["DATABASE_URL"])

TTL = 3
"""Seconds until another process takes over the orders of a dead or frozen one."""

# A process that freezes in a transaction keeps its row locks, unless the server disconnects it.
CONNECT_ARGS: dict[str, dict[str, Any]] = {
    "postgresql": {"options": f"-c idle_in_transaction_session_timeout={TTL}s"},
    "mysql": {"init_command": f"set wait_timeout = {TTL}"},
    "mariadb": {"init_command": f"set wait_timeout = {TTL}"},
    # SQLite has no server, and one writer at a time: all others wait for the frozen process.
    "sqlite": {"timeout": 60},
}

PRICE = Decimal("10.10")
PIECES = 100_000

# wait_timeout also closes the pool's idle connections, which the ping replaces.
engine = create_async_engine(
    URL, connect_args=CONNECT_ARGS[URL.get_backend_name()], pool_pre_ping=True
)
sessions = async_sessionmaker(engine, expire_on_commit=False)


class Money(TypeDecorator[Decimal]):
    """An amount, stored in whole cents, because SQLite stores a NUMERIC as a float."""

    impl = BigInteger
    cache_ok = True

    def process_bind_param(self, value: Decimal | None, dialect: Dialect) -> int | None:
        return None if value is None else round(value * 100)

    def process_result_value(self, value: int | None, dialect: Dialect) -> Decimal | None:
        return None if value is None else Decimal(value).scaleb(-2)


class Base(DeclarativeBase):
    # MySQL needs a length, and ignores case and accents. `main.NAME` admits only names that fit,
    # and that all databases compare alike.
    type_annotation_map = {str: String(40), Decimal: Money}  # noqa: RUF012


class Part(Base):
    __tablename__ = "shop_parts"
    name: Mapped[str] = mapped_column(primary_key=True)
    price: Mapped[Decimal]
    pieces: Mapped[int]


class Order(Base):
    __tablename__ = "shop_orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    account: Mapped[str]
    part: Mapped[str]
    pieces: Mapped[int]
    total: Mapped[Decimal]
    status: Mapped[str] = mapped_column(default="pending")  # then "shipped" or "cancelled"
    reason: Mapped[str | None] = mapped_column(Text)


class Payment(Base):
    """A record of the simulated provider."""

    __tablename__ = "provider_payments"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    key: Mapped[str | None] = mapped_column(unique=True)
    created: Mapped[int] = mapped_column(BigInteger)
    reference: Mapped[str] = mapped_column(index=True)
    order: Mapped[UUID]
    account: Mapped[str]
    amount: Mapped[Decimal]
    status: Mapped[str] = mapped_column(default="processing")  # then "failed" or "succeeded"
    refund_key: Mapped[str | None] = mapped_column(Text)  # None unless it is refunded
    is_reported: Mapped[bool] = mapped_column(default=False)


async def reset() -> None:
    """Replace the tables with one part, no orders and no payments."""
    async with engine.begin() as connection:
        if engine.name == "sqlite":  # otherwise a writer also blocks the readers
            await connection.execute(text("pragma journal_mode = wal"))
        await sql.async_setup(connection)
        await connection.run_sync(Base.metadata.drop_all)
        await connection.run_sync(Base.metadata.create_all)
    async with sessions.begin() as db:
        db.add(Part(name="bolt", price=PRICE, pieces=PIECES))
    await engine.dispose()


if __name__ == "__main__":
    asyncio.run(reset())
