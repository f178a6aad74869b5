"""Watches of the asyncio client."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Generic, Self, TypeVar

from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.options import Duration
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, EventSource, parse_timeout

T = TypeVar("T")


class BaseAsyncWatch(Handle, Generic[T]):
    """Asynchronous iterator over the changes of a source that runs in the caller's event loop."""

    def __init__(
        self, binding: LoopBinding, stream: EventSource[T], timeout: Duration | None
    ) -> None:
        self._binding = binding
        self._stream = stream
        self._timeout = parse_timeout(timeout)
        self._cancel_when_dropped(stream.open_task)

    def _label(self) -> str:
        return repr(self._stream.prefix)

    async def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        await self._stream.ready()
        return self

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        change = await self._stream.next(self._timeout)
        if change is None:
            raise StopAsyncIteration
        return change

    async def close(self) -> None:
        """Stop watching. The iteration ends after the changes that have already arrived."""
        await self._stream.close()

    async def __aenter__(self) -> Self:
        """Establish the watch as `ready` does, and close it at the end of the block."""
        try:
            return await self.ready()
        except BaseException:
            await self.close()
            raise

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class AsyncWatch(BaseAsyncWatch[Change]):
    """Asynchronous iterator over changes in the cluster. It ends with `close` or the event loop.

    Example:
        async with client.watch("locks/") as watch:
            async for change in watch:
                print(change.kind, change.path)

    At 10,000 unread changes or 16 MiB, a watch pauses until its reader has caught up.
    """
