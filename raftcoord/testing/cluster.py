"""`MemoryCluster`, a stand-in for a real cluster in tests."""

from __future__ import annotations

import asyncio
import os
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, Self, TypeVar

from raftcoord.client import AsyncClient, Client
from raftcoord.client.extensions import ClientSet
from raftcoord.client.sagas.messages import signing_keys
from raftcoord.commands import LEVELS, CloseSession, Envelope, encode
from raftcoord.commands.access import OPERATOR
from raftcoord.errors import Malformed
from raftcoord.machine.levels import raise_level
from raftcoord.server.config.sections import KEYS
from raftcoord.server.connections.binding import require_usable
from raftcoord.shared import arguments, cluster_name
from raftcoord.shared.inputs import unquoted
from raftcoord.testing.server import InMemoryServer
from raftcoord.testing.waits import RealTimeGateway

T = TypeVar("T")
TIMEOUT = 60.0
"""Seconds allowed for any operation on the cluster."""


class MemoryCluster:
    """The real state machine and HTTP server in this process, without disks or peers.

    Cluster time only moves when the test calls `advance`, so leases expire deterministically.
    The `wait` of a call passes in real time, and moves no cluster time.

    Clients accept it despite the RAFTCOORD_CLUSTER_NAME that is set when it starts. A name in
    `cluster=` is checked as usual; this cluster's is `test`.

    Example:
        with MemoryCluster() as cluster, cluster.client() as client:
            grant = client.lock("a", ttl=10).acquire()
            cluster.advance(11)
            assert grant.lost.is_set()

    Args:
        first_token: lowest fencing token and ring version, from 1 to 2^52, like a node's
            `cluster.first_token`. Raise it if your storage remembers an earlier cluster's tokens.

    Attributes:
        address: `host:port` of the HTTP server.
    """

    _server_class = InMemoryServer

    def __init__(self, *, first_token: int = 1) -> None:
        require_usable()
        _check_first_token(first_token)
        exported = unquoted(os.environ.get(cluster_name.VARIABLE, ""))
        self._server = self._server_class(RealTimeGateway, stands_in_for=exported)
        if required := os.environ.get(cluster_name.TEST_RUN):
            self._server.node.cluster = required
        # Without a log entry, so that revisions and tokens count only the test's own requests.
        store = self._server.machine._store
        raise_level(store, LEVELS.highest)
        self._server.machine.founding.skip_tokens(first_token)
        store.commit()
        self._clients = ClientSet()
        self._ready, self._closed = threading.Event(), threading.Event()
        self._stopping = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop
        self._thread = threading.Thread(target=self._run, name="raftcoord-testing", daemon=True)
        self._thread.start()
        if not self._ready.wait(TIMEOUT):
            raise TimeoutError(f"the cluster's thread did not start its server in {TIMEOUT:g} s")
        self.address = self._server.node.address = f"127.0.0.1:{self._server.port}"

    def _run(self) -> None:
        # The server needs bytes. Before Python 3.12, the default loop of Windows gives a bytearray.
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        http_server = self._server.open()
        listener = await self._loop.create_server(http_server, "127.0.0.1", 0)
        self._server.port = listener.sockets[0].getsockname()[1]
        self._ready.set()
        try:
            # Not in an executor: the interpreter joins its threads before `atexit` calls `close`.
            await self._stopping.wait()
        finally:
            listener.close()
            await self._server.disable_callbacks()
            await http_server.shutdown(0.1)
            self._server.gateway.abort()

    def do(self, what: Callable[[InMemoryServer], T]) -> T:
        """Call a function in the server's thread and return its result.

        Args:
            what: called with the `InMemoryServer`.
        """

        async def done() -> T:
            return what(self._server)

        if self._closed.is_set():
            raise RuntimeError("the cluster is closed")
        return asyncio.run_coroutine_threadsafe(done(), self._loop).result(TIMEOUT)

    def client(self, **options: Any) -> Client:
        """Return a `Client` of this cluster.

        Args:
            **options: keyword arguments of `Client`, such as `retry_timeout` or `name`.
                RAFTCOORD_CLUSTER_NAME is ignored.
        """
        options["cluster"] = options.get("cluster") or ""
        client = Client(self.address, **options)
        self._clients.add(client)
        return client

    def async_client(self, **options: Any) -> AsyncClient:
        """Return an `AsyncClient` of this cluster. The options are as in `client`."""
        options["cluster"] = options.get("cluster") or ""
        client = AsyncClient(self.address, **options)
        self._clients.add(client)
        return client

    def enable_callbacks(self, secret: str | bytes | None = None) -> bytes:
        """Allow http:// participants on any port of this machine, and return the signing secret.

        Failed requests are retried in real time; timeouts need `advance`.

        Args:
            secret: the secret that your participants pass to `receive`. Random by default.
        """
        (key,) = signing_keys(secrets.token_hex(32) if secret is None else secret)
        self.do(lambda server: server.enable_callbacks(key))
        return key

    def _renew_leases(self) -> None:
        """Renew all leases now, so that clients notice losses without waiting in real time."""
        self._clients.renew_leases(TIMEOUT)

    # Time and faults.

    def advance(self, seconds: float | timedelta) -> None:
        """Move cluster time forward, expiring leases, keys and transactions.

        No client can renew during the jump. On return, the clients created by this cluster have
        noticed their losses.

        Args:
            seconds: length of the jump, in seconds or as a timedelta.
        """
        milliseconds = round(arguments.seconds("seconds", seconds) * 1000)
        self.do(lambda server: server.node.advance(milliseconds))
        self._renew_leases()

    def end_sessions(self) -> None:
        """End all sessions, as if their clients had been disconnected for a long time.

        Their locks, terms and ephemeral keys are lost, and their ring members rejoin. On return,
        the clients created by this cluster have noticed their losses. They can acquire again.
        """

        def end(server: InMemoryServer) -> None:
            for number in list(server.machine.sessions.table.rows):
                command = CloseSession(number)
                server.node.append(encode(Envelope("test", 1, 0, 0, OPERATOR, command)))

        self.do(end)
        self._renew_leases()

    def hang_up(self) -> None:
        """Abort all connections, as if the node had crashed and restarted at once.

        Sessions and locks survive. Clients reconnect, and retry their unanswered requests.
        """

        def abort(server: InMemoryServer) -> None:
            for connection in list(server.http_server.connections):
                if connection.transport is not None:
                    connection.transport.abort()

        self.do(abort)

    def lose_answers(self, count: int = 1) -> None:
        """Execute the next writes without responding. Their clients wait until `hang_up`.

        Call `hang_up` from another thread or task to test a retry after a lost response.

        Args:
            count: number of writes.
        """
        self.do(lambda server: server.node.faults.extend(["silent"] * count))

    def stop_leading(self) -> None:
        """Simulate a cluster without a leader until `lead_again`. Nothing commits meanwhile.

        Requests raise `Unavailable` or `OutcomeUnknown` after the client's timeouts, which pass in
        real time. Create the client with a short `request_timeout`.
        """
        self.do(lambda server: server.set_leading(leads=False))

    def lead_again(self) -> None:
        """Restore the leader after `stop_leading`."""
        self.do(lambda server: server.set_leading(leads=True))

    def _end_test(self) -> None:
        """Undo a test's faults and `enable_callbacks`, for the next test of the cluster."""
        self.do(lambda server: server.node.faults.clear())
        self.lead_again()
        disabling = self._server.disable_callbacks()
        asyncio.run_coroutine_threadsafe(disabling, self._loop).result(TIMEOUT)

    def close(self) -> None:
        """Stop the server."""
        self._closed.set()
        with suppress(RuntimeError):  # the loop has ended after an earlier call
            self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join(TIMEOUT)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def _check_first_token(value: object) -> None:
    """Raise Malformed unless a node would accept the value as `cluster.first_token`."""
    key = KEYS["cluster.first_token"]
    allowed = f"an int from {key.low} to {key.high}"
    text = f"first_token is {arguments.shown(value)}; allowed: {allowed}"
    if not isinstance(value, int) or isinstance(value, bool):
        raise arguments.WrongType(text, field="first_token", allowed=allowed)
    if not key.low <= value <= key.high:
        raise Malformed(text, field="first_token", allowed=allowed)
