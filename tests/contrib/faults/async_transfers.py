"""Program whose tasks move money through pooled `AsyncSession`s, and are cancelled at random.

    python -m tests.contrib.faults.async_transfers NODES EAST WEST SEED

A database is a URL of SQLAlchemy. The output extends that of `transfers`. A transfer has a random
key in place of the transaction's id, which the caller does not learn if it fails before the block.

- `begun KEY ID`: the block has begun.
- `committed KEY`, `aborted KEY ERROR`, `unknown KEY ERROR`: the caller's result.
- `cancelled KEY STYLE STAGE`: the caller has got a cancellation instead.
- `decided-commit KEY`, `decided-abort KEY`: `Begun.decision`, unless that is None.
- `unexpected KEY`: no fault explains the error. Its traceback is on stderr.
- `idle ROUND`: a round of transfers has ended, and all connections are back in their pools.
"""

from __future__ import annotations

import asyncio
import logging
import random
import statistics
import sys
import time
import traceback
from collections import deque
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any

import asyncmy.errors
import asyncpg
from sqlalchemy import event, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from raftcoord.client import AsyncClient, Misused
from raftcoord.contrib import sql
from raftcoord.errors import OutcomeUnknown
from tests.contrib.faults import transfers
from tests.contrib.faults.transfers import ACCOUNTS, RECONNECT_DELAY, TIMEOUT, report

TASKS = 4
POOL_SIZE = TASKS - 1
"""One task waits for a connection, and can be cancelled there."""
ROUND = 4
"""Transfers of each task between two checks of the pools."""
CANCELLED_SHARE = 0.4
ERRORS = (
    *transfers.ERRORS,
    *(OSError, SQLAlchemyError, asyncmy.errors.MySQLError),
    *(asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError),
)
"""The errors that a fault may cause."""


class Database:
    """An engine with its pool, and the factory of its sessions."""

    def __init__(self, url: str) -> None:
        self._engine = create_async_engine(url, pool_size=POOL_SIZE, max_overflow=0)
        self.sessions = async_sessionmaker(self._engine)
        # Without a reference, the garbage collector would return a leaked connection to the pool.
        self._latest_checkouts: dict[object, object] = {}
        event.listen(self._engine.sync_engine, "checkout", self._keep)

    def _keep(self, _: object, record: object, checkout: object) -> None:
        self._latest_checkouts[record] = checkout

    def is_idle(self) -> bool:
        return self._engine.pool.checkedout() == 0


@dataclass
class Transfer:
    """One transfer, and how far it has come.

    Attributes:
        style: how it is cancelled: "never", "once" or "repeatedly".
        stage: "before-block", "in-block" or "after-block".
    """

    key: int
    style: str
    stage: str = "before-block"
    begun: sql.Begun | None = None


class Service:
    """The request handlers of one process, which share a client and two pools."""

    def __init__(self, client: AsyncClient, seed: str, *, east: str, west: str) -> None:
        self._client = client
        self._chance = random.Random(seed)
        self._east = Database(east)
        self._west = Database(west)
        self._durations = deque([TIMEOUT], maxlen=9)
        """Seconds of the latest commits. They spread the cancellations at any machine's speed."""

    async def run(self) -> None:
        """Run rounds without end. A connection that stays checked out stops them."""
        for number in count():
            await asyncio.gather(*(self._serve() for _ in range(TASKS)))
            # SQLAlchemy closes the session of a cancelled caller in a task of its own.
            while not (self._east.is_idle() and self._west.is_idle()):
                await asyncio.sleep(0.01)
            report("idle", number)

    async def _serve(self) -> None:
        for _ in range(ROUND):
            style = self._choose_style()
            transfer = Transfer(self._chance.getrandbits(63), style)
            await self._cancel_perhaps(self._handle(transfer), style)

    def _choose_style(self) -> str:
        is_cancelled = self._chance.random() < CANCELLED_SHARE
        return self._chance.choice(("once", "repeatedly")) if is_cancelled else "never"

    async def _cancel_perhaps(self, work: Coroutine[Any, Any, Any], style: str) -> Any:
        """Return the result of the work, or None if it was cancelled."""
        delay = self._chance.uniform(0, statistics.median(self._durations))
        if style == "repeatedly":
            return await _cancel_repeatedly(work, delay)
        with suppress(TimeoutError):
            async with asyncio.timeout(None if style == "never" else delay):
                return await work
        return None

    async def _handle(self, transfer: Transfer) -> None:
        """Run a transfer, and report what a web handler would learn of it."""
        start = time.monotonic()
        try:
            await self._move(transfer)
        except asyncio.CancelledError:
            _report_end(transfer, "cancelled", transfer.style, transfer.stage)
            raise
        except Exception as error:  # noqa: BLE001
            outcome = "unknown" if isinstance(error, OutcomeUnknown) else "aborted"
            _report_end(transfer, outcome, type(error).__name__)
            if not _is_expected(error):
                traceback.print_exc()
                report("unexpected", transfer.key)
            await asyncio.sleep(RECONNECT_DELAY)
        else:
            _report_end(transfer, "committed")
            self._durations.append(time.monotonic() - start)

    async def _move(self, transfer: Transfer) -> None:
        amount = self._chance.randint(1, 9)
        open_east, open_west = (
            self._chance.choice((each.sessions, each.sessions.begin))
            for each in (self._east, self._west)
        )
        async with (
            open_east() as east,
            open_west() as west,
            sql.async_transaction(
                self._client, {"east": east, "west": west}, ttl=2, timeout=TIMEOUT
            ) as transfer.begun,
        ):
            transfer.stage = "in-block"
            report("begun", transfer.key, transfer.begun.id)
            await self._book(east, west, transfer.key, amount)
            transfer.stage = "after-block"

    async def _book(self, east: Any, west: Any, key: int, amount: int) -> None:
        for session, change in (east, -amount), (west, amount):
            update = text("update accounts set amount = amount + :change where id = :account")
            account = self._chance.randint(1, ACCOUNTS)
            await session.execute(update, {"change": change, "account": account})
            insert = text("insert into moves values (:key, :amount)")
            await session.execute(insert, {"key": key, "amount": amount})


def _is_expected(error: Exception) -> bool:
    if isinstance(error, Misused):  # any other reason means that a pool holds a used connection
        return error.fields["reason"] == "closed"
    return isinstance(error, ERRORS)


def _report_end(transfer: Transfer, outcome: str, *details: str) -> None:
    if transfer.begun is not None and transfer.begun.decision is not None:
        report(f"decided-{transfer.begun.decision}", transfer.key)
    report(outcome, transfer.key, *details)


async def _cancel_repeatedly(work: Coroutine[Any, Any, Any], delay: float) -> Any:
    """Run the work. After the delay, cancel it at every turn of the loop, as anyio's scopes do."""
    task = asyncio.create_task(work)
    await asyncio.wait([task], timeout=delay)
    while task.cancel():
        await asyncio.sleep(0)
    return None if task.cancelled() else task.result()


async def main(nodes: str, east: str, west: str, seed: str) -> None:
    """Transfer amounts in an endless loop."""
    logging.disable(logging.WARNING)  # most faults leave a part to recovery, which is logged
    async with AsyncClient(nodes) as client:
        await Service(client, seed, east=east, west=west).run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
