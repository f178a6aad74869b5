"""The table and the steps, which both systems share. Each step advances its order by one."""

from __future__ import annotations

from typing import Final, Protocol

from sqlalchemy import Connection, text
from sqlalchemy.orm import Session

VARIABLE: Final = "BENCH_DATABASE"
"""Has the URL of a worker's database."""
ORDER: Final = "order"
CHECKOUT: Final = "checkout"
"""The names of the sagas. A checkout waits for the signal `PAID` before its last step."""
PAID: Final = "paid"
TIMEOUT: Final = 900
"""Seconds for that wait, and for a batch of orders."""

CREATE: Final = text("create table orders (id int primary key, steps int default 0)")
PLACE: Final = text("insert into orders values (:id)")
BEHIND: Final = text("select count(*) from orders where id >= :first and steps < :steps")
WRONG: Final = text("select count(*) from orders where steps != :steps")
_ADVANCE: Final = text("update orders set steps = steps + 1 where id = :id")


def advance(session: Session, order: int) -> None:
    """Do the work of a step."""
    session.execute(_ADVANCE, {"id": order})


class WebServer(Protocol):
    """The calls that join a transaction of the shop's web server."""

    def start(self, db: Connection, saga: str, order: int) -> None:
        """Start a run for an order."""

    def signal(self, db: Connection, order: int) -> None:
        """Tell an order's checkout that the order is paid."""
