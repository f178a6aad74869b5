"""Acquire and release for threads, which wait while the client's event loop does the work."""

from __future__ import annotations

import asyncio

from raftcoord.client.locks.fast_path import FastAcquire, FastRelease, release_unconfirmed
from raftcoord.client.locks.locker import Locker
from raftcoord.client.locks.registry import HeldLock
from raftcoord.client.locks.unconfirmed import SWEEPER_ITERATIONS, pass_iterations
from raftcoord.client.locks.waits import PendingWaits, cancelled_error
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime.background import Job
from raftcoord.client.transport.stream import trace_headers


class AcquireJob(Job[HeldLock]):
    """A blocking acquire, which `waits` can interrupt. See `Locker.acquire` for the arguments."""

    def __init__(
        self,
        locker: Locker,
        spec: LockSpec,
        owner: str,
        wait: float,
        key: object,
        waits: PendingWaits,
    ) -> None:
        super().__init__()
        self.loop: asyncio.AbstractEventLoop
        self.is_wait = wait > 0
        self._locker = locker
        self._args = spec, owner, wait, key
        self._waits = waits
        self._is_interrupted = False
        self._fast = FastAcquire(locker, self._args, trace_headers(), self._ended)

    def start(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._waits.add(self)
        if not self._fast.send():
            self.run(self._locker.acquire(*self._args), self._undo_acquire)

    def _ended(self) -> None:
        if self._fast.held is None:
            self.run(self._fast.finish(), self._undo_acquire)
        else:
            self.succeed(self._fast.held)

    async def _undo_acquire(self, held: HeldLock) -> None:
        await self._locker.release(held, self._args[-1])

    def _end(self) -> None:
        self._waits.discard(self)
        super()._end()

    def interrupt(self) -> None:
        """See `Wait`."""
        self._is_interrupted = True
        self.stop()

    def _stopped(self) -> None:
        if self._is_interrupted:
            self.fail(cancelled_error(self._args[0].names[0]))
        else:
            super()._stopped()

    def cancel(self) -> None:
        if self._task is None:
            self.is_cancelled = True
            self._fast.cancel()
        else:
            super().cancel()


class ReleaseJob(Job[bool]):
    """A blocking `Locker.release`, which continues if its thread is interrupted."""

    def __init__(self, locker: Locker, held: HeldLock, key: object) -> None:
        super().__init__()
        self._locker = locker
        self._held = held
        self._key = key
        self._fast = FastRelease(locker, held, key, trace_headers(), self._ended)

    def start(self) -> None:
        if not self._fast.send():
            self.run(self._locker.release(self._held, self._key))

    def _ended(self) -> None:
        if self._fast.is_released:
            self.succeed(self._fast.was_held)
        else:
            self.run(self._fast.finish())

    def cancel(self) -> None:
        """Do nothing: the lock must still be released."""


class UnconfirmedReleaseJob(Job[None]):
    """A release that ends once an open connection has written it; see `unconfirmed`.

    Jobs start in order, so later acquires find it even if no thread waits for it.
    """

    def __init__(self, locker: Locker, held: HeldLock, key: object) -> None:
        super().__init__()
        self._args = locker, held, key, trace_headers()

    def start(self) -> None:
        if release_unconfirmed(*self._args):
            # Behind the stream's writer, which is already scheduled. This loop is never uvloop.
            asyncio.get_running_loop().call_soon(self.succeed, None)
        else:
            self.run(pass_iterations(SWEEPER_ITERATIONS))
