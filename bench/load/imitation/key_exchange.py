"""The key exchange group of a TLS handshake, on which most of its cost depends.

Python reports it only from 3.15 on, but the server's first message names it in plain text.
"""

from __future__ import annotations

import socket
import ssl

from bench.load.imitation.tls import TlsSession
from bench.systems.nodes import HOST

NAMES = {
    23: "P-256",
    24: "P-384",
    25: "P-521",
    29: "X25519",
    30: "X448",
    4587: "SecP256r1MLKEM768",
    4588: "X25519MLKEM768",
    4589: "SecP384r1MLKEM1024",
}
"""Names by their number in IANA's registry of TLS Supported Groups."""
_KEY_SHARE = 51


def negotiated_group(port: int, context: ssl.SSLContext) -> str:
    """Return the group that a local server chooses for a client with this context.

    Raises OSError.
    """
    with socket.create_connection((HOST, port), timeout=30) as link, link.makefile("rb") as reader:
        link.sendall(TlsSession(context).hello)
        hello = reader.read(int.from_bytes(reader.read(5)[3:]))  # one record, RFC 8446 §5.1
    # A ServerHello or HelloRetryRequest (§4.1.3): 38 bytes, the session's id, 5 bytes, extensions.
    extensions = hello[39 + int.from_bytes(hello[38:39]) + 5 :]
    while extensions:
        kind, size = int.from_bytes(extensions[:2]), int.from_bytes(extensions[2:4])
        if kind == _KEY_SHARE:
            group = int.from_bytes(extensions[4:6])
            return NAMES.get(group, f"group {group}")
        extensions = extensions[4 + size :]
    return "unknown, because the handshake is not one of TLS 1.3"
