"""A proxy in front of a database, which loses a connection at a chosen statement."""

from __future__ import annotations

import copy
import select
import selectors
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from tests.contrib.sql.databases import Database

POSTGRES_SOCKET = ".s.PGSQL.5432"


def _has_hung_up(client: socket.socket) -> bool:
    """Return whether the client has closed a connection that the proxy is still reading."""
    with suppress(ValueError):  # the proxy has closed it too
        poll = select.poll()
        poll.register(client, select.POLLHUP)
        return bool(poll.poll(0))
    return False


class Cutter:
    """The proxy. Each write of a client counts as a statement.

    Attributes:
        database: the same database, reached through the proxy.
        has_cut: whether the last `cutting` has reached its statement.
        writes: the number of writes of all clients so far. Each is a round trip.
        is_frozen: drop all statements, like a server that does not respond.
    """

    def __init__(self, database: Database) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="cut-"))
        path = str(self._folder / POSTGRES_SOCKET)
        self.database = copy.copy(database)
        self.database.server = copy.copy(database.server)
        if database.kind == "postgres":
            self._target = str(database.server.folder / POSTGRES_SOCKET)
            self.database.server.folder = self._folder
        else:
            self._target = database.server.socket
            self.database.server.socket = path
        self.has_cut = False
        self.writes = 0
        self.is_frozen = False
        self._left: int | None = None
        self._is_executed = False
        self._clients: set[socket.socket] = set()
        self._listener = socket.create_server(path, family=socket.AF_UNIX)
        threading.Thread(target=self._accept, daemon=True).start()

    def cuts(self) -> Iterator[tuple[int, bool]]:
        """Yield the arguments of `cutting` for each statement, until one was not reached."""
        for number in count():
            for is_executed in False, True:
                yield number, is_executed
                if not self.has_cut:
                    return

    @contextmanager
    def cutting(self, number: int, is_executed: bool) -> Iterator[None]:
        """Lose the connection at one of the block's statements.

        Args:
            is_executed: lose the server's response, instead of the statement.
        """
        # The goodbye of a connection that was closed just now must not count as a statement.
        deadline = time.monotonic() + 60
        while any(map(_has_hung_up, self._clients.copy())):
            assert time.monotonic() < deadline
            time.sleep(0.001)
        self.has_cut = False
        self._is_executed = is_executed
        self._left = number
        try:
            yield
        finally:
            self._left = None

    def cut_all(self) -> None:
        """Lose every connection, as at a restart of the server."""
        for client in self._clients.copy():
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.add(client)
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, socket.socket(socket.AF_UNIX) as server, selectors.DefaultSelector() as ready:
            server.connect(self._target)
            ready.register(client, selectors.EVENT_READ, server)
            ready.register(server, selectors.EVENT_READ, client)
            with suppress(OSError):
                while all(self._forward(key, client) for key, _ in ready.select()):
                    pass
        self._clients.discard(client)

    def _forward(self, key: selectors.SelectorKey, client: socket.socket) -> bool:
        source, target = key.fileobj, key.data
        data = source.recv(1 << 20)
        if data and self.is_frozen:
            return True
        if data and source is client:
            self.writes += 1
        if data and source is client and self._left is not None:
            self._left -= 1
            if self._left < 0:
                self._left = None
                self.has_cut = True
                if self._is_executed:
                    target.sendall(data)
                    target.recv(1)
                return False
        target.sendall(data)
        return bool(data)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut_all()
        shutil.rmtree(self._folder)
