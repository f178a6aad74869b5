"""Acquire and release for threads, which wait while the client's event loop does the work."""

from __future__ import annotations

import asyncio

from raftcoord.client.locks.fast_path import FastAcquire, FastRelease
from raftcoord.client.locks.locker import Locker
from raftcoord.client.locks.registry import Held
from raftcoord.client.locks.waits import Waits, called_off
from raftcoord.client.options import Terms
from raftcoord.client.runtime.background import Job
from raftcoord.client.transport.stream import passed_on


class AcquireJob(Job[Held]):
    """A blocking acquire, which `waits` can interrupt. See `Locker.acquire` for the arguments."""

    def __init__(
        self, locker: Locker, terms: Terms, owner: str, wait: float, key: object, waits: Waits
    ) -> None:
        super().__init__()
        self.loop: asyncio.AbstractEventLoop
        self._locker = locker
        self._args = terms, owner, wait, key
        self._waits = waits
        self._is_called_off = False
        self._fast = FastAcquire(locker, self._args, passed_on(), self._ended)

    def start(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._waits.add(self)
        if not self._fast.send():
            self.run(self._locker.acquire(*self._args), self._give_back)

    def _ended(self) -> None:
        if self._fast.held is None:
            self.run(self._fast.finish(), self._give_back)
        else:
            self.succeed(self._fast.held)

    async def _give_back(self, held: Held) -> None:
        await self._locker.release(held, self._args[-1])

    def _end(self) -> None:
        self._waits.discard(self)
        super()._end()

    def call_off(self) -> None:
        """See `Wait`."""
        if self._is_over:
            return
        self._is_called_off = True
        self.cancel()
        if self._task is None:
            self._stopped()

    def _stopped(self) -> None:
        if self._is_called_off:
            self.fail(called_off(self._args[0].names[0]))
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

    def __init__(self, locker: Locker, held: Held, key: object) -> None:
        super().__init__()
        self._locker = locker
        self._held = held
        self._key = key
        self._fast = FastRelease(locker, held, key, passed_on(), self._ended)

    def start(self) -> None:
        if not self._fast.send():
            self.run(self._locker.release(self._held, self._key))

    def _ended(self) -> None:
        if self._fast.is_released:
            self.succeed(self._fast.kept)
        else:
            self.run(self._fast.finish())

    def cancel(self) -> None:
        """Do nothing: the lock must still be released."""
