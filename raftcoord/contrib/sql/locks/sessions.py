"""Ends a SQLAlchemy session's own transaction after the block of `Database.lock`.

The library commits beneath the session. Its commit listeners would never run, a scoped session
would keep its connection, and objects would carry their old values into a later block.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Any

from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.orms import alchemy
from raftcoord.contrib.sql.orms.wrappers import is_async, is_session, plain_session
from raftcoord.contrib.sql.sources import Source


@scope
async def ended(source: Source, connection: Any) -> AsyncIterator[None]:
    """Commit a session after the block, or roll it back unless it had a transaction before."""
    if not is_session(connection):
        yield
        return
    session = plain_session(connection)
    was_idle = not session.in_transaction()
    try:
        yield
    except BaseException:
        if source.is_scoped and was_idle:
            with suppress(Exception):  # it must not hide the block's exception
                await alchemy.call(session.rollback, is_async=is_async(connection))
        raise
    await alchemy.call(partial(_commit, session), is_async=is_async(connection))


async def before_commit(connection: Any) -> None:
    """Run a session's `before_commit` listeners, while their work can still join the block's."""
    if is_session(connection):
        session = plain_session(connection)
        listeners = partial(session.dispatch.before_commit, session)
        await alchemy.call(listeners, is_async=is_async(connection))


def _commit(session: Any) -> None:
    """Commit the session's empty transaction, without a second call of `before_commit`."""
    listeners = session.dispatch.before_commit
    session.dispatch.before_commit = lambda _: None
    try:
        session.commit()
    except Exception:
        with suppress(Exception):
            session.rollback()  # after a lost connection, the session would reject all queries
        raise
    finally:
        session.dispatch.before_commit = listeners
