"""TLS for imitated holders, whose hellos are computed before they are needed.

Real clients compute their key shares on their own cores. A generator that does so for a whole crowd
is late by seconds; its attempts to connect become overdue, and each further one needs another
hello. So it prepares hellos before the start, and uses again one to which no node has responded.
A node receives the same messages, and does the same work, as with real clients.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

from bench.load.imitation.turns import HandshakeTurns
from bench.systems.nodes import HOST

_RECORD = 1 << 14
"""Most bytes of plain text in a record (RFC 8446 §5.1)."""


class TlsSession:
    """The client's side of one connection, without I/O.

    Attributes:
        hello: the first message to send.
        is_unused: whether it has received nothing yet.
        is_established: whether the handshake is complete.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=HOST)
        with suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        self.hello = self._outgoing.read()
        self.is_unused = True
        self.is_established = False

    def decrypt(self, data: bytes) -> bytes:
        """Continue the handshake, and return the plain text that has arrived. Raises SSLError."""
        self.is_unused = False
        self._incoming.write(data)
        plain = b""
        with suppress(ssl.SSLWantReadError):
            if not self.is_established:
                self._tls.do_handshake()
                self.is_established = True
            while self._incoming.pending and (record := self._tls.read(_RECORD)):
                plain += record
        return plain

    def encrypt(self, plain: bytes) -> bytes:
        """Return the bytes to send: the pending ones of the handshake, and then this text."""
        if plain:
            self._tls.write(plain)
        return self._outgoing.read()


class TlsSessions:
    """The unused sessions of a process, and the `turns` that their handshakes take."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.turns = HandshakeTurns()
        self._context = context
        self._unused: list[TlsSession] = []

    def prepare(self, count: int) -> None:
        """Compute so many hellos now."""
        self._unused += [TlsSession(self._context) for _ in range(count)]

    def take(self) -> TlsSession:
        """Return a session for a new connection."""
        return self._unused.pop() if self._unused else TlsSession(self._context)

    def give_back(self, session: TlsSession) -> None:
        """Take the session of a connection that has ended."""
        if session.is_unused:
            self._unused.append(session)
