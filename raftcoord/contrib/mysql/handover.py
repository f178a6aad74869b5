"""Passes a prepared part from its client's session to recovery.

When a session with a prepared part ends, the server first offers the xid to other sessions, and
only then lets InnoDB release the transaction. An XA COMMIT or XA ROLLBACK between the two succeeds,
does nothing, and strands the part. Retrying XA COMMIT right after a disconnect stranded 6 of 2,400
parts, on MariaDB 10.11 and on MySQL 9.6 with `xa_detach_on_prepare` off.

In MySQL, the client turns that variable on. XA PREPARE itself then hands the part over.

MariaDB has no such variable, and shows the second step only to users with the PROCESS privilege. A
minimum age does not help, because a client can die at any age of its part. So the client holds a
named lock, which the ending session releases between the two steps. Recovery leaves a part alone
while that lock is held, and for `DELAY` after it has seen the lock free.

This depends on the server's thread doing a few microseconds of work within `DELAY`. If it does not,
the marker still reveals the stranded part, and recovery does not acknowledge it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from raftcoord.contrib.mysql.sessions import MySql
from raftcoord.contrib.sql.blocking import scope

DELAY: Final = 0.25
"""Seconds for an ending session to release its transaction."""


@scope
async def held(db: MySql, xid: str) -> AsyncIterator[None]:
    """Enclose the life of a part on its client's connection."""
    if db.release.product == "MySQL":
        async with db.changed(xa_detach_on_prepare=1):
            yield
        return
    # Only another attempt at the same part can have the lock, and then XA START fails.
    await db.run("do get_lock(%s, 0)", xid)
    try:
        yield
    finally:
        with suppress(Exception):  # a lost connection has released it
            await db.run("do release_lock(%s)", xid)


class Handover:
    """The parts that one run of recovery may finish.

    Args:
        listed: returns the xids of the prepared parts.
    """

    def __init__(self, db: MySql, listed: Callable[[], Awaitable[Iterable[str]]]) -> None:
        self._db = db
        self._listed = listed
        self._released: set[str] = set()

    async def is_complete(self, xid: str) -> bool:
        """Return whether another session can safely finish a part. It may wait for `DELAY`."""
        if self._db.release.product == "MySQL":
            return True
        if xid not in self._released and await self._is_free(xid):
            # One delay serves all the parts that a crash has left.
            free = {each for each in await self._listed() if await self._is_free(each)}
            if xid in free:
                # In the server: a delay here would also pass while the server is suspended.
                await self._db.run("do sleep(%s)", DELAY)
                self._released |= free
        return xid in self._released

    async def _is_free(self, xid: str) -> bool:
        return await self._db.run("select is_free_lock(%s)", xid) == [(1,)]
