"""The socket of the HTTP port, and the accepting of its connections.

The event loop's own listener fails in two ways. uvloop's accepts one connection per turn, so at a
busy node a keepalive on a new connection would wait for seconds. And it reports a TLS connection
only after the handshake, so silent clients could exhaust the file descriptors. Here, handshakes
count towards the connection limit, where a new one replaces the oldest; see `admission`.

TLS handshakes take turns (see `flow.handshakes`). A crowd waits for them in the system's backlog,
where it costs the node nothing.
"""

import asyncio
import errno
import select
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from raftcoord.errors import CannotListen, PortReserved
from raftcoord.server.connections.admission import SPARE
from raftcoord.server.connections.server import HttpServer
from raftcoord.server.flow.handshakes import HandshakeQueue
from raftcoord.shared.system import PEER_HAS_CLOSED

HANDSHAKE_TIMEOUT: Final = 5.0
"""Seconds allowed for the client's hello, for the rest of the handshake, and for the shutdown."""
ACCEPTS_PER_TURN: Final = 64
BACKLOG: Final = 1_024
"""In a longer backlog, clients with a timeout of 1 s would leave before they are accepted."""
PAUSE: Final = 0.5
"""Seconds to pause after the system failed to provide a socket."""


class Listener:
    """Listener that accepts connections for a server until it is closed.

    Args:
        listener: a non-blocking listening socket.
        context: returns the TLS context with the current certificate; None for plain HTTP.
    """

    def __init__(
        self,
        listener: socket.socket,
        server: HttpServer,
        context: Callable[[], ssl.SSLContext] | None,
    ) -> None:
        self._listener = listener
        self._server = server
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._handshakes: dict[asyncio.Task[None], None] = {}  # the oldest comes first
        self._queue = HandshakeQueue()
        self._pause: asyncio.TimerHandle | None = None
        self._listen()

    def close(self) -> None:
        """Stop accepting connections. Established connections stay open."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener)
        self._listener.close()
        if self._context is not None:
            for task in self._handshakes:
                task.cancel()

    def _listen(self) -> None:
        self._loop.add_reader(self._listener, self._accept)

    def _accept(self) -> None:
        admission, has_tls = self._server.admission, self._context is not None
        # With more than `SPARE`, a TLS handshake could be replaced before its task has started,
        # which would leave its socket open. Plain ones end by themselves within a few turns.
        unused = admission.free + SPARE - len(self._handshakes)
        for _ in range(SPARE - len(self._queue) if has_tls else min(unused, ACCEPTS_PER_TURN)):
            try:
                connection, _ = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError:  # out of file descriptors or memory: accept the backlog later
                self._pause_for(PAUSE)
                return
            if len(self._handshakes) >= admission.free + SPARE:
                oldest = next(iter(self._handshakes))
                del self._handshakes[oldest]
                oldest.cancel()
                admission.count_rejection()
            connection.setblocking(False)
            task = self._loop.create_task(self._handshake(connection))
            self._handshakes[task] = None
            task.add_done_callback(self._forget)
            admission.make_room(arriving=len(self._handshakes))
        self._pause_for(0)  # libuv polls again within a turn while 1,024 sockets are readable

    def _pause_for(self, seconds: float) -> None:
        self._loop.remove_reader(self._listener)
        self._pause = self._loop.call_later(seconds, self._listen)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)

    async def _handshake(self, connection: socket.socket) -> None:
        with suppress(OSError):  # includes TLS errors, which the client has already seen
            if self._context is None:
                await self._loop.connect_accepted_socket(self._server, connection)
                return
            if not await self._await_turn(connection):
                return
            context = self._context()
            self._queue.measure(context)
            await self._loop.connect_accepted_socket(
                self._server,
                connection,
                ssl=context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
                ssl_shutdown_timeout=HANDSHAKE_TIMEOUT,
            )

    async def _await_turn(self, connection: socket.socket) -> bool:
        """Wait until a TLS handshake may begin; otherwise close the connection and return False.

        The work begins with the client's hello. If a connection took its turn before that, the
        hellos of many turns could arrive in one.
        """
        may_begin = False
        try:
            if not _poll(connection, select.POLLIN):
                async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                    await self._await_input(connection)
            may_begin = await self._queue.turn(partial(_has_left, connection))
        finally:
            if not may_begin:
                connection.close()
        return may_begin

    async def _await_input(self, connection: socket.socket) -> None:
        arrived = asyncio.Event()
        self._loop.add_reader(connection, arrived.set)
        try:
            await arrived.wait()
        finally:
            self._loop.remove_reader(connection)


def _has_left(connection: socket.socket) -> bool:
    """Return whether the client has closed the connection. OpenSSL would still answer its hello."""
    return _poll(connection, PEER_HAS_CLOSED)


def _poll(connection: socket.socket, event: int) -> bool:
    """Return whether a connection has this event or an error, without waiting."""
    poll = select.poll()
    poll.register(connection, event)
    return bool(poll.poll(0))


def bind(host: str, port: int) -> socket.socket:
    """Reserve the port, which still refuses connections. Raises CannotListen."""
    try:
        found = {one[0] for one in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
        # Prefer IPv4: clients that resolve `localhost` to both families expect it.
        family = socket.AF_INET if socket.AF_INET in found else socket.AF_INET6
        listener = socket.socket(family, socket.SOCK_STREAM)
    except OSError as error:  # the name is unknown, or IPv6 is switched off
        raise _port_problem(host, port, error) from error
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:  # "::" accepts IPv4 clients too, whatever net.ipv6.bindv6only is
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    try:
        listener.bind((host, port))
    except OSError as error:
        listener.close()
        raise _port_problem(host, port, error) from error
    listener.setblocking(False)
    return listener


def listen(listener: socket.socket) -> None:
    """Begin to accept connections. Raises CannotListen."""
    host, port = listener.getsockname()[:2]
    try:
        listener.listen(BACKLOG)
    except OSError as error:
        raise _port_problem(host, port, error) from error


def _port_problem(host: str, port: int, error: OSError) -> CannotListen:
    if error.errno == errno.EADDRINUSE:
        text = f"{host}:{port} is in use by another program: stop that one, or choose another"
        return CannotListen(f"{text} http.port (flag --port)", host=host, port=port)
    if error.errno == errno.EACCES:
        return PortReserved.of(host, port)
    return CannotListen(f"cannot listen on {host}:{port}: {error.strerror}", host=host, port=port)
