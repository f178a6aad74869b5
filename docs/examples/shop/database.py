"""The shop's database. `python database.py URL` replaces its tables with the sample data."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from decimal import Decimal
from typing import Any
from uuid import UUID

from sqlalchemy import BigInteger, Dialect, String, TypeDecorator, make_url, text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from raftcoord.contrib import sql

# Tests and chaos runs need a database of their own. They delete the tables, and their fencing
# tokens are so high that the database would reject those of a regular cluster afterwards.
TEST_URL = os.environ.get("TEST_DATABASE_URL", "postgresql+psycopg:///shop_test")

TTL = 3
"""Seconds until another process takes over the locks and orders of a dead or frozen one."""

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
BALANCES = {"rich": Decimal("1000000.00"), "poor": Decimal("5.00")}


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


class Account(Base):
    __tablename__ = "shop_accounts"
    name: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[Decimal]


class Order(Base):
    __tablename__ = "shop_orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    account: Mapped[str]
    part: Mapped[str]
    pieces: Mapped[int]
    total: Mapped[Decimal]
    status: Mapped[str] = mapped_column(default="pending")  # then "paid" or "cancelled"


@asynccontextmanager
async def open_engine(url: str) -> AsyncIterator[AsyncEngine]:
    """Connect to PostgreSQL, MySQL, MariaDB or SQLite."""
    arguments = CONNECT_ARGS[make_url(url).get_backend_name()]
    # wait_timeout also closes the pool's idle connections, which the ping replaces.
    engine = create_async_engine(url, connect_args=arguments, pool_pre_ping=True)
    try:
        yield engine
    finally:
        await engine.dispose()


async def reset(url: str) -> None:
    """Replace the shop's tables with one part, two accounts and no orders."""
    async with open_engine(url) as engine:
        async with engine.begin() as connection:
            if engine.name == "sqlite":  # otherwise a writer also blocks the readers
                await connection.execute(text("pragma journal_mode = wal"))
            await sql.async_setup(connection)
            await connection.run_sync(Base.metadata.drop_all)
            await connection.run_sync(Base.metadata.create_all)
        async with AsyncSession(engine) as db, db.begin():
            db.add(Part(name="bolt", price=PRICE, pieces=PIECES))
            db.add_all(Account(name=name, balance=balance) for name, balance in BALANCES.items())


if __name__ == "__main__":
    asyncio.run(reset(sys.argv[1]))
