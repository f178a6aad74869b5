"""Watches of the blocking client."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic, Self, TypeVar

from raftcoord.client.core import Core
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, EventSource, WatchStream

T = TypeVar("T")


class BaseWatch(Handle, Generic[T]):
    """Iterator over the changes of a source that runs in the background thread."""

    def __init__(self, core: Core, stream: EventSource[T]) -> None:
        self._core = core
        self._stream = stream

    def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        self._core.background.run(self._stream.ready())
        return self

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        change = self._core.background.run(self._stream.next())
        if change is None:
            raise StopIteration
        return change

    def close(self) -> None:
        """Stop watching and end the iteration."""
        self._core.background.run(self._stream.close())


class Watch(BaseWatch[Change]):
    """Iterator over changes in the cluster. It ends when `close` is called.

    Each client watches at a random node, and tries the others if that one is at its limit.

    Example:
        for change in client.watch("locks/"):
            print(change.kind, change.path)
    """

    def __init__(self, core: Core, prefix: str, since: int | None, *, exact: bool = False) -> None:
        async def create() -> WatchStream:
            return WatchStream(core.connection, prefix, since, exact=exact)

        super().__init__(core, core.background.run(create()))
