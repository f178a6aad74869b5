"""Our sagas, for `raftcoord worker bench.orders.ours:order` or `:checkout`."""

from __future__ import annotations

import os

from sqlalchemy import Connection, create_engine
from sqlalchemy.orm import Session, sessionmaker

from bench.orders import shop
from bench.workers.meter import CONCURRENCY, STEPS
from raftcoord.client import Message, Saga
from raftcoord.contrib import sql

# Only a worker has the variable. The web server passes its own connection to each call.
_url = os.environ.get(shop.VARIABLE, "postgresql+psycopg://")
_database = sql.Database(sessionmaker(create_engine(_url, pool_size=CONCURRENCY)))


def _step(message: Message, db: Session) -> None:
    shop.advance(db, message.meta["order"])


def _undo(message: Message, db: Session) -> None:
    """Do nothing. The benchmark notices an aborted run by its missing steps."""


order = Saga(shop.ORDER)
checkout = Saga(shop.CHECKOUT, db=_database)
for _name in STEPS:
    if _name == STEPS[-1]:
        checkout.wait_for(shop.PAID, timeout=shop.TIMEOUT)
    for _saga in order, checkout:
        _saga.step(_step, name=_name, db=_database).undo(_undo)
_SAGAS = {shop.ORDER: order, shop.CHECKOUT: checkout}


class Outbox:
    """Our `shop.WebServer`."""

    def start(self, db: Connection, saga: str, order: int) -> None:
        sql.saga(db, _SAGAS[saga], key=str(order), meta={"order": order})

    def signal(self, db: Connection, order: int) -> None:
        sql.signal(db, checkout, str(order), shop.PAID, order)
