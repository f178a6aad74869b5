"""Requests that wait for a transaction's decision."""

import asyncio

from raftcoord.server.flow.shared_limit import SharedLimit, too_many_waiters


class DecisionWaiters:
    """Requests waiting for a transaction's decision, each with one of the `places`."""

    def __init__(self, limit: int) -> None:
        self.places = SharedLimit(limit)
        self._waits: dict[str, list[asyncio.Future[None]]] = {}

    def __len__(self) -> int:
        return self.places.used

    async def wait(self, transaction: int, seconds: float, identity: str) -> None:
        """Wait until the transaction may have been decided, for at most `seconds`.

        Raises:
            Overloaded: too many requests are waiting.
        """
        if not self.places.take(identity):
            raise too_many_waiters()
        key = str(transaction)
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waits.setdefault(key, []).append(future)
        try:
            async with asyncio.timeout(seconds):
                await future
        except TimeoutError:
            return
        finally:
            self.places.release(identity)
            waiting = self._waits.get(key)
            if waiting is not None and future in waiting:
                waiting.remove(future)
                if not waiting:
                    del self._waits[key]

    def decided(self, key: str) -> None:
        """Wake the waiters of a transaction."""
        for future in self._waits.pop(key, ()):
            if not future.done():
                future.set_result(None)

    def wake_all(self) -> None:
        """Wake all waiters so that they read the state again."""
        for key in list(self._waits):
            self.decided(key)
