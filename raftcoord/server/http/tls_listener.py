"""The door behind TLS.

The loop's own listener tells nobody of a connection before TLS is agreed on, so that strangers who
open many and say nothing use up the files that a node needs to go on (400 of them ended one). Here
they count from the first moment.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftcoord.server.http.server import HttpServer

PATIENCE: Final = 5.0
"""Seconds a caller has to agree on TLS, and to agree on its end."""
AT_ONCE: Final = 100
"""Connections taken in one turn of the loop."""
PAUSE: Final = 0.5
"""Seconds after the system could not give another socket."""


class SecureListener:
    """Takes connections for the door, from now until `close`.

    Args:
        listener: listens, and does not block.
        context: gives the present certificate.
    """

    def __init__(
        self, listener: socket.socket, door: HttpServer, context: Callable[[], ssl.SSLContext]
    ) -> None:
        self._listener = listener
        self._door = door
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._agreeing: set[asyncio.Task[None]] = set()
        self._pause: asyncio.TimerHandle | None = None
        self._listen()

    def close(self) -> None:
        """Take nobody any more; connections that are open stay."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener)
        self._listener.close()
        for task in self._agreeing:
            task.cancel()

    def _listen(self) -> None:
        self._loop.add_reader(self._listener, self._take)

    def _take(self) -> None:
        for _ in range(AT_ONCE):
            try:
                connection, _ = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError:  # no file or no memory is left: what waits is taken later
                self._loop.remove_reader(self._listener)
                self._pause = self._loop.call_later(PAUSE, self._listen)
                return
            if len(self._agreeing) >= self._door.room:
                connection.close()
                continue
            connection.setblocking(False)
            task = self._loop.create_task(self._agree(connection))
            self._agreeing.add(task)
            task.add_done_callback(self._agreeing.discard)

    async def _agree(self, connection: socket.socket) -> None:
        with suppress(OSError):  # TLS errors are some too: the caller is told, and went away
            await self._loop.connect_accepted_socket(
                self._door,
                connection,
                ssl=self._context(),
                ssl_handshake_timeout=PATIENCE,
                ssl_shutdown_timeout=PATIENCE,
            )
