"""A replacement for `sql.async_step` that makes the shop's steps unsafe to repeat.

`Shop.make_unsafe` copies this file into the shop. The result is correct while no step repeats.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, NoReturn

from sqlalchemy.ext.asyncio import AsyncSession

from raftcoord.client import Message, StepRefused
from raftcoord.contrib import sql


def refuse(reason: str) -> NoReturn:
    raise StepRefused(reason)


@asynccontextmanager
async def async_step(db: AsyncSession, message: Message) -> AsyncIterator[Any]:
    # A repeated `record` would refuse itself as a duplicate, and leave its order pending. The check
    # must fail because of stock or money instead.
    if message.participant == "record":
        async with sql.async_step(db, message) as step:
            yield step
    else:
        async with db.begin():
            yield SimpleNamespace(
                do=message.decision is None,
                undo=message.decision == "abort" and message.vote == "commit",
                refuse=refuse,
            )
