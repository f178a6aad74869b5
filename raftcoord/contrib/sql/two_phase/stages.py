"""The stages that all two-phase transactions share."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import Any, Final

from raftcoord.client import AsyncClient, Client, Misused
from raftcoord.client.extensions import post_together
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.operations.parts import Branch, Damaged
from raftcoord.contrib.sql.orms.state import two_phase
from raftcoord.errors import RaftcoordError, TransactionDecided

TIMEOUT: Final = 30.0

Block = AbstractAsyncContextManager[None]
"""Encloses the user's code, and keeps the state of the ORMs."""
Finish = Callable[[Coroutine[Any, Any, None]], Coroutine[Any, Any, None]]
"""Awaits work that a cancellation must not interrupt."""


class Begun:
    """A transaction across databases, as yielded by `transaction`.

    Attributes:
        id: id assigned by the cluster.
        left: participants that did not confirm the commit after the decision. `recover` commits
            them; until then, reads in those databases may return the old rows. The connection to
            such a database is closed now if it was lost, and always on MySQL.
        decision: `"commit"` or `"abort"` once the block has ended, or None if that is unknown. It
            also tells the outcome after a cancellation, or an error of a commit hook.
    """

    def __init__(self) -> None:
        self.id = 0
        self.left: list[str] = []
        self.decision: str | None = None
        self._result: Any = None
        self._is_result_stored = False

    @property
    def result(self) -> Any:
        """JSON value of at most 1 MiB, which each repeat finds in `AlreadyCommitted.result`.

        If the transaction has a key, set it inside the block; a later change raises Misused. After
        the block, it has the form in which a repeat gets it, such as a text for a `Decimal`.
        """
        return self._result

    @result.setter
    def result(self, value: Any) -> None:
        if self._is_result_stored:
            text = (
                "the transaction has ended, so no repeat would get this result: set it inside the"
                " block, after a flush if it needs the id of a new object"
            )
            raise Misused(text, reason="ended")
        self._result = value


@scope
async def with_orms(databases: Collection[Driver], done: Begun) -> AsyncIterator[Block]:
    """Enclose the life of the parts in these databases, and yield the user's `Block`.

    Each context manager must end after those below it:

    - The first `reporting_loss` rolls an ORM back after an error. That must wait for all parts: a
      session may use several of the connections.
    - `two_phase` runs Django's commit hooks, which may use any of the connections.
    - The second `reporting_loss` drops a lost connection before those hooks would find it.
    """
    async with AsyncExitStack() as stack:
        for db in databases:
            await stack.enter_async_context(db.reporting_loss(owns_transaction=True))
        block = await stack.enter_async_context(
            two_phase(databases, is_decided_to_commit=lambda: done.decision == "commit")
        )
        for db in databases:
            await stack.enter_async_context(db.reporting_loss(owns_transaction=False))
        yield block


@scope
async def run_and_prepare(
    block: Block, parts: Collection[Branch], *, number: int, deadline: float, finish: Finish
) -> AsyncIterator[None]:
    """Run the user's code inside `block`, and then prepare the parts.

    Raises TransactionDecided if a database cancels a statement after the deadline. That precedes
    the vote, so the transaction can only abort.
    """
    suspects = parts  # in one of whose databases the error has occurred

    async def prepare() -> None:
        nonlocal suspects
        for part in parts:
            suspects = [part]
            await part.prepare()

    try:
        async with block:
            try:
                yield
            except Exception:
                # Now, because leaving `block` rolls back the savepoints of the ORMs.
                suspects = [part for part in parts if part.has_failed] or parts
                raise
        await finish(prepare())
    except Exception as error:
        if not any(part.is_timeout(error) for part in parts):
            raise
        is_early = time.monotonic() < deadline  # the user has set a lower timeout
        cause = await _cause_of(error, suspects)
        if is_early:
            if cause is not None:
                error.add_note(cause)
            raise
        # The part's client may also be alive, and wait in a deadlock across databases.
        remedy = "Retry it" if cause is None else f"{cause}. Otherwise, retry"
        text = (
            f"transaction {number} timed out in a database and was aborted. {remedy}. To prevent"
            " deadlocks, use the databases and their rows in the same order everywhere. So that a"
            " frozen client cannot block others, let the database end idle transactions"
        )
        raise TransactionDecided(
            text, id=number, state="aborted", decision="abort", reason="timeout"
        ) from error


async def _cause_of(timeout: Exception, suspects: Iterable[Branch]) -> str | None:
    for part in suspects:
        if part.is_timeout(timeout) and (cause := await part.explain(timeout)):
            return cause
    return None


async def apply_decision(
    client: Client | AsyncClient, done: Begun, branches: Mapping[str, Branch]
) -> None:
    """Commit or roll back in all databases; leave the parts prepared if the decision is unknown."""
    if done.decision is None:
        return
    damaged = None
    finished = []
    for name, each in branches.items():
        try:
            await each.finish(done.decision)
        except Damaged as error:
            damaged = error
        # No error may reach the caller, who would take it for a rollback. A cancellation arrives
        # here only to end the wait for one database; see `uninterrupted`.
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001
            text = "%s did not confirm the %s, and is left to recovery: %s"
            each.log.warning(text, each.gid, done.decision, str(error) or type(error).__name__)
            done.left.append(name)
        else:
            finished.append(name)
    # Only now, so that no database keeps its locks while the cluster is unreachable.
    if finished and done.decision == "commit":
        await acknowledge(client, done.id, *finished)
    if damaged is not None:
        raise damaged


async def abandon(branches: Iterable[Branch]) -> None:
    """Leave the unfinished parts to recovery, each even if that is interrupted for another."""
    async with AsyncExitStack() as stack:
        for each in branches:
            stack.push_async_callback(each.abandon)


async def acknowledge(
    client: Client | AsyncClient, number: int, *participants: str, decision: str = "commit"
) -> None:
    """Acknowledge a decision; if that fails for a commit, recovery does it."""
    bodies = [{"participant": each, "decision": decision} for each in participants]
    with suppress(RaftcoordError):
        await post_together(client, f"/v1/transactions/{number}/acks", bodies)


async def acknowledge_abort(client: Client, state: Mapping[str, Any], participant: str) -> None:
    """Acknowledge the abort of a saga or TCC transaction, which is kept until then.

    It is safe before the rollback: recovery also rolls back the parts of a forgotten transaction.
    """
    entry = state.get("participants", {}).get(participant)
    if state.get("ask") and entry is not None and "callback" not in entry:
        await acknowledge(client, state["id"], participant, decision="abort")
