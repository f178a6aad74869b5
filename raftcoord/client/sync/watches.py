"""Watches of the blocking client."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Self

from raftcoord.client.core import Core
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, WatchStream


class Watch(Handle):
    """Iterator over changes in the cluster. It ends when `close` is called.

    Example:
        for change in client.watch("locks/"):
            print(change.kind, change.path)
    """

    def __init__(self, core: Core, prefix: str, since: int | None) -> None:
        self._core = core

        async def create() -> WatchStream:
            return WatchStream(core.connection, prefix, since)

        self._stream = core.background.run(create())

    def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        self._core.background.run(self._stream.ready())
        return self

    def __iter__(self) -> Iterator[Change]:
        return self

    def __next__(self) -> Change:
        change = self._core.background.run(self._stream.next())
        if change is None:
            raise StopIteration
        return change

    def close(self) -> None:
        """Stop watching and end the iteration."""
        self._core.background.run(self._stream.close())
