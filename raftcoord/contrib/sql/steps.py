"""Barrier that applies each request of a saga, TCC transaction or message exactly once.

One row per transaction and participant commits together with the participant's work. Its row lock
serializes concurrent requests, and its state determines which work remains.
"""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, Final, NoReturn

from raftcoord.client import Message, Misused, StepRefused
from raftcoord.client.json_values import warn_of_result
from raftcoord.client.sagas import refusals
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import awaitable, entered, scope
from raftcoord.contrib.sql.operations.driver import Barrier, Discard, Driver
from raftcoord.contrib.sql.orms.sessions import Sessions
from raftcoord.contrib.sql.orms.state import check_autocommit, savepoint, transaction
from raftcoord.contrib.sql.outbox import as_stored, to_json_value
from raftcoord.contrib.sql.responses import StepResponse
from raftcoord.shared import arguments
from raftcoord.shared.saga_hooks import is_hook

_TRANSITIONS: Final = {
    ("do", "new"): ("done", True),
    ("do", "done"): ("done", False),
    ("do", "refused"): ("refused", False),
    ("do", "undone"): ("undone", False),
    ("do", "confirmed"): ("confirmed", False),
    ("undo", "new"): ("undone", False),
    ("undo", "done"): ("undone", True),
    ("undo", "refused"): ("refused", False),
    ("undo", "undone"): ("undone", False),
    ("confirm", "done"): ("confirmed", True),
    ("confirm", "confirmed"): ("confirmed", False),
}
"""(request, state) -> (next state, whether the block has work)."""


class Step:
    """One request to a participant, as yielded by `step`. At most one of the flags is true.

    Attributes:
        message: the request.
        do: do the work, reserve it (TCC), or process the reliable message.
        undo: undo the work, which is known to be done.
        confirm: confirm the reservation (TCC).
        result: JSON value. Set it during `do`; later requests find it here, even if it exceeds
            the 16 KiB that the cluster keeps for the other participants.
    """

    def __init__(
        self,
        message: Message,
        state: str,
        result: str,
        unfinished: int,
        *,
        table: str = "raftcoord.steps",
    ) -> None:
        self.message = message
        self._request = "undo" if message.decision == "abort" else "do"
        if message.decision == "commit" and message.ask is not None:
            self._request = "confirm"
        self._may_refuse = message.decision is None
        if is_hook(message.participant):  # a hook follows a decision, but does new work
            self._request = "do"
        self._is_undo_of_nothing = (self._request, state) == ("undo", "new")
        name = f"step {message.participant} of transaction {message.transaction}"
        if unfinished > 1:
            text = f"SQL in an earlier block of {name} committed: check its work, then set"
            raise Misused(f"{text} state and unfinished = 0 in {table}", reason="ended")
        if (self._request, state) not in _TRANSITIONS:
            text = f"cannot {self._request} {name}, which is {state} in this database"
            raise Misused(f"{text}: its work must be done in sql.step", reason="step")
        self._state, has_work = _TRANSITIONS[self._request, state]
        self.do = has_work and self._request == "do"
        self.undo = has_work and self._request == "undo"
        self.confirm = has_work and self._request == "confirm"
        self.result: Any = json.loads(result)
        self._stored = result
        self._refusal: Any = None
        self._keeps_work = has_work
        self._is_durable = self._has_ended = False
        if self._is_refused:
            refusals.report(message, self.result)

    @property
    def _is_refused(self) -> bool:
        return self._request == "do" and self._state in ("refused", "undone")

    def refuse(self, result: Any = None) -> NoReturn:
        """Leave the block, roll its work back, and respond with 409, which aborts the transaction.

        Args:
            result: JSON value that explains the refusal.

        Raises Misused for an undo, a hook, a confirmation or a message, and after the block.
        """
        if not self._may_refuse:
            text = "an undo, a hook, a confirmation or a reliable message cannot be refused"
            raise Misused(f"{text}: raise an exception to have it retried", reason="step")
        if self.do:
            refusals.report(self.message, result)
        if self._has_ended:
            text = "the step's block has ended, so its work cannot be rolled back"
            raise Misused(f"{text}: call step.refuse() inside the block", reason="step")
        if self._keeps_work:
            self._state, self._keeps_work = "refused", False
            self.result = self._refusal = result
        raise Discard

    @property
    def response(self) -> StepResponse:
        """Response for the leader. Raises Misused unless the block has committed."""
        if not self._is_durable:
            text = "the step has not committed: use step.response after its block has succeeded"
            raise Misused(text, reason="step")
        return StepResponse(409 if self._is_refused else 200, self._stored.encode())

    @contextmanager
    def _block(self) -> Iterator[None]:
        """Raise if the savepoint around the block must not be released."""
        rollback: Any = getattr(sys.modules.get("psycopg"), "Rollback", ())
        try:
            yield
        except rollback as error:  # the savepoint would swallow it
            raise Misused("call step.refuse() to roll a step back", reason="ended") from error
        finally:
            self._has_ended = True
        if not self._keeps_work:
            raise Discard

    def _record(self) -> tuple[str, str]:
        """Return the state and the result to store. Raises Malformed if the result is invalid."""
        if self.do:
            given = self._refusal if self._is_refused else self.result
            result = to_json_value("result", given)
            warn_of_result(self.message.participant, given, as_stored)
            self._stored = json.dumps(result, separators=(",", ":"))  # ASCII fits every encoding
        return self._state, self._stored


