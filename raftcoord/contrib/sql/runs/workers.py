"""A worker's operations on the rows of runs, each in a transaction that locks nothing else."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal

from raftcoord.client.sagas.rows import RowState, Run, RunRows, Wait
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.orms.state import check_autocommit
from raftcoord.contrib.sql.rounds import fenced
from raftcoord.contrib.sql.runs import rules, table
from raftcoord.contrib.sql.runs.rules import Row
from raftcoord.contrib.sql.sources import ASYNC_OPENER, Source

TIMEOUT: Final = 30.0
"""Seconds for which a worker waits for a row's lock, and a frozen worker keeps it."""

Rule = Callable[[Row, float], Row]
"""Function from a row and the database's time to the new row."""


class Rows(RunRows):
    """The rows in the database of one source.

    Args:
        in_loop: see `StepDatabase._run_rows`.
    """

    def __init__(self, source: Source, *, in_loop: bool) -> None:
        self._source = source
        self._in_loop = in_loop

    async def enter(
        self,
        run: Run,
        name: str,
        *,
        place: int,
        wait: Wait | None = None,
        limit: float | None = None,
        is_over: bool = False,
    ) -> RowState:
        rule = partial(rules.enter, name=name, place=place, wait=wait, limit=limit, is_over=is_over)
        return rules.state_for_worker(*await self._apply(run, rule), name)

    async def record_failure(self, run: Run, name: str, error: str) -> None:
        await self._apply(run, lambda row, _: rules.fail(row, name, error))

    async def record_later_failure(self, run: Run, error: str) -> None:
        await self._apply(run, lambda row, _: rules.fail_later(row, error))

    async def record_decision(
        self, run: Run, decision: Literal["commit", "abort"], reason: Any
    ) -> RowState:
        rule = partial(rules.decide, decision=decision, reason=reason)
        return rules.state_for_worker(*await self._apply(run, lambda row, _: rule(row)))

    async def record_end(self, run: Run) -> None:
        await self._apply(run, rules.end)

    async def _apply(self, run: Run, rule: Rule) -> tuple[Row, float]:
        """Commit what a rule makes of a run's row. Return that row and the database's time."""
        source = self._source

        def blocking(run: Run) -> tuple[Row, float] | None:
            with source.connection(ASYNC_OPENER) as connection:
                db = databases.blocking(connection, twin="`async def`", begins=True)
                check_autocommit(db, "the worker of a saga with db=")
                return complete(_attempt(db, run, rule))

        async def asynchronous(run: Run) -> tuple[Row, float] | None:
            async with source.async_connection() as connection:
                db = await databases.asynchronous(connection, twin="`def`", begins=True)
                return await _attempt(db, run, rule)

        found = None
        while found is None:
            if source.is_async:
                found = await asynchronous(run)
            elif self._in_loop:
                found = await source.in_thread(blocking)(run)
            else:
                found = blocking(run)
        return found


async def _attempt(db: Driver, run: Run, rule: Rule) -> tuple[Row, float] | None:
    """Apply a rule in one transaction. None asks for a new one, which sees a rival's commit."""
    try:
        with db.replicated():
            async with fenced(db, [], TIMEOUT, writes=True):
                with db.explaining_runs():
                    before, now = await table.lock(db, run.key)
                    after = rule(rules.admit(before, run), now)
                    # The worker acts on this row, so a crash must undo neither its own change nor
                    # one that it has only read. A commit is flushed only if it has written.
                    await table.update(db, before, after)
                await db.make_durable()
    except Exception as error:
        if not db.is_conflict(error):
            raise
        return None
    return after, now
