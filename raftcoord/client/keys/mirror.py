"""The mapping through which a program reads a `Replica`. A forked child gets its own replica."""

from __future__ import annotations

import logging
import os
from abc import abstractmethod
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any

from raftcoord.client.errors import Misused
from raftcoord.client.keys.replica import Replica
from raftcoord.client.keys.values import KeyChange
from raftcoord.client.runtime.clock import now
from raftcoord.client.runtime.handles import Handle
from raftcoord.shared import arguments

OnChange = Callable[[list[KeyChange]], object]
_log = logging.getLogger("raftcoord.client")


class BaseMirror(Handle, Mapping[str, Any]):
    """The reading side of `Mirror` and `AsyncMirror`.

    No read sends a request or waits for one, except the first in a forked child.
    """

    def __init__(self, prefix: str, on_change: OnChange | None) -> None:
        self._prefix = arguments.name("prefix", prefix)
        self._on_change = on_change
        self._opened: Replica | None = None
        self._in_children: dict[int, Replica] = {}
        self._is_closing = False

    @abstractmethod
    def _start_reporting(self, replica: Replica, on_change: OnChange) -> None:
        """Start passing the replica's changes to the callback, until the replica is closed."""

    @abstractmethod
    def _new_replica(self) -> Replica:
        """Return an unopened replica for the client's background thread in this process."""

    def _adopt(self, replica: Replica) -> None:
        """Serve reads from a replica that has been opened."""
        self._opened = replica
        self._cancel_when_dropped(replica.open_task)
        if self._on_change is not None and not replica.is_closed:
            self._start_reporting(replica, self._on_change)

    @property
    def _replica(self) -> Replica:
        opened = self._opened
        if opened is None:
            text = "the mirror is not open yet: use `async with keys.mirror(...)`, or await it"
            raise Misused(text, reason="not-begun")
        return opened if opened.background.is_own_process else self._reopen(opened)

    def _reopen(self, inherited: Replica) -> Replica:
        """Return the replica of this forked child: only the parent's thread updates the parent's.

        Threads agree through `setdefault`, because a mutex might have been held at the fork.
        """
        new = self._new_replica()
        new.inherit(inherited)
        new.is_closed = inherited.is_closed or self._is_closing
        replica = self._in_children.setdefault(os.getpid(), new)
        try:
            if not replica.is_closed:
                replica.background.run(replica.resume())
        except Misused:  # the client is closed
            replica.is_closed = True
        finally:
            if replica is new:
                self._adopt(replica)
        return replica

    def _begin_close(self) -> Replica | None:
        """Return the replica that `close` has to stop, if any. A forked child opens none for it."""
        if self._opened is None:
            return None
        self._is_closing = True
        return None if (replica := self._replica).is_closed else replica

    def _check_open(self) -> None:
        """Raise Misused if the mirror is closed: a block would see frozen contents."""
        if self._replica.is_closed:
            raise Misused(
                "the mirror is closed; open a new one with keys.mirror()", reason="closed"
            )

    def _label(self) -> str:
        return repr(self._prefix)

    def _log_failure(self) -> None:
        _log.exception("on_change of the mirror of %r failed", self._prefix)

    @property
    def version(self) -> int:
        """The version of the store that the mirror shows."""
        return self._replica.version

    @property
    def age(self) -> float:
        """The seconds since a node confirmed that the mirror is current; normally up to 2."""
        return now() - self._replica.confirmed_at

    @property
    def is_stale(self) -> bool:
        """Whether the mirror is disconnected, catching up, closed, or unconfirmed for 5 s."""
        return self._replica.is_stale

    def snapshot(self) -> dict[str, Any]:
        """Return all keys and values at one version, sorted by key."""
        replica = self._replica
        with replica.lock:
            latest = replica.latest.copy()
        return {key: latest[key].value for key in sorted(latest)}

    def __getitem__(self, key: str) -> Any:
        replica = self._replica
        with replica.lock:
            return replica.latest[key].value

    def __len__(self) -> int:
        replica = self._replica
        with replica.lock:
            return len(replica.latest)

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def keys(self) -> KeysView[str]:
        """Return the keys of a `snapshot`."""
        return self.snapshot().keys()

    def values(self) -> ValuesView[Any]:
        """Return the values of a `snapshot`."""
        return self.snapshot().values()

    def items(self) -> ItemsView[str, Any]:
        """Return the items of a `snapshot`."""
        return self.snapshot().items()