@contextmanager
def refusing(current: Step) -> Iterator[None]:
    """Treat `StepRefused` as `Step.refuse`."""
    try:
        yield
    except StepRefused as refusal:
        current.refuse(refusal.result)


def _identify(message: object) -> Barrier:
    """Return the barrier row of a request."""
    if not isinstance(message, Message):
        text = f"message must be the result of receive(), not {type(message).__name__}"
        raise arguments.WrongType(text, field="message", allowed="Message")
    return Barrier(message._work_id(), message.participant, message.cluster, message.transaction)


@contextmanager
def step(connection: Any, message: Message) -> Iterator[Step]:
    """Run the block in a database transaction that applies the request exactly once.

    If you repeat a saga's `key` after the cluster has forgotten it, that begins a new saga, whose
    steps do their work again.

    If the block raises, nothing is recorded, and a retry runs it again. If the request needs no
    work, all flags are false, and any changes of the block are rolled back. Every isolation level
    works: a serialization failure is retried like any exception.

    Do not commit or roll back in the block, and on MySQL do not change the schema, which commits.
    Not every driver can prevent that. If a block calls `rollback()` and then `commit()` on a
    psycopg2 or MySQL connection without an ORM, every retry repeats the work.

    The flags describe only the work in this database. If the block also calls another system, such
    as a payment provider, undo that outside effect whatever `step.undo` says: after a lost response
    the block has rolled back, so `step.undo` is false although the provider has charged.

    In a `Saga`, prefer `db=`, which opens this block for you; see `Saga.step`. A step that opens it
    itself returns `step.result` if later steps need it. For a web service, prefer `participant`. A
    web handler that uses this block instead must return `step.response`, or the leader takes a
    refusal for a success.

    Example:
        with sql.step(db, message) as step:
            if step.do:
                db.execute("update parts set pieces = pieces - 1")
            elif step.undo:
                db.execute("update parts set pieces = pieces + 1")
        return step.result  # in a web handler: step.response

    Args:
        connection: as for `fence`, but idle.
        message: the request, from a `Saga` or from `raftcoord.client.receive`.

    Raises:
        Misused: the connection or the block is unsuitable; the message says what to change.
        Malformed: the result is not JSON.
        The driver's error: the database failed. Respond with 500, so that the leader retries.
            The step may have committed; the retry then finds no work.
    """
    db = databases.blocking(connection, twin="async_step", begins=True)
    check_autocommit(db)
    with entered(_step(db, message)) as current:
        yield current


@asynccontextmanager
async def async_step(connection: Any, message: Message) -> AsyncIterator[Step]:
    """Run the block like `step`, on an asynchronous connection.

    A cancellation rolls the step back, unless it interrupts the commit, and propagates unchanged.

    Args:
        connection: as for `async_fence`, but idle.
        message: as for `step`.
    """
    db = await databases.asynchronous(connection, twin="step", begins=True)
    async with _step(db, message) as current:
        yield current


@scope
async def _step(db: Driver, message: Message) -> AsyncIterator[Step]:
    """Lock the barrier row, run the block, and commit its work together with the row.

    Each context manager must end after those below it:

    - `reporting_loss`: any of the others can be the first to find the connection lost.
    - `stepping`: its settings cannot change inside a transaction, and serve all attempts.
    - `Sessions`: it discards the ORM's changes also if the commit fails.
    - `replicated`: the warning about a standby arrives with the commit.
    - `transaction`: the barrier row and the work commit together.
    - `suppress(Discard)`: a refusal commits the barrier row without the work.
    - `around_block`: its queries need the rollback to the savepoint after a failed statement.
    - `savepoint`: it undoes the work, including what the sessions have flushed.
    - `sessions.block`: it flushes only if the work is kept.
    - `current._block`: it decides that, even if the user's code has caught the refusal.
    """
    barrier = _identify(message)
    current = None
    async with db.reporting_loss(owns_transaction=True), db.stepping(message.expires_in):
        while current is None:
            async with Sessions(db) as sessions, awaitable(db.replicated()), transaction(db):
                await sessions.run_begin_hooks()
                progress = await db.lock_step(barrier, message.expires_in)
                if progress is None:
                    continue
                current = Step(message, *progress, table=db.steps_table)
                # In MySQL and SQLite, a session needs its own savepoint to notice a failed fence.
                block = sessions.block(has_savepoint=db.aborts_at_errors)
                with suppress(Discard):
                    async with db.around_block(), savepoint(db), block:
                        with current._block():
                            yield current
                await db.record_step(barrier, *current._record())
    current._is_durable = True
