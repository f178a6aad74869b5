"""A client, its cluster and their clocks, which a test can stall, stop, restore or replace."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any
from weakref import ref

import pytest

from raftcoord.client import AsyncClient, Client, Unavailable, leases
from raftcoord.client.rings import membership, subscription
from raftcoord.client.runtime import clock
from raftcoord.client.sagas import backoff, worker
from raftcoord.client.transport import retries
from raftcoord.server.gateway import keepalives, read_batcher
from raftcoord.server.gateway.watches import keys as key_watches
from raftcoord.server.operations.leader.duties import founding_payload
from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, Driver, InspectedCluster
from tests.client.transport.helpers import backup_of, found_cluster

TTL = 600
"""Seconds of each lease. Only a jump of the clocks ends it, however slow the machine is."""
SHORT_DELAYS = (
    (leases, "CHECK_INTERVAL"),
    (leases, "RETRY_DELAY"),
    (membership, "RETRY_DELAY"),
    (subscription, "RETRY_DELAY"),
    (retries, "MAX_DELAY"),
    (worker, "POLL"),
    (backoff, "MIN_BACKOFF"),
    (key_watches, "CONFIRM_INTERVAL"),
)


class World(ExitStack):
    """The surroundings of one object. The client's address stays when the cluster is replaced.

    Attributes:
        client: the client under test; None after a test has dropped it.
        operator: another client of the current cluster.
        event_is_over: set when a function of the program that the event has met may return.
    """

    client: Any

    def __init__(self, driver: type[Driver], monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        self.event_is_over = threading.Event()
        self._skipped = 0.0
        for module, name in SHORT_DELAYS:
            monkeypatch.setattr(module, name, 0.02)
        monkeypatch.setattr(keepalives, "DELAY", 0)
        jumping = SimpleNamespace(clock_gettime=lambda _: time.monotonic() + self._skipped)
        monkeypatch.setattr(clock, "time", jumping)
        self._socket = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._found_cluster(1)
        self.driver = driver(self.cluster)
        self.is_async = driver is AsyncDriver

    def _found_cluster(self, random: int, backup: bytes | None = None) -> None:
        self.cluster = self.enter_context(InspectedCluster())
        if backup is not None:
            self.cluster.do(lambda server: found_cluster(server, "restored", backup=backup))
        self.cluster.do(lambda server: server.node.append(founding_payload(random)))
        self.operator = self.enter_context(self.cluster.client())

        def listen(server: Any) -> Any:
            loop = asyncio.get_running_loop()
            listening = loop.create_server(server.http_server, sock=self._socket.dup())
            return asyncio.run_coroutine_threadsafe(listening, loop)

        self._listener = self.cluster.do(listen).result(WAIT_TIMEOUT)
        self.callback(self._stop_listening, self.cluster, self._listener)

    @staticmethod
    def _stop_listening(cluster: InspectedCluster, listener: asyncio.Server) -> None:
        cluster.do(lambda _: listener.close())

    def connect(self) -> None:
        """Create the client. The world refers to it only through `client`."""
        address = f"127.0.0.1:{self._socket.getsockname()[1]}"
        self.client = (AsyncClient if self.is_async else Client)(address)
        core = self.client._binding.core if self.is_async else self.client._core
        self._core, self._connections = ref(core), [core.connection]
        if self.is_async:
            self._connections.append(self.client._binding.connection)
        self.cluster._clients.add(self.client)

    async def disconnect(self) -> None:
        """Close the client, or what is left of it."""
        self.event_is_over.set()
        if self.client is not None:
            await self.driver.call(self.client.close())
            return
        if self.is_async:
            await self._connections[1].close()
        if (core := self._core()) is not None:
            core.close()

    def request(self, method: str, target: str, body: Any = None) -> Any:
        """Send a request as the operator, and return the response's body."""
        return self.operator._core.request(method, target, body).value

    def watches(self) -> int:
        """Return the number of watches at the node."""
        return self.cluster.do(lambda server: len(server.gateway.watches))

    def connections(self) -> int:
        """Return the number of connections to the node."""
        return self.cluster.do(lambda server: len(server.http_server.connections))

    def outlast_leases(self) -> None:
        """Let more than a TTL pass, in steps after which a running client renews."""
        for _ in range(2):
            self.cluster.advance(TTL * 0.6)

    def let_renewal_come(self) -> None:
        """Move the client's clock past its next renewal."""
        self._skipped += TTL / 2

    def stall(self) -> None:
        """Block the client's background thread for longer than the TTL."""
        has_begun, may_end = threading.Event(), threading.Event()

        async def block() -> None:
            has_begun.set()
            may_end.wait(WAIT_TIMEOUT)

        self._core().background.submit(block())
        assert has_begun.wait(WAIT_TIMEOUT)
        self._skipped += TTL + 1
        self.cluster.do(lambda server: server.node.advance((TTL + 1) * 1_000))
        may_end.set()

    async def interrupt_service(self) -> None:
        """Leave the cluster without a leader for longer than the TTL. Its time stands still."""
        for connection in self._connections:
            usual, connection.retry_timeout = connection.retry_timeout, 0.1
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(read_batcher, "READ_TIMEOUT", 0.02)
            self.cluster.stop_leading()
            self.cluster.hang_up()
            self._skipped += TTL + 1
            with pytest.raises(Unavailable):
                await self.driver.call(self.client.keys.get("any"))
        for connection in self._connections:
            connection.retry_timeout = usual
        self.cluster.lead_again()

    def replace_cluster(self, *, from_backup: bool) -> None:
        """Replace the cluster by one restored from its backup, or by an empty one of its name."""
        lost = self.cluster
        self._stop_listening(lost, self._listener)
        self._found_cluster(2_000_000, lost.do(backup_of) if from_backup else None)
        if from_backup:
            self.cluster.advance(TTL)  # the backup's locks and ephemeral keys last one more lease
        self.cluster._clients.add(self.client)
        lost.stop_leading()
        lost.hang_up()
        self.let_renewal_come()
