"""The components that `Client` and `AsyncClient` share."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable
from concurrent.futures import Future
from concurrent.futures import TimeoutError as NotInTime
from contextlib import suppress
from datetime import timedelta
from threading import TIMEOUT_MAX
from typing import Any, Final
from weakref import finalize

from raftcoord.arguments import seconds
from raftcoord.client.leases import Leases
from raftcoord.client.locks.locker import Locker
from raftcoord.client.locks.owners import Agents, where
from raftcoord.client.locks.registry import Book
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.rings.cache import Followed
from raftcoord.client.runtime import exits
from raftcoord.client.runtime.background import Background
from raftcoord.client.transport.addresses import CREDENTIAL, DEFAULT, NODES, Trust, checked, urls_of
from raftcoord.client.transport.cluster import Caller
from raftcoord.client.transport.stream import Answer
from raftcoord.errors import RaftcoordError

PATIENCE: Final = 10.0
"""Default seconds to keep retrying while the cluster cannot serve a request."""
LAST_WORD: Final = 1.5
"""Seconds that `close` may take in addition to the retry timeout."""


class Core:
    """Connections, sessions, lock registry and background thread of one client.

    See `Client` for the arguments. Raises Malformed.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] | None,
        patience: float | timedelta = PATIENCE,
        ca: str | os.PathLike[str] | None = None,
        credential: str | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
    ):
        self.urls = urls_of(os.environ.get(NODES) or DEFAULT if addresses is None else addresses)
        self.patience = seconds("patience", patience, positive=True, high=math.inf)
        self.ca, self.cert, self.key = ca, cert, key
        self._tls = Trust(ca, self.urls, cert, key)
        self.credential = checked(credential or os.environ.get(CREDENTIAL))
        self.agents = Agents()
        self.book = Book()
        self.background = Background()
        self.caller = self.new_caller()
        self.leases = Leases(self.background, self.caller, where())
        self.sweeper = Sweeper(self.caller, self.book, self.background.begin)
        self.locker = self.locker_for(self.caller)
        self.leases.verify = self.locker.verify
        self._rings: dict[str, Followed] = {}
        self._in_children: dict[int, Core] = {}
        exits.add(self)
        # Stop the thread when the client and all its objects have been garbage-collected.
        dropped = finalize(self, _end, self.background, self.leases, self.caller, self._rings)
        dropped.atexit = False  # `exits` handles interpreter exit

    def here(self) -> Core:
        """Return the core of the current process. A forked child gets a new one.

        The child has none of the parent's threads and must not use its connections or sessions.
        """
        if self.background.is_ours or self.background.is_closed:
            return self
        process = os.getpid()
        if process not in self._in_children:
            other = Core(self.urls, self.patience, self.ca, self.credential, self.cert, self.key)
            self._in_children.setdefault(process, other)
        return self._in_children[process]

    def new_caller(self) -> Caller:
        """Create a cluster connection for one event loop."""
        return Caller(self.urls, self.patience, tls=self._tls, credential=self.credential)

    def locker_for(self, caller: Caller) -> Locker:
        """Create a locker for the event loop of this connection."""
        return Locker(caller, self.agents, self.leases, self.book, self.sweeper)

    def ask(self, method: str, target: str, body: Any = None, **how: Any) -> Answer:
        """Run `ClusterConnection.request` and block until it returns."""
        return self.background.run(self.caller.ask(method, target, body, **how))

    def ring(self, name: str) -> Followed:
        """Return the cache of a ring, which all its `Ring` objects share."""
        return self._rings.setdefault(name, Followed(self.caller, name))

    def close(self) -> None:
        """Release everything and stop the thread. Further calls do nothing."""
        if self.background.is_begun:
            limit = min(LAST_WORD + self.patience, TIMEOUT_MAX)
            with suppress(RaftcoordError, NotInTime):
                self.background.begin(_close(*self._parts())).result(limit)
        self.background.stop()

    def _parts(self) -> tuple[Leases, Caller, dict[str, Followed]]:
        return self.leases, self.caller, self._rings

    def release_at_exit(self) -> Future[None] | None:
        """See `exits.Holder`."""

        async def release() -> None:
            self.background.end_with_process()
            await self.leases.close()

        return self.background.begin(release()) if self.background.is_begun else None


class Forkable:
    """Mixin for objects that a forked child can keep using, because they only hold names.

    Grants, members, transactions and watches are different: they belong to the process that created
    them.
    """

    _made_with: Core

    @property
    def _core(self) -> Core:
        return self._made_with.here()

    @_core.setter
    def _core(self, core: Core) -> None:
        self._made_with = core


def _forget_rings() -> None:
    """Make a forked child reload its rings: the thread that updates them exists only in the
    parent."""
    for core in exits.holders():
        if isinstance(core, Core):
            for ring in core._rings.values():
                ring.image = None


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=_forget_rings)


async def _close(leases: Leases, caller: Caller, rings: dict[str, Followed]) -> None:
    for ring in rings.values():
        await ring.close()
    await leases.close()
    await caller.close()


def _end(
    background: Background, leases: Leases, caller: Caller, rings: dict[str, Followed]
) -> None:
    """Close a client without blocking: the garbage collector may call this in any thread."""
    if background.is_begun:
        with suppress(RaftcoordError):
            closed = background.begin(_close(leases, caller, rings))
            closed.add_done_callback(lambda _: background.stop())
