"""The keys that end with a client's sessions.

The keys share no session with locks: the client gives those up during a long outage, but a key
has to stay for as long as the cluster keeps it. Each key is a resource of its lease, so the session
is not closed as idle, and a full session is followed by another.

If a session is lost, the client tells the program and does not write the keys again: the cluster
does not say whether a key ended with its session or was deleted just before.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import quote
from weakref import ref

from raftcoord.client.errors import Misused
from raftcoord.client.leases import Lease, LeaseManager, Submitter, send_keepalive
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import OutcomeUnknown, RaftcoordError, SessionGone

CHECK_INTERVAL = 30.0
"""Seconds between checks for keys that other clients have deleted or replaced."""
KEYS_LOGGED: Final = 5
_log = logging.getLogger("raftcoord.client")

Notify = Callable[[str], object]
"""Called in the background thread with a key that was lost. It must not block."""


class _Holding(NamedTuple):
    """A key in a session.

    Attributes:
        version: version of the put, or 0 if its outcome is unknown.
        client: keeps the garbage collector from closing the client, which would delete the key.
    """

    lease: Lease
    resource: object
    version: int
    notify: Notify | None
    client: object


class EphemeralKeys:
    """The ephemeral keys of one client. Any event loop can use it.

    Args:
        connection: the background thread's connection.
        leases: sessions for these keys alone, which resume after an outage.
        client: object to keep alive while there are keys.
    """

    def __init__(
        self,
        background: Submitter,
        connection: ClusterConnection,
        leases: LeaseManager,
        client: object,
    ) -> None:
        self._client = ref(client)
        self._background = background
        self._connection = connection
        self._leases = leases
        self._lock = threading.Lock()
        # A key has several holdings after a put in another session whose outcome is unknown.
        self._held: dict[str, tuple[_Holding, ...]] = {}
        self._ending: set[Lease] = set()
        self._is_checking = False

    async def put(
        self,
        key: str,
        ttl: float,
        write: Callable[[int], Coroutine[Any, Any, int]],
        notify: Notify | None,
    ) -> int:
        """Write a key in a session with this TTL, and return the key's version.

        Args:
            write: sends the put for a session id, and returns the version.
        """
        client = self._client()
        while True:
            resource = object()
            lease = await self._leases.get(ttl, resource)
            try:
                version = await write(lease.id)
            except SessionGone:
                lease.end("the cluster ended its session")
            except (OutcomeUnknown, asyncio.CancelledError):  # the key may exist
                self._hold(key, _Holding(lease, object(), 0, notify, client), resource)
                raise
            else:
                self._hold(key, _Holding(lease, object(), version, notify, client), resource)
                return version
            finally:
                lease.detach(resource)

    def _hold(self, key: str, holding: _Holding, pending: object) -> None:
        """Record a put, unless a later one is known. It takes over the place of `pending`."""
        lease = holding.lease
        with self._lock:
            formers = self._held.get(key, ())
            rivals = [one for one in formers if holding.version or one.lease is lease]
            if any(one.version >= holding.version and not one.lease.end_reason for one in rivals):
                return
            self._held[key] = (*formers, holding)
            is_alive = lease.transfer(pending, holding.resource, lambda _: self._lose(lease))
            was_checking, self._is_checking = self._is_checking, True
        self._remove(key, lambda one: one in rivals)
        if not is_alive:
            self._lose(lease)
        if not was_checking:
            self._submit(self._check_regularly())

    def forget(self, key: str, version: int) -> None:
        """Free the place of a key that had left its session at this version."""
        self._remove(key, lambda holding: holding.version <= version)

    def _remove(self, key: str, is_over: Callable[[_Holding], bool]) -> list[_Holding]:
        """Remove some holdings of a key, free their places, and return them."""
        with self._lock:
            holdings = self._held.get(key, ())
            removed = [one for one in holdings if is_over(one)]
            self._held[key] = tuple([one for one in holdings if one not in removed])
            if not self._held[key]:
                del self._held[key]
        for holding in removed:
            holding.lease.detach(holding.resource)
        return removed

    def forget_prefix(self, prefix: str, version: int) -> None:
        """Do the same as `forget` for all keys with a prefix."""
        for key in self._held.copy():
            if key.startswith(prefix):
                self.forget(key, version)

    def _submit(self, work: Coroutine[Any, Any, None]) -> None:
        with suppress(Misused):  # the client is closed, and so are its sessions
            self._background.submit(work)

    # Keys that other clients have changed.

    async def _check_regularly(self) -> None:
        """Forget the keys that have left their session, or their places would pile up."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            for key, holdings in self._held.copy().items():
                for holding in holdings:
                    with suppress(RaftcoordError):
                        async with self._connection.deadlines.exempt():
                            await self._check(key, holding)

    async def _check(self, key: str, holding: _Holding) -> None:
        lease = holding.lease
        target = f"/v1/keys?prefix={quote(key, safe='')}&limit=1&values=false"
        page = (await self._connection.request("GET", target)).value
        if not any(one["key"] == key and one.get("session") == lease.id for one in page["keys"]):
            # This raises if the key ended with its session, which `_report_loss` has to report.
            await send_keepalive(self._connection, lease)
            was_held = self._remove(key, lambda one: one is holding)  # unless a put has moved it
            if was_held and holding.version:
                _log.warning("another client has deleted or replaced the ephemeral key %s", key)

    # Lost sessions.

    def _lose(self, lease: Lease) -> None:
        with self._lock:
            if self._leases.is_closed or lease in self._ending:
                return
            self._ending.add(lease)
            keys = self._keys_of(lease)
        _log.warning(
            "%d ephemeral keys have ended with session %d, because %s: %s",
            *(len(keys), lease.id, lease.end_reason, ", ".join(keys[:KEYS_LOGGED])),
        )
        self._submit(self._report_loss(lease))

    async def _report_loss(self, lease: Lease) -> None:
        """Notify the program once the keys are gone, so that a callback can write its key again.

        The keys of an expired session stay until the cluster has collected or closed the session.
        """
        await self._leases.close_after_outage(lease.id)
        with self._lock:
            self._ending.discard(lease)
            keys = self._keys_of(lease)
        for key in keys:
            for holding in self._remove(key, lambda one: one.lease is lease):
                if holding.notify is not None and not self._leases.is_closed:
                    holding.notify(key)

    def _keys_of(self, lease: Lease) -> list[str]:
        return [key for key, held in self._held.items() if any(one.lease is lease for one in held)]
