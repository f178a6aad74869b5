"""The shop's tables. `python database.py URL` replaces them with the sample data."""

import os
import sys
from decimal import Decimal
from uuid import UUID

from sqlalchemy import Numeric, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

# Tests and chaos runs need a database of their own. They delete the tables, and their fencing
# tokens are so high that the database would reject those of a regular cluster afterwards.
TEST_URL = os.environ.get("TEST_DATABASE_URL", "postgresql+psycopg:///shop_test")

PRICE = Decimal("10.10")
PIECES = 100_000
BALANCES = {"rich": Decimal("1000000.00"), "poor": Decimal("5.00")}


class Base(DeclarativeBase):
    pass


class Part(Base):
    __tablename__ = "shop_parts"
    name: Mapped[str] = mapped_column(primary_key=True)
    price: Mapped[Decimal] = mapped_column(Numeric(20, 2))
    pieces: Mapped[int]


class Account(Base):
    __tablename__ = "shop_accounts"
    name: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[Decimal] = mapped_column(Numeric(20, 2))


class Order(Base):
    __tablename__ = "shop_orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    account: Mapped[str]
    part: Mapped[str]
    pieces: Mapped[int]
    total: Mapped[Decimal] = mapped_column(Numeric(20, 2))
    status: Mapped[str] = mapped_column(default="pending")  # then "paid" or "cancelled"


def reset(url: str) -> None:
    """Replace the shop's tables with one part, two accounts and no orders."""
    engine = create_engine(url)
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with Session(engine) as db, db.begin():
        db.add(Part(name="bolt", price=PRICE, pieces=PIECES))
        db.add_all(Account(name=name, balance=balance) for name, balance in BALANCES.items())
    engine.dispose()


if __name__ == "__main__":
    reset(sys.argv[1])
