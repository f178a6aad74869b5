"""The session by which `raftcoord workers` and the console know of a worker, even an idle one.

It holds nothing, and a session needs no permission. Its loss affects only that list, so no error
here stops the worker. `raftcoord.server.operations.workers` reads its `meta`. That cannot change,
so the worker replaces the session when a relay begins or ceases to fail. The `meta` has no error
text, which might quote a secret that the worker does not recognize.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import deepcopy
from typing import Any, Final

from raftcoord import __version__
from raftcoord.client import AsyncClient, Client, Poller, Saga
from raftcoord.client.extensions import (
    connection_in_background,
    owner_prefix,
    run_in_background,
    settings_of,
    start_in_background,
)
from raftcoord.client.pollers.poller import name_of
from raftcoord.client.runtime.environment import REAL
from raftcoord.client.sagas.steps import prefix_of
from raftcoord.commands import bounds
from raftcoord.errors import RaftcoordError, UnknownSession

TTL: Final = 20.0
"""Seconds for which a dead worker stays in the list. It is marked for the second half of them."""
RENEWAL_INTERVAL: Final = TTL / 4
LABEL_LENGTH: Final = 80
"""Characters of a failing relay's label in the list."""
CLOSE_TIMEOUT: Final = 1.0
"""Seconds by which an outage may delay the worker's exit."""
_log: Final = logging.getLogger("raftcoord.sagas")


@contextmanager
def announced(
    client: Client,
    other: AsyncClient | None,
    declared: Sequence[Saga | Poller],
    concurrency: int,
    failing_relays: Callable[[], list[str]],
) -> Iterator[None]:
    """Keep this process in the list of workers during a block.

    Args:
        client: renews the session in its background thread.
        other: the process's second client, if it has one.
        failing_relays: returns their labels.
    """
    worker: dict[str, Any] = {
        "version": __version__,
        "concurrency": concurrency,
        "clients": [owner_prefix(each) for each in (client, other) if each is not None],
        "sagas": [prefix_of(each) for each in declared if isinstance(each, Saga)],
        "pollers": [name_of(each) for each in declared if isinstance(each, Poller)],
        "omitted": 0,
    }
    host, pid = REAL.process()
    meta = {"host": host, "pid": pid, "worker": worker}
    if name := settings_of(client).name:
        meta["name"] = name
    session = _Session(client, lambda: _fitted(meta, failing_relays()))
    renewing = start_in_background(client, session.keep_open())
    try:
        yield
    finally:
        renewing.cancel()
        with suppress(RaftcoordError, TimeoutError):  # the session will expire
            run_in_background(client, session.close())


def _fitted(meta: dict[str, Any], failing_relays: list[str]) -> dict[str, Any]:
    """Return the meta with the failing relays, and with as many names as fit."""
    meta = deepcopy(meta)
    worker = meta["worker"]
    failing = worker["failing_relays"] = [label[:LABEL_LENGTH] for label in failing_relays]
    while bounds.meta_problem(meta) and (names := max(worker["sagas"], worker["pollers"], key=len)):
        names.pop()
        worker["omitted"] += 1
    while bounds.meta_problem(meta) and len(failing) > 1:
        failing.pop()
    return meta


class _Session:
    """A session that is opened again after its end. Its methods run in the background thread."""

    def __init__(self, client: Client, meta: Callable[[], dict[str, Any]]) -> None:
        self._connection = connection_in_background(client)
        self._meta = meta
        self._published: dict[str, Any] | None = None
        self._path: str | None = None

    async def keep_open(self) -> None:
        while True:
            try:
                await self._open_or_renew()
            except UnknownSession:
                self._path = None
                continue
            except RaftcoordError as error:
                _log.info("the list of workers may lack this one; retrying: %s", error)
            await asyncio.sleep(RENEWAL_INTERVAL)

    async def _open_or_renew(self) -> None:
        request = self._connection.request
        former = self._path
        # Also before a replacement, which a full cluster may reject.
        if former is not None:
            await request("POST", f"{former}/keepalive", repeatable=True, traffic=None)
        meta = self._meta()
        if former is None or meta != self._published:
            body = {"ttl": TTL, "meta": meta}
            response = await request("POST", "/v1/sessions", body, repeatable=True, traffic=None)
            self._path = f"/v1/sessions/{response.value['id']}"
            self._published = meta
            if former is not None:
                with suppress(UnknownSession):
                    await request("DELETE", former, key=False, traffic=None)

    async def close(self) -> None:
        if self._path is not None:
            async with asyncio.timeout(CLOSE_TIMEOUT):
                await self._connection.request("DELETE", self._path, key=False, traffic=None)
