"""The components that `Client` and `AsyncClient` share."""

from __future__ import annotations

import os
from collections.abc import Iterable
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeout
from contextlib import suppress
from threading import TIMEOUT_MAX
from typing import Any, Final
from weakref import finalize

from raftcoord.client.leases import LeaseManager
from raftcoord.client.locks.locker import Locker
from raftcoord.client.locks.owners import OwnerNames, parse_client_name, process_meta
from raftcoord.client.locks.registry import LockRegistry
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.rings.cache import RingCache
from raftcoord.client.runtime import exits
from raftcoord.client.runtime.background import Background
from raftcoord.client.transport.addresses import (
    CREDENTIAL,
    DEFAULT,
    NODES,
    ReloadingTls,
    check_credential,
    parse_addresses,
)
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import Response
from raftcoord.errors import RaftcoordError

CLOSE_GRACE: Final = 1.5
"""Seconds that `close` may take in addition to the retry timeout."""


class Core:
    """Connections, sessions, lock registry and background thread of one client.

    See `Client` for the arguments. Raises Malformed.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] | None,
        retry_timeout: float,
        ca: str | os.PathLike[str] | None = None,
        credential: str | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        name: str | None = None,
    ):
        self.urls = parse_addresses(
            os.environ.get(NODES) or DEFAULT if addresses is None else addresses
        )
        self.retry_timeout = retry_timeout
        self.ca, self.cert, self.key = ca, cert, key
        self._tls = ReloadingTls(ca, self.urls, cert, key)
        self.credential = check_credential(credential or os.environ.get(CREDENTIAL))
        self.name = parse_client_name(name)
        self.owners = OwnerNames.for_client(self.name)
        self.registry = LockRegistry()
        self.background = Background()
        self.connection = self.new_connection()
        self.leases = LeaseManager(self.background, self.connection, process_meta(self.name))
        self.sweeper = Sweeper(self.connection, self.registry, self.background.submit)
        self.locker = self.locker_for(self.connection)
        self.leases.verify = self.locker.verify
        self._rings: dict[str, RingCache] = {}
        self._in_children: dict[int, Core] = {}
        exits.add(self)
        # Stop the thread when the client and all its objects have been garbage-collected.
        dropped = finalize(
            self, _close_later, self.background, self.leases, self.connection, self._rings
        )
        dropped.atexit = False  # `exits` handles interpreter exit

    def for_process(self) -> Core:
        """Return the core of the current process. A forked child gets a new one.

        The child has none of the parent's threads and must not use its connections or sessions.
        """
        if self.background.is_own_process or self.background.is_closed:
            return self
        process = os.getpid()
        if process not in self._in_children:
            other = Core(
                self.urls,
                self.retry_timeout,
                self.ca,
                self.credential,
                self.cert,
                self.key,
                self.name,
            )
            self._in_children.setdefault(process, other)
        return self._in_children[process]

    def new_connection(self) -> ClusterConnection:
        """Create a cluster connection for one event loop."""
        return ClusterConnection(
            self.urls, self.retry_timeout, tls=self._tls, credential=self.credential
        )

    def locker_for(self, connection: ClusterConnection) -> Locker:
        """Create a locker for the event loop of this connection."""
        return Locker(connection, self.owners, self.leases, self.registry, self.sweeper)

    def request(self, method: str, target: str, body: Any = None, **options: Any) -> Response:
        """Run `ClusterConnection.request` and block until it returns."""
        return self.background.run(self.connection.request(method, target, body, **options))

    def ring(self, name: str) -> RingCache:
        """Return the cache of a ring, which all its `Ring` objects share."""
        return self._rings.setdefault(name, RingCache(self.connection, name))

    def close(self) -> None:
        """Release everything and stop the thread. Further calls do nothing."""
        if self.background.is_running:
            limit = min(CLOSE_GRACE + self.retry_timeout, TIMEOUT_MAX)
            with suppress(RaftcoordError, FutureTimeout):
                self.background.submit(_close(*self._parts())).result(limit)
        self.background.stop()

    def _parts(self) -> tuple[LeaseManager, ClusterConnection, dict[str, RingCache]]:
        return self.leases, self.connection, self._rings

    def release_at_exit(self) -> Future[None] | None:
        """See `exits.Holder`."""

        async def release() -> None:
            self.background.end_with_process()
            await self.leases.close()

        return self.background.submit(release()) if self.background.is_running else None


class Forkable:
    """Mixin for objects that a forked child can keep using, because they only hold names.

    Grants, members, transactions and watches are different: they belong to the process that created
    them.
    """

    _original_core: Core

    @property
    def _core(self) -> Core:
        return self._original_core.for_process()

    @_core.setter
    def _core(self, core: Core) -> None:
        self._original_core = core


def _forget_rings() -> None:
    """Make a forked child reload its rings: the thread that updates them is the parent's."""
    for core in exits.holders():
        if isinstance(core, Core):
            for ring in core._rings.values():
                ring.snapshot = None


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=_forget_rings)


async def _close(
    leases: LeaseManager, connection: ClusterConnection, rings: dict[str, RingCache]
) -> None:
    for ring in rings.values():
        await ring.close()
    await leases.close()
    await connection.close()


def _close_later(
    background: Background,
    leases: LeaseManager,
    connection: ClusterConnection,
    rings: dict[str, RingCache],
) -> None:
    """Close a client without blocking: the garbage collector may call this in any thread."""
    if background.is_running:
        with suppress(RaftcoordError):
            closed = background.submit(_close(leases, connection, rings))
            closed.add_done_callback(lambda _: background.stop())
