"""Ends a SQLAlchemy session's own transaction after the block of `Database.lock`.

The library commits beneath the session. Its commit listeners would never run, and a scoped session,
which the request goes on using, would keep its connection and the old values of its objects.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.orms import alchemy
from raftcoord.contrib.sql.sources import Source


@scope
async def ended(source: Source, connection: Any) -> AsyncIterator[None]:
    """Commit or roll back the source's session after the block, unless its owner will."""
    if not source.makes_sessions:
        yield
        return
    session = getattr(connection, "sync_session", connection)
    is_async = bool(source.is_async)
    earlier = session.get_transaction()
    try:
        yield
    except BaseException:
        if source.is_scoped and earlier is None:
            with suppress(Exception):  # it must not hide the block's exception
                await alchemy.call(session.rollback, is_async=is_async)
        raise
    if not source.is_scoped:
        session.expire_on_commit = False  # the closed session could not load the objects again
    if earlier is None or earlier.origin.name == "AUTOBEGIN":
        await alchemy.call(session.commit, is_async=is_async)
