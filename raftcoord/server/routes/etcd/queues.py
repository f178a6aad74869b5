"""The queues of keys behind etcd's locks and elections.

Each contender has the key `NAME/LEASE`, with the lease in hexadecimal, and the oldest key wins.
etcd's Go client builds the same queue by itself, so its users and those of these routes exclude
each other. raftcoord's own locks and elections are not involved.

A call that does not succeed deletes its key. But the client may have repeated the call at another
node, and hold the lock through that key by now. So every call writes the key, which keeps its
place, and deletes it only if no other call has written it since. A repeated call also leaves the
key if it is the oldest, because an earlier call may have reported success.

Source: etcd's client/v3/concurrency.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final, NamedTuple

from raftcoord.commands import (
    Choice,
    CommitKeys,
    Comparison,
    DeleteKeys,
    KeysCommitted,
    PutKey,
    ReadKeys,
    Span,
)
from raftcoord.errors import NoLeader, OutcomeUnknown, RaftcoordError, RevisionForgotten
from raftcoord.machine.keys.records import ABSENT, Entry, unpack
from raftcoord.server.context import AppContext
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.submit import reauthorize
from raftcoord.server.routes.etcd.encoding import GrpcRequest
from raftcoord.server.routes.etcd.wire import Code, etcd_error, execute
from raftcoord.shared.incremental import Incremental

_log = logging.getLogger("raftcoord.gateway")

ROWS_PER_YIELD: Final = 64
WITHDRAWAL_ATTEMPTS, WITHDRAWAL_PAUSE = 30, 1.0
"""Attempts to delete the key of a failed call, and the seconds between them."""

_LEFT_BEHIND: Final = "the key %r of a failed call may stay in its queue until its lease ends"
_withdrawals: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references


class Contender(NamedTuple):
    """A key of a queue. Contenders compare by their age."""

    created: int
    key: bytes


class Queue:
    """One request's access to the queue of a name.

    Attributes:
        read: a command that needs the permission to read the queue.
    """

    def __init__(self, context: AppContext, request: Request, name: bytes) -> None:
        self._context = context
        self._request = request
        self.span = Span.of_prefix(name + b"/")
        self.read = CommitKeys((ReadKeys(self.span),))

    def entry(self, key: bytes) -> Entry:
        """Return the present entry of a key, or `ABSENT`."""
        rows = self._context.machine.key_store.rows(Span.of_key(key), 1)
        return unpack(rows[key]) if rows else ABSENT

    async def first(self) -> Contender | None:
        """Return the present holder or leader."""
        machine = self._context.machine
        while machine.key_store.rows(self.span, 1):
            found = await self._context.pacer.run(self._find(min, machine.key_store.version))
            if found is not None and self._exists(found):
                return found
        return None

    async def confirm(self) -> int:
        """Call `Gateway.confirm`, until it succeeds if `server.grpc.calls` demands that."""
        while isinstance(self._request, GrpcRequest) and not self._request.requires_leader:
            with suppress(NoLeader):  # each attempt waits for `READ_TIMEOUT`
                return await self._context.gateway.confirm()
        return await self._context.gateway.confirm()

    def _exists(self, contender: Contender) -> bool:
        return self.entry(contender.key).created == contender.created

    def _find(
        self, choose: Callable[[list[Contender]], Contender], newest: int
    ) -> Incremental[Contender | None]:
        """Choose among the keys created up to the version `newest`. It may be deleted meanwhile."""
        rest, found = self.span, None
        while True:
            yield
            rows = self._context.machine.key_store.rows(rest, ROWS_PER_YIELD)
            contenders = (Contender(unpack(row).created, key) for key, row in rows.items())
            if eligible := [one for one in (found, *contenders) if one and one.created <= newest]:
                found = choose(eligible)
            if len(rows) < ROWS_PER_YIELD:
                return found
            rest = Span(next(reversed(rows)) + b"\0", rest.end)

    async def acquire(self, put: PutKey) -> Contender:
        """Write a contender's key, and wait until it is the oldest."""
        context, request = self._context, self._request
        request.end_with_input()
        command = CommitKeys((put, *self.read.operations))
        written = asyncio.create_task(execute(context, request, command, KeysCommitted))
        try:
            await asyncio.wait([written])  # a cancellation must not lose the reply
            written.result()
            own = Contender(self.entry(put.key).created, put.key)
            await self._wait_for_turn(own, partial(reauthorize, context, request, command))
        except (asyncio.CancelledError, RaftcoordError):
            task = asyncio.create_task(self._withdraw(put.key, written))
            _withdrawals.add(task)
            task.add_done_callback(_withdrawals.discard)
            raise
        return own

    async def _wait_for_turn(self, own: Contender, authorize: Callable[[], None]) -> None:
        def check() -> None:
            authorize()
            if not own.created or not self._exists(own):
                text = "the key has left the queue: its lease has ended, or it was deleted"
                raise etcd_error(Code.NOT_FOUND, text)

        context, began = self._context, self._context.requests.now()
        try:
            while predecessor := await context.pacer.run(self._find(max, own.created - 1)):
                await self._wait_for_deletion(predecessor, check)
        finally:
            self._request.waited += context.requests.now() - began
        check()

    async def _wait_for_deletion(self, other: Contender, check: Callable[[], None]) -> None:
        """Watch only one key, so that a hand-over wakes only one waiter."""
        gateway, identity = self._context.gateway, self._request.caller.identity
        version = gateway.machine.key_store.version
        watch = gateway.watches.of_keys.open(Span.of_key(other.key), version, identity)
        with closing(watch), suppress(RevisionForgotten):
            while self._exists(other):
                check()
                await watch.follow(self.confirm)

    async def _withdraw(self, key: bytes, written: asyncio.Task[KeysCommitted]) -> None:
        try:
            reply = await written
        except RaftcoordError as error:
            if isinstance(error, OutcomeUnknown):  # without its version, no deletion is safe
                _log.warning(_LEFT_BEHIND, key)
            return
        if (entry := self.entry(key)).version != reply.version:
            return
        deletion: DeleteKeys | Choice = DeleteKeys(Span.of_key(key))
        if entry.created < reply.version:
            is_oldest = Comparison(self.span, "created", ">", (entry.created - 1,))
            deletion = Choice((is_oldest,), otherwise=(deletion,))
        is_unchanged = Comparison(Span.of_key(key), "version", "=", (reply.version,))
        command = CommitKeys((Choice((is_unchanged,), (deletion,)),))
        if not await self._submit_with_retries(command):
            _log.warning(_LEFT_BEHIND, key)

    async def _submit_with_retries(self, command: CommitKeys) -> bool:
        gateway = self._context.gateway
        for _ in range(WITHDRAWAL_ATTEMPTS):
            if not gateway.is_open:
                break
            with suppress(RaftcoordError):
                result = await gateway.submit(command, caller=self._request.caller)
                return isinstance(result.reply, KeysCommitted)
            await asyncio.sleep(WITHDRAWAL_PAUSE)
        return False
