"""The course of a transaction whose parts are all in this process.

It has three periods, which differ in what an error or a cancellation may do:

1. Until the vote is sent, the cluster cannot commit. The client may roll back by itself.
2. From then on, only the cluster's decision may end a part. If it is unknown, recovery must.
3. After a decision to commit, no error of a database reaches the caller.

A cancellation can interrupt the waits for a connection, for the cluster and in the user's block.
Preparing, deciding and rolling back run to their end first; see `contrib.sql.cancellation`.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

from raftcoord.client import AsyncClient, AsyncTransaction, Client, Transaction
from raftcoord.client.guards import Guard
from raftcoord.client.options import Duration, TransactionFields
from raftcoord.client.work.adapters import resolve
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.cancellation import uninterrupted
from raftcoord.contrib.sql.identity import cluster_in, gid_of, prefix_in_session
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.operations.parts import Branch, Location, meta_of
from raftcoord.contrib.sql.two_phase import stages
from raftcoord.contrib.sql.two_phase.keys import Key
from raftcoord.contrib.sql.two_phase.stages import TIMEOUT, Begun
from raftcoord.errors import GuardFailed, OutcomeUnknown, TransactionDecided
from raftcoord.shared import arguments


class Options(NamedTuple):
    """The arguments of `transaction`."""

    timeout: Duration
    guards: Iterable[Guard]
    ttl: Duration
    prefix: str
    key: Key | None


@scope
async def transaction(
    client: Client | AsyncClient, databases: Mapping[str, Driver], options: Options
) -> AsyncIterator[Begun]:
    """Commit the block's changes in all databases, or in none."""
    course = _Course(client, databases)
    parts = course.branches.values()
    async with stages.with_orms(databases.values(), course.done) as block:
        try:
            deadline = await course.begin(options)
            async with stages.run_and_prepare(
                block, parts, number=course.done.id, deadline=deadline, finish=course.finish
            ):
                yield course.done
                if options.key is not None:
                    course.done.result = options.key.store(course.done.result)
                    course.done._is_result_stored = True
        except BaseException as error:
            await course.finish(course.abort(error), after=error)
            raise
        else:
            await course.finish(course.decide())
        finally:
            # An event loop that shuts down can cancel those two before they have started.
            await stages.abandon(parts)


class _Course:
    """One transaction, in the cluster and in its databases.

    Attributes:
        branches: the parts that may have begun, by participant.
    """

    def __init__(self, client: Client | AsyncClient, databases: Mapping[str, Driver]) -> None:
        self.done = Begun()
        self.branches: dict[str, Branch] = {}
        self._client = client
        self._databases = databases
        self._parts = {name: db.parts() for name, db in databases.items()}
        self._begun: Transaction | AsyncTransaction
        self._in_cluster = AsyncExitStack()
        """Leaving it commits in the cluster, or rolls back there after an exception."""

    async def finish(
        self, work: Coroutine[Any, Any, None], after: BaseException | None = None
    ) -> None:
        """Await work that a cancellation must not interrupt; see `uninterrupted`."""
        await (uninterrupted(work, after) if isinstance(self._client, AsyncClient) else work)

    async def begin(self, options: Options) -> float:
        """Begin in the cluster and in each database. Return `time.monotonic()` at the timeout."""
        fields = TransactionFields(decide="auto")
        if arguments.name("prefix", options.prefix):
            fields["key"] = f"{options.prefix}{uuid.uuid4()}"
        locations = []
        for name, parts in self._parts.items():
            async with self._databases[name].closing_if_cancelled():
                await parts.check()
                locations.append(await parts.locate())
                if options.key is not None:
                    await parts.check_keys(locations[-1])
        fields["meta"] = meta_of(locations)
        failed_guard = None
        try:
            await self._begin_in_cluster(options, fields)
        except GuardFailed as error:
            if options.key is None:
                raise
            # An earlier attempt may have committed while the guard still held.
            failed_guard = error
            await self._begin_in_cluster(options._replace(guards=()), fields)
        deadline = time.monotonic() + arguments.seconds("timeout", options.timeout)
        self.done.id = self._begun.id
        prefix = await prefix_in_session(self._client, self._begun._active._lease)
        for name, parts in self._parts.items():
            gid = gid_of(prefix, self.done.id, name)
            self.branches[name] = parts.branch(gid, expires_in=0.0, wait=TIMEOUT)
            async with self._databases[name].closing_if_cancelled():
                await self.branches[name].begin(deadline)
        if options.key is not None:
            await self._claim(options.key, locations, cluster_in(prefix))
        if failed_guard is not None:
            raise failed_guard
        return deadline

    async def _begin_in_cluster(self, options: Options, fields: TransactionFields) -> None:
        self._begun = self._client.transaction(
            self._parts, timeout=options.timeout, guards=options.guards, ttl=options.ttl, **fields
        )
        if isinstance(self._begun, AsyncTransaction):
            await self._in_cluster.enter_async_context(self._begun)
        else:
            self._in_cluster.enter_context(self._begun)

    async def _claim(self, key: Key, locations: list[Location], cluster: str) -> None:
        parts = dict(zip(self.branches.values(), locations, strict=True))
        try:
            await key.claim(parts, cluster=cluster, transaction=self.done.id)
        except Exception as error:
            if not any(part.is_timeout(error) for part in parts):
                raise
            text = (
                "an earlier attempt with this key has not ended. If its client has died or lost the"
                " cluster, recovery must finish it: run `raftcoord worker --database`"
            )
            raise TransactionDecided(
                text, id=self.done.id, state="aborted", decision="abort", reason="timeout"
            ) from error

    async def abort(self, error: BaseException) -> None:
        """Roll back before the vote. The databases come first, because others wait for them."""
        try:
            await self._apply("abort")
        finally:
            await self._in_cluster.__aexit__(type(error), error, error.__traceback__)

    async def decide(self) -> None:
        """Vote for the prepared parts, and apply the decision. Raise unless it is to commit."""
        try:
            async with self._in_cluster:
                await resolve(self._begun.vote(*self._parts))
        except BaseException as error:
            # The attempt to roll back may have revealed the decision, which can be to commit.
            await self._apply(self._begun.decision)
            if not isinstance(error, Exception) or self.done.decision == "abort":
                raise
            if self.done.decision is None:
                text = f"the decision is unknown; `recover` finishes the prepared parts: {error}"
                raise OutcomeUnknown(text, reason="no-answer", idempotency_key=None) from error
        else:
            await self._apply("commit")

    async def _apply(self, decision: str | None) -> None:
        self.done.decision = decision
        try:
            await stages.apply_decision(self._client, self.done, self.branches)
        finally:
            await stages.abandon(self.branches.values())
