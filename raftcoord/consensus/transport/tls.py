"""Mutual TLS for connections between members.

    socket ⇄ TlsLayer (TLS 1.3) ⇄ PeerConnection: handshake, frames

This uses `ssl.SSLObject` directly. The event loop's own TLS reports neither rejected connections
nor the reason, and allocates 256 KiB per connection before it has seen a certificate.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, Final, Protocol, cast

from raftcoord.consensus.transport.handshake import SAME_TLS

_READ: Final = 64 << 10

# Explanations of OpenSSL's verification errors (x509_vfy.h, X509_V_ERR_*).
_UNTRUSTED = "was not signed by an authority of tls.ca_file"
NOT_YET_VALID: Final = 9
EXPIRED: Final = 10
_WRONG: Final = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21, 30), _UNTRUSTED),
    NOT_YET_VALID: "is not valid yet (is a clock wrong?)",
    EXPIRED: "has expired",
    26: "has the wrong purpose: it needs the usages serverAuth and clientAuth, or none",
}


class Contexts(Protocol):
    """This node's current TLS contexts. Read for each connection, so renewals take effect."""

    @property
    def client_context(self) -> ssl.SSLContext:
        """Context for outgoing connections."""

    @property
    def server_context(self) -> ssl.SSLContext:
        """Context for incoming connections."""


def wrong_with(error: ssl.SSLCertVerificationError) -> str:
    """Describe a verification error, as a phrase that follows "the certificate"."""
    return _WRONG.get(error.verify_code, f"is not accepted: {error.verify_message}")


def names_in(certificate: Any) -> frozenset[str]:
    """Return the DNS names in a certificate from `getpeercert`."""
    found = (certificate or {}).get("subjectAltName", ())
    return frozenset(name for kind, name in found if kind == "DNS")


class TlsLayer(asyncio.BufferedProtocol, asyncio.Transport):
    """TLS layer: a protocol towards the loop, and a transport for the protocol above it.

    Writes are buffered until the TLS handshake completes. No close_notify is sent, because members
    handle abruptly closed connections anyway.

    Args:
        above: the protocol that reads and writes plain text.
        server_side: whether the peer has dialed this node.
        failed: called with an explanation if TLS fails. It must abort the connection.
    """

    def __init__(
        self,
        above: asyncio.BufferedProtocol,
        context: ssl.SSLContext,
        *,
        server_side: bool,
        failed: Callable[[str], None],
    ) -> None:
        super().__init__()
        self._above = above
        self._failed = failed
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._established = False
        self._early = b""
        self._closed = False
        self._alerted = False
        self._buffer = memoryview(bytearray(_READ))
        self._transport: asyncio.Transport | None = None

    @property
    def names(self) -> frozenset[str]:
        """DNS names in the peer's verified certificate."""
        return names_in(self._tls.getpeercert())

    # Protocol interface, for the loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._above.connection_made(self)
        self._handshake()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._incoming.write(self._buffer[:nbytes])
        if not self._established:
            self._handshake()
        if self._established:
            self._read()

    def eof_received(self) -> bool | None:
        return self._above.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed = True
        self._above.connection_lost(exc)

    # Transport interface, for the protocol above.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._established:
            self._early += data
            return
        rest = memoryview(data)
        try:
            while rest and not self._closed:
                rest = rest[self._tls.write(rest) :]  # one record at a time
        except ssl.SSLError as error:
            self._failed(_reason(error))
        self._send()

    def get_write_buffer_size(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default if self._transport is None else self._transport.get_extra_info(name, default)

    def abort(self) -> None:
        self._closed = True
        if self._transport is not None and self._alerted:
            self._transport.close()  # flush the alert first
        elif self._transport is not None:
            self._transport.abort()

    # Internals.

    def _handshake(self) -> None:
        if self._closed:
            return
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._send()
        except ssl.SSLError as error:
            self._alerted = True
            self._send()
            self._failed(_reason(error))
        else:
            self._established = True
            self.write(self._early)  # even if empty, this flushes the end of the handshake
            self._early = b""

    def _read(self) -> None:
        while not self._closed:
            buffer = cast(memoryview, self._above.get_buffer(-1))
            try:
                count = cast(int, self._tls.read(len(buffer), buffer))
            except ssl.SSLWantReadError:
                break
            except ssl.SSLError as error:
                self._failed(_reason(error))
                return
            if not count:
                self._above.eof_received()
                return
            self._above.buffer_updated(count)
            if not (self._incoming.pending or self._tls.pending()):
                break  # another read would only raise, which costs as much as a small record
        self._send()  # TLS may have produced a response of its own

    def _send(self) -> None:
        if self._outgoing.pending and not self._closed and self._transport is not None:
            self._transport.write(self._outgoing.read())


def _reason(error: ssl.SSLError) -> str:
    """Explain a TLS failure for the log."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate {wrong_with(error)}"
    reason = (error.reason or "").lower().replace("_", " ")
    alert = reason.partition("alert ")[2]
    if "certificate" in alert or alert == "unknown ca":
        return f"it rejected this node's certificate ({alert})"
    if reason in (
        "wrong version number",
        "http request",
        "unexpected message",
        "packet length too long",
    ):
        return f"it does not use TLS, and this node does; {SAME_TLS}"
    if reason == "peer did not return a certificate":
        return "it presented no certificate"
    return f"TLS failed ({reason or error})"
