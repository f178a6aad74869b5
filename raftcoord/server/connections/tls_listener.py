"""TLS listener that counts unfinished handshakes towards the connection limit.

The event loop's own listener reports a connection only after the handshake. Clients that connect
and stay silent could then exhaust the node's file descriptors (400 of them crashed a node). At the
limit, a new handshake replaces the oldest one, for the reason given in `admission`.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftcoord.server.connections.admission import SPARE
from raftcoord.server.connections.server import HttpServer

HANDSHAKE_TIMEOUT: Final = 5.0
"""Seconds allowed for the TLS handshake, and for the TLS shutdown."""
ACCEPT_BATCH: Final = SPARE
"""Maximum number of connections accepted per event loop iteration. With more, a handshake could be
replaced before its task has started, which would leave its socket open."""
PAUSE: Final = 0.5
"""Seconds to pause after the system failed to provide a socket."""


class TlsListener:
    """Listener that accepts TLS connections for a server until it is closed.

    Args:
        listener: a non-blocking listening socket.
        context: returns the TLS context with the current certificate.
    """

    def __init__(
        self, listener: socket.socket, server: HttpServer, context: Callable[[], ssl.SSLContext]
    ) -> None:
        self._listener = listener
        self._server = server
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._handshakes: dict[asyncio.Task[None], None] = {}  # the oldest comes first
        self._pause: asyncio.TimerHandle | None = None
        self._listen()

    def close(self) -> None:
        """Stop accepting connections. Established connections stay open."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener)
        self._listener.close()
        for task in self._handshakes:
            task.cancel()

    def _listen(self) -> None:
        self._loop.add_reader(self._listener, self._accept)

    def _accept(self) -> None:
        for _ in range(ACCEPT_BATCH):
            try:
                connection, _ = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError:  # out of file descriptors or memory: accept the backlog later
                self._loop.remove_reader(self._listener)
                self._pause = self._loop.call_later(PAUSE, self._listen)
                return
            admission = self._server.admission
            if len(self._handshakes) >= admission.free + SPARE:
                oldest = next(iter(self._handshakes))
                del self._handshakes[oldest]
                oldest.cancel()
                admission.count_rejection()
            connection.setblocking(False)
            task = self._loop.create_task(self._handshake(connection))
            self._handshakes[task] = None
            task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)

    async def _handshake(self, connection: socket.socket) -> None:
        with suppress(OSError):  # includes TLS errors, which the client has already seen
            await self._loop.connect_accepted_socket(
                self._server,
                connection,
                ssl=self._context(),
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
                ssl_shutdown_timeout=HANDSHAKE_TIMEOUT,
            )
