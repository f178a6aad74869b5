"""Watches of the blocking client."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Self

from raftcoord.client.core import Core
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, Watching


class Watch(Handle):
    """Iterator over changes in the cluster. It ends when `close` is called.

    Example:
        for change in client.watch("locks/"):
            print(change.kind, change.path)
    """

    def __init__(self, core: Core, prefix: str, since: int | None) -> None:
        self._core = core

        async def made() -> Watching:
            return Watching(core.caller, prefix, since)

        self._watching = core.background.run(made())

    def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        self._core.background.run(self._watching.ready())
        return self

    def __iter__(self) -> Iterator[Change]:
        return self

    def __next__(self) -> Change:
        change = self._core.background.run(self._watching.next())
        if change is None:
            raise StopIteration
        return change

    def close(self) -> None:
        """Stop watching and end the iteration."""
        self._core.background.run(self._watching.close())
