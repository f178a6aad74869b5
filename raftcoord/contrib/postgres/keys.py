"""The rows of transactions' keys; see `raftcoord.contrib.sql.two_phase.keys`."""

from datetime import timedelta
from typing import Final

from raftcoord.contrib.postgres.preparing import Preparing
from raftcoord.contrib.postgres.schema import STEPS
from raftcoord.contrib.sql.operations.parts import KeyRow, Receipt

# Only upserts: the predicate lock of a query would make unrelated serializable transactions fail.
_UPSERT: Final = """
insert into raftcoord.steps (id, participant, cluster, transaction, state, result, unfinished)
values (%s, 'key', %s, %s, 'done', %s, 0) on conflict (id, participant) do update set"""
# The count tells a duplicate, which always rolls back.
_CLAIM: Final = f"""{_UPSERT} unfinished = 1
returning unfinished, transaction, result, date_part('epoch', now() - at)"""
_CHANGE: Final = f"{_UPSERT} result = excluded.result"


async def create_table(db: Preparing) -> None:
    """Create the table if it is missing. Inside a part, all other parts would wait for that."""
    if await db.read_alone("select to_regclass('raftcoord.steps') is null") == (True,):
        with db.explain_rights("steps"):
            async with db.alone():
                await db.run(STEPS)


async def claim(db: Preparing, row: KeyRow) -> Receipt | None:
    """Insert the row, or return the committed one."""
    with db.explain_rights("steps"):
        ((is_duplicate, transaction, content, age),) = await db.fetch(_CLAIM, *row)
    return Receipt(transaction, content, timedelta(seconds=age)) if is_duplicate else None


async def change(db: Preparing, row: KeyRow) -> None:
    """Replace the content of a row that this transaction has inserted."""
    await db.run(_CHANGE, *row)
