"""Mutual TLS below a connection between members.

    socket ⇄ Encrypted (TLS 1.3) ⇄ PeerConnection: handshake, frames

It stands on `ssl.SSLObject`, not on the loop's own TLS: that says of a caller it refuses neither
that he came nor why, and gives each of them 256 KiB before he has shown a certificate.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, Final, Protocol, cast

_READ: Final = 64 << 10

# OpenSSL's numbers (x509_vfy.h, X509_V_ERR_*) → what is wrong with a certificate.
_UNTRUSTED = "was not signed by an authority of tls.ca_file"
NOT_YET_VALID: Final = 9
EXPIRED: Final = 10
_WRONG: Final = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21, 30), _UNTRUSTED),
    NOT_YET_VALID: "is not valid yet (is a clock wrong?)",
    EXPIRED: "has expired",
    26: "is not made for this: it needs the usages serverAuth and clientAuth, or none",
}


class Contexts(Protocol):
    """The present certificate of this node. It may be renewed: the next connection asks again."""

    @property
    def calling(self) -> ssl.SSLContext:
        """For the side that calls."""

    @property
    def called(self) -> ssl.SSLContext:
        """For the side that was called."""


def wrong_with(error: ssl.SSLCertVerificationError) -> str:
    """What is wrong with a certificate: what follows the words "the certificate"."""
    return _WRONG.get(error.verify_code, f"is not accepted: {error.verify_message}")


def names_in(certificate: Any) -> frozenset[str]:
    """The DNS names of a certificate, as `getpeercert` gives it."""
    found = (certificate or {}).get("subjectAltName", ())
    return frozenset(name for kind, name in found if kind == "DNS")


class Encrypted(asyncio.BufferedProtocol, asyncio.Transport):
    """A protocol for the loop, and the transport of the protocol above it.

    What that writes before TLS is agreed on waits for it. Nothing is said at the end: a connection
    that was cut off is no news to members.

    Args:
        above: the protocol that reads and writes plain bytes.
        called: whether this side was called.
        failed: told in one sentence why there is no TLS with the other side; it then aborts.
    """

    def __init__(
        self,
        above: asyncio.BufferedProtocol,
        context: ssl.SSLContext,
        *,
        called: bool,
        failed: Callable[[str], None],
    ) -> None:
        super().__init__()
        self._above = above
        self._failed = failed
        self._came, self._leaving = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._came, self._leaving, server_side=called)
        self._agreed = False
        self._early = b""
        self._over = False
        self._alerted = False
        self._buffer = memoryview(bytearray(_READ))
        self._transport: asyncio.Transport | None = None

    @property
    def names(self) -> frozenset[str]:
        """The DNS names in the other side's certificate, which is verified."""
        return names_in(self._tls.getpeercert())

    # What the loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._above.connection_made(self)
        self._agree()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._came.write(self._buffer[:nbytes])
        if not self._agreed:
            self._agree()
        if self._agreed:
            self._read()

    def eof_received(self) -> bool | None:
        return self._above.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._over = True
        self._above.connection_lost(exc)

    # What the protocol above calls.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._agreed:
            self._early += data
            return
        rest = memoryview(data)
        try:
            while rest and not self._over:
                rest = rest[self._tls.write(rest) :]  # one record at a time
        except ssl.SSLError as error:
            self._failed(_reason(error))
        self._send()

    def get_write_buffer_size(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default if self._transport is None else self._transport.get_extra_info(name, default)

    def abort(self) -> None:
        self._over = True
        if self._transport is not None and self._alerted:
            self._transport.close()  # not before the alert has left
        elif self._transport is not None:
            self._transport.abort()

    # Within.

    def _agree(self) -> None:
        if self._over:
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
            self._agreed = True
            self.write(self._early)  # and the last words of TLS, also where there was nothing
            self._early = b""

    def _read(self) -> None:
        while not self._over:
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
        self._send()  # where TLS itself had something to answer

    def _send(self) -> None:
        if self._leaving.pending and not self._over and self._transport is not None:
            self._transport.write(self._leaving.read())


def _reason(error: ssl.SSLError) -> str:
    """Why there is no TLS with the other side."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate {wrong_with(error)}"
    said = (error.reason or "").lower().replace("_", " ")
    alert = said.partition("alert ")[2]
    if "certificate" in alert or alert == "unknown ca":
        return f"it does not take this node's certificate ({alert})"
    if said in (
        "wrong version number",
        "http request",
        "unexpected message",
        "packet length too long",
    ):
        return "it speaks no TLS"
    if said == "peer did not return a certificate":
        return "it shows no certificate"
    return f"there is no TLS with it ({said or error})"
