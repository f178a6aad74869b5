"""Watches of the asyncio client."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Self

from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, WatchStream


class AsyncWatch(Handle):
    """Asynchronous iterator over changes in the cluster. It ends with `close` or the event loop.

    Example:
        async for change in client.watch("locks/"):
            print(change.kind, change.path)
    """

    def __init__(self, stream: WatchStream) -> None:
        self._stream = stream

    async def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        await self._stream.ready()
        return self

    def __aiter__(self) -> AsyncIterator[Change]:
        return self

    async def __anext__(self) -> Change:
        change = await self._stream.next()
        if change is None:
            raise StopAsyncIteration
        return change

    async def close(self) -> None:
        """Stop watching and end the iteration."""
        await self._stream.close()
