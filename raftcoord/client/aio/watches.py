"""Watches of the asyncio client."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Generic, Self, TypeVar

from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, EventSource

T = TypeVar("T")


class BaseAsyncWatch(Handle, Generic[T]):
    """Asynchronous iterator over the changes of a source that runs in the caller's event loop."""

    def __init__(self, stream: EventSource[T]) -> None:
        self._stream = stream

    async def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        await self._stream.ready()
        return self

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        change = await self._stream.next()
        if change is None:
            raise StopAsyncIteration
        return change

    async def close(self) -> None:
        """Stop watching and end the iteration."""
        await self._stream.close()


class AsyncWatch(BaseAsyncWatch[Change]):
    """Asynchronous iterator over changes in the cluster. It ends with `close` or the event loop.

    Example:
        async for change in client.watch("locks/"):
            print(change.kind, change.path)
    """
