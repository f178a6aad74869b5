"""Healthy lease holders. Each has a thread, so that it does not wait for the load's event loop."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException, HTTPResponse
from threading import Event
from time import monotonic, sleep

from bench.load.dialects import Conversation, Dialect, UnexpectedResponse

RENEWALS = 3
"""Keepalives per ttl."""
RETRY = 0.1
"""Seconds before a failed keepalive is sent again."""


class Holder:
    """The holder of one lease.

    Args:
        keeps_connection: false opens a new connection for each request, as curl does.
        tls: the context for its connections; None for plain text.

    Attributes:
        latencies: seconds until each renewal succeeded or was given up, including retries.
        lost: whether a ttl has passed without a confirmed renewal. A holder must then stop its
            work, even if the lease still exists.
    """

    def __init__(
        self, dialect: Dialect, keeps_connection: bool, tls: ssl.SSLContext | None = None
    ) -> None:
        self.keeps_connection = keeps_connection
        self.latencies: list[float] = []
        self.lost = False
        self._dialect = dialect
        self._tls = tls
        self._socket: socket.socket | None = None
        self._expires = 0.0

    def acquire(self) -> None:
        """Obtain the lease. Raises OSError."""
        self._expires = monotonic() + self._dialect.ttl
        self._converse(self._dialect.setup("keepalive"))

    def renew(self) -> None:
        """Send keepalives until one succeeds or the lease is lost."""
        begun, expires = monotonic(), self._expires
        while (sent := monotonic()) < expires:
            try:
                self._converse(self._dialect.operations["keepalive"]())
            except OSError:
                sleep(RETRY)
            else:
                self._expires = sent + self._dialect.ttl
                break
        self.latencies.append(monotonic() - begun)
        self.lost |= monotonic() >= expires

    def hold(self, stop: Event, phase: float) -> None:
        """Renew the lease on schedule, and once more after `stop` to confirm that it exists.

        Args:
            phase: share of the usual interval after which the first renewal is due.
        """
        interval = self._dialect.ttl / RENEWALS
        pause, stopped = phase * interval, False
        while not (stopped or self.lost):
            stopped = stop.wait(pause)
            self.renew()
            pause = interval - self.latencies[-1]

    def disconnect(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _connect(self) -> socket.socket:
        plain = socket.create_connection(self._dialect.address, self._dialect.ttl)
        if self._tls is None:
            return plain
        # Otherwise the request would wait for the acknowledgement of the handshake's last message.
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._tls.wrap_socket(plain, server_hostname=self._dialect.address[0])

    def _converse(self, conversation: Conversation) -> None:
        """Send the conversation's only request. Raises OSError unless it succeeds."""
        try:
            if self._socket is None:
                self._socket = self._connect()
            self._socket.sendall(next(conversation))
            with HTTPResponse(self._socket) as response:
                response.begin()
                conversation.send((response.status, response.read()))
        except StopIteration:
            if not self.keeps_connection:
                self.disconnect()
        except (OSError, HTTPException, UnexpectedResponse) as error:
            self.disconnect()
            raise OSError(f"a lease request to {self._dialect.host} failed: {error}") from error


@contextmanager
def holding(holders: Sequence[Holder]) -> Iterator[None]:
    """Acquire the leases, and renew them during the block. Raises OSError."""
    stop, renewing = Event(), []
    threads = ThreadPoolExecutor(len(holders))
    try:
        for number, holder in enumerate(holders):
            holder.acquire()
            renewing.append(threads.submit(holder.hold, stop, number / len(holders)))
        yield
    finally:
        stop.set()
        threads.shutdown()
        for holder in holders:
            holder.disconnect()
    for future in renewing:
        future.result()
