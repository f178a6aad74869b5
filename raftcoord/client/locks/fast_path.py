"""Fast path for acquiring and releasing one lock: a single request, without a task or a timer.

Almost every acquire and release completes with its first response. After an error or a lost
connection, `Locker` takes over and applies the retry rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from raftcoord.client.leases import Lease
from raftcoord.client.locks.locker import FirstRequest, Locker
from raftcoord.client.locks.registry import Held
from raftcoord.client.locks.release import identity, path_of
from raftcoord.client.options import Terms
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.stream import Answer, Outcome, Sent, Stream, passed_on
from raftcoord.errors import RaftcoordError


class FastAcquire:
    """The first request of an acquire. It is used only in the event loop of its `Locker`.

    Args:
        args: spec, owner, wait and key, as for `Locker.acquire`.
        headers: request headers.
        done: called when the request completes. Unless `held` is set, `finish` must follow.

    Attributes:
        held: the grant, or None.
    """

    __slots__ = (
        "_args",
        "_began",
        "_done",
        "_headers",
        "_lease",
        "_locker",
        "_number",
        "_sent",
        "_stream",
        "held",
    )

    def __init__(
        self,
        locker: Locker,
        args: tuple[Terms, str, float, object],
        headers: dict[str, str],
        done: Callable[[], None],
    ) -> None:
        self.held: Held | None = None
        self._locker = locker
        self._args = args
        self._headers = headers
        self._done = done
        self._sent: Sent | None = None
        self._lease: Lease | None = None
        self._stream: Stream

    def send(self) -> bool:
        """Send the request. Return False, without side effects, if the fast path does not apply."""
        (terms, owner, wait, _), locker = self._args, self._locker
        stream = locker.caller.stream()
        if stream is None or not terms.is_simple:
            return False
        paths = terms.paths
        if not locker.book.begin_new(owner, paths[0]):
            return False
        lease = locker.leases.find(terms.ttl, self)
        if lease is None:
            locker.book.end(owner, paths)
            return False
        self._stream, self._lease, self._began = stream, lease, now()
        try:
            self._number = stream.send(
                "POST",
                path_of("locks", terms.names[0], "acquire"),
                terms.request(lease.id, owner, wait),
                self._headers,
                self._end,
                timeout=locker.limit(wait),
            )
        except Exception:  # noqa: BLE001  # `Locker.acquire` meets it again, and raises it
            lease.let_go(self)
            self._lease = None
            locker.book.end(owner, paths)
            return False
        return True

    def _end(self, outcome: Outcome) -> None:
        lease = self._lease
        assert lease is not None
        token = _fields(outcome).get("token")
        if token is not None:
            (terms, owner, _, key), locker = self._args, self._locker
            held = Held("locks", {terms.names[0]: token}, owner, lease, terms.way, None, key)
            if lease.become(self, held, held.lose):
                self.held = held
                locker.enter(held)
                locker.book.end(owner, held.paths)
        if self.held is None:
            self._sent = Sent(self._stream, outcome)
        done = self._done
        del self._done  # break the reference cycle
        done()

    def finish(self) -> Coroutine[Any, Any, Held]:
        """Continue on the slow path after a request that did not get the lock."""
        assert self._sent is not None
        assert self._lease is not None
        first = FirstRequest(self._began, self._lease, self, self._sent)
        return self._locker.acquire(*self._args, first)

    def cancel(self) -> None:
        """Withdraw the request and release any grant it gets. Do not call this after `finish`."""
        (terms, owner, _, key), sweeper = self._args, self._locker.sweeper
        if self._lease is None:  # it was not sent
            return
        if self.held is None:
            self._stream.cancel(self._number)
            self._lease.let_go(self)
            sweeper.clean(terms.kind, terms.names, owner, self._lease)
        elif self.held.less(key):
            sweeper.give_back(self.held, begun=False)


class FastRelease:
    """The first request of a release. It is used only in the event loop of its `Locker`.

    Args:
        key: as for `Locker.release`.
        headers: request headers.
        done: called when the request completes. Unless `is_released`, `finish` must follow.

    Attributes:
        was_held: whether the lock was still held when the release began.
    """

    __slots__ = (
        "_done",
        "_headers",
        "_held",
        "_key",
        "_locker",
        "_sent",
        "_stream",
        "is_released",
        "kept",
    )

    def __init__(
        self,
        locker: Locker,
        held: Held,
        key: object,
        headers: dict[str, str],
        done: Callable[[], None],
    ) -> None:
        self.is_released = self.kept = False
        self._locker = locker
        self._held = held
        self._key = key
        self._headers = headers
        self._done = done
        self._sent: Sent | None = None
        self._stream: Stream

    def send(self) -> bool:
        """Send the request. Return False, without side effects, if the fast path does not apply."""
        held, locker = self._held, self._locker
        stream = locker.caller.stream()
        if stream is None or held.kind != "locks" or len(held.tokens) > 1 or held.lease.over:
            return False
        if not locker.book.begin(held.owner, held.paths):
            return False
        self.kept = held.remaining() > 0
        if not held.less(self._key):  # already released, or another hold remains
            locker.book.end(held.owner, held.paths)
            return False
        locker.book.remove(held)
        self._stream = stream
        ((name, token),) = held.tokens.items()
        body = {**identity(held), "token": token}
        try:
            target = path_of("locks", name, "release")
            stream.send("POST", target, body, self._headers, self._end)
        except Exception as error:  # noqa: BLE001  # `finish` raises it, and the sweeper goes on
            self._end(error)
        return True

    def _end(self, outcome: Outcome) -> None:
        held, fields = self._held, _fields(outcome)
        if fields and not fields.get("count"):
            held.lease.let_go(held)
            self._locker.book.end(held.owner, held.paths)
            self.is_released = True
        else:
            self._sent = Sent(self._stream, outcome)
        done = self._done
        del self._done  # break the reference cycle
        done()

    async def finish(self) -> bool:
        """Wait for the response, and continue on the slow path if it did not release the lock.

        Returns whether the lock was held until the release.
        """
        if self._sent is None and not self.is_released:
            ended = asyncio.get_running_loop().create_future()
            self._done = lambda: ended.set_result(None)
            await ended
        if self._sent is None:
            return self.kept
        return await self._locker.release_after(self._held, self._sent, kept=self.kept)


async def acquire(
    locker: Locker, terms: Terms, owner: str, wait: float, key: object = None
) -> Held:
    """Acquire a lock like `Locker.acquire`, trying the fast path first."""
    args = terms, owner, wait, key
    ended, done = _future()
    fast = FastAcquire(locker, args, passed_on(), done)
    if not fast.send():
        return await locker.acquire(*args)
    try:
        await ended
    except asyncio.CancelledError:
        fast.cancel()
        raise
    return fast.held or await fast.finish()


async def release(locker: Locker, held: Held, key: object = None) -> bool:
    """Release a lock like `Locker.release`, even if the caller is cancelled meanwhile."""
    ended, done = _future()
    fast = FastRelease(locker, held, key, passed_on(), done)
    if not fast.send():
        return await _to_its_end(locker.release(held, key))
    try:
        await ended
    except asyncio.CancelledError:
        with suppress(RaftcoordError):
            await _to_its_end(fast.finish())
        raise
    return fast.kept if fast.is_released else await _to_its_end(fast.finish())


async def _to_its_end(releasing: Coroutine[Any, Any, bool]) -> bool:
    """Await a release, delaying the caller's cancellation until it has completed."""
    task = asyncio.ensure_future(releasing)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        if not task.cancelled():
            task.exception()
        raise


def _fields(outcome: Outcome) -> dict[str, Any]:
    """Return the fields of a successful response, or an empty dict for any other outcome."""
    if isinstance(outcome, Answer) and outcome.status < 300 and isinstance(outcome.value, dict):
        return outcome.value
    return {}


def _future() -> tuple[asyncio.Future[None], Callable[[], None]]:
    """Return a future and a function that resolves it unless it was cancelled."""
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def end() -> None:
        if not future.done():
            future.set_result(None)

    return future, end
