"""A worker's calls of one run's row, with the arguments that follow from the run's view."""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from raftcoord.client.sagas.calls import Definition, subject_of
from raftcoord.client.sagas.claims import Tracked
from raftcoord.client.sagas.rows import OtherRun, RowState, Run, RunRows
from raftcoord.client.sagas.second_undos import awaited_functions
from raftcoord.client.step_results import is_rejected
from raftcoord.shared.saga_hooks import GATE, is_hook_of

NO_ROW: Final = RowState({})
"""The state of a run that began before its saga had `db=`, or whose saga has none."""
NOT_ADMITTED: Final = RowState({}, is_aborted=True)
"""The state of a run whose key's row belongs to an earlier run, as after a restore."""
_log = logging.getLogger("raftcoord.sagas")


class RowCalls:
    """The calls of the rows of one saga's runs. Each returns None if it must be retried.

    Args:
        report: takes a run, a participant and an error, and records that as a failed attempt.
    """

    def __init__(
        self, definition: Definition, report: Callable[[Tracked, str, Exception], Awaitable[None]]
    ) -> None:
        self._definition = definition
        self._report = report

    async def enter(self, saga: Tracked, name: str) -> RowState | None:
        """Ask the row whether a step may run, or a wait has ended."""
        parts = saga._view["participants"]
        place = list(parts).index(name)
        wait = self._definition.wait_of(name)
        limit = self._definition.step_limit
        if wait is None:
            attempts = parts[name].get("attempts", ())
            is_over = limit is not None and any(each["ago"] >= limit for each in attempts)
        else:  # a failed attempt also ends a pause, and can precede the timeout
            is_over = parts[name].get("pause") == 0 and "failure" not in parts[name]
        return await self._call(
            saga,
            name,
            lambda rows, run: rows.enter(
                run, name, place=place, wait=wait, limit=limit, is_over=is_over
            ),
        )

    async def record_failure(self, saga: Tracked, name: str, error: str) -> None:
        """Keep a step's error if that is possible now. The database may be its cause."""
        if (rows := self._definition.rows) is not None and GATE in saga._view["participants"]:
            with suppress(Exception):
                await rows.record_failure(_run_of(saga), name, error)

    async def record_later_failure(self, saga: Tracked, name: str, error: str) -> None:
        """Keep the error of an undo or a hook, like `record_failure`."""
        if (rows := self._definition.rows) is not None and GATE in saga._view["participants"]:
            text = f"{subject_of(name, saga.decision)}: {error}"
            with suppress(Exception):
                await rows.record_later_failure(_run_of(saga), text)

    async def record_decision(self, saga: Tracked, name: str) -> RowState | None:
        """Record the decision before a participant's undo or hook."""
        decision = saga._view["decision"]
        refusal = saga._stored_results().get(saga.refused_by or "")
        reason = saga.reason if refusal is None or is_rejected(refusal) else refusal
        return await self._call(
            saga, name, lambda rows, run: rows.record_decision(run, decision, reason)
        )

    async def record_end(self, saga: Tracked, name: str) -> RowState | None:
        """Record the end of a run, if this participant's function was its last.

        It precedes the acknowledgement, after which no worker would get the run again.
        """
        if saga.decision == "abort":
            awaited = awaited_functions(saga._view)
        else:
            parts = saga._view["participants"]
            awaited = [
                one for one in parts if is_hook_of(one, "commit") and not parts[one]["acked"]
            ]
        if set(awaited) - {name}:
            return NO_ROW
        return await self._call(saga, name, lambda rows, run: rows.record_end(run))

    async def _call(
        self,
        saga: Tracked,
        name: str,
        operation: Callable[[RunRows, Run], Awaitable[RowState | None]],
    ) -> RowState | None:
        if GATE not in saga._view["participants"]:
            return NO_ROW
        key = saga._view["key"]
        try:
            return await operation(self._rows(), _run_of(saga)) or NO_ROW
        except OtherRun:
            text = "the row of %s belongs to an earlier run, so run %d ends without any function"
            _log.warning(text, key, saga.id)
            return NOT_ADMITTED
        except Exception as error:  # noqa: BLE001  # raised by any driver
            subject = subject_of(name, saga.decision)
            _log.exception("cannot update the row of %s for %s; retrying", key, subject)
            await self._report(saga, name, error)
            return None

    def _rows(self) -> RunRows:
        if self._definition.rows is None:
            raise LookupError("this run has a row; run `work` in a process whose Saga has db=")
        return self._definition.rows


def _run_of(saga: Tracked) -> Run:
    parts = saga._view["participants"]
    results = {
        name: result
        for name, result in saga._stored_results().items()
        if parts[name]["vote"] == "commit" and not is_rejected(result)
    }
    return Run(key=saga._view["key"], uid=saga._view["uid"], results=results)
