"""Identities from TLS client certificates.

The TLS handshake has already verified the certificate against `tls.clients_ca_file`. The identity
is a URI among the subject alternative names (`raftcoord:worker-1`), or else the common name. The
common name of a host certificate (one with DNS names or IP addresses) is ignored. Otherwise a
cluster member, or a web server signed by the same authority, could match an identity by accident.
"""

import asyncio
import ssl
import time
from typing import Any, Final
from urllib.parse import unquote

from raftcoord.errors import Unauthenticated

SCHEME: Final = "raftcoord:"
_HOST_NAME_TYPES: Final = ("DNS", "IP Address")


def peer_certificate(transport: asyncio.BaseTransport | None) -> Any:
    """Return the client's certificate in the format of `SSLSocket.getpeercert`, or None."""
    return (None if transport is None else transport.get_extra_info("peercert")) or None


def identity_in(certificate: Any) -> str | None:
    """Return the identity that a certificate names; None if it names none or several.

    Raises:
        Unauthenticated: the certificate expired while the connection was open.
    """
    alt_names = certificate.get("subjectAltName", ())
    names = [
        unquote(text.removeprefix(SCHEME))
        for kind, text in alt_names
        if kind == "URI" and text.startswith(SCHEME)
    ]
    if not names and not any(kind in _HOST_NAME_TYPES for kind, _ in alt_names):
        parts = [part for group in certificate.get("subject", ()) for part in group]
        names = [text for kind, text in parts if kind == "commonName"]
    if len(names) != 1 or not names[0]:
        return None
    if ssl.cert_time_to_seconds(certificate["notAfter"]) <= time.time():
        text = f"the certificate of {names[0]} has expired; reconnect with a new one"
        raise Unauthenticated(text, reason="ended")
    return names[0]
