"""Watches of the blocking client."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import repeat
from time import monotonic
from typing import Generic, Self, TypeVar

from raftcoord.client.backlog import Loan
from raftcoord.client.core import Core
from raftcoord.client.errors import Misused
from raftcoord.client.options import Duration
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, EventSource, parse_timeout

T = TypeVar("T")
U = TypeVar("U")


class BaseWatch(Handle, Generic[T]):
    """Iterator over the changes of a source that runs in the background thread."""

    def __init__(self, core: Core, stream: EventSource[T], timeout: Duration | None) -> None:
        self._core = core
        self._stream = stream
        self._timeout = parse_timeout(timeout)
        self._singles: Loan[T, T] = Loan(lambda changes: zip(changes, repeat(1)))
        self._cancel_when_dropped(stream.open_task)

    def _label(self) -> str:
        return repr(self._stream.prefix)

    def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        self._core.background.run(self._stream.ready())
        return self

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        return self._read(self._singles)

    def _read(self, loan: Loan[T, U]) -> U:
        """Return the next unit of a loan. Raises StopIteration after `close` and the last one."""
        background = self._core.background
        if background.allows_shortcuts:
            try:
                return loan.take()
            except IndexError:
                pass
        began = monotonic()
        while background.wait(self._stream.lend(loan, self._timeout, waited=monotonic() - began)):
            try:
                return loan.take()
            except IndexError:  # another thread was faster
                pass
        raise StopIteration

    def close(self) -> None:
        """Stop watching. The iteration ends after the changes that have already arrived."""
        with suppress(Misused):  # the client is closed, or the watch belongs to the parent
            self._core.background.run(self._stream.close())

    def __enter__(self) -> Self:
        """Establish the watch as `ready` does, and close it at the end of the block."""
        try:
            return self.ready()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *error: object) -> None:
        self.close()


class Watch(BaseWatch[Change]):
    """Iterator over changes in the cluster. It ends when `close` is called.

    Each client watches at a random node, and tries the others if that one is at its limit.

    Example:
        with client.watch("locks/") as watch:
            for change in watch:
                print(change.kind, change.path)

    At 10,000 unread changes or 16 MiB, a watch pauses until its reader has caught up.
    """
