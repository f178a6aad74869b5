"""Makes the shop's steps unsafe to repeat, once it is imported.

`Shop.make_unsafe` copies this file into the shop. The result is correct while no step repeats.
"""

from typing import Any
from uuid import uuid4

from raftcoord.client import Message
from raftcoord.contrib import sql


def without_record(self: sql.Database, function: Any) -> Any:
    """Replace `Database._once`: commit a function's work at each call."""

    async def call(message: Message) -> None:
        is_undo = message.step_outcome is not None
        if not is_undo or message.step_outcome == "done":
            async with self._source.open() as db, db.begin():
                await function(message, db)

    return call


sql.Database._once = without_record
Message.idempotency_key = property(lambda message: str(uuid4()))
