"""Who a caller is by the certificate that he connected with.

TLS has seen to it that an authority of `tls.clients_ca_file` signed it. It names an identity by a
URI among its alternative names (`raftcoord:worker-1`), or else by its common name. A certificate
with DNS names or addresses is a host's, and its common name is nobody: else a member of the
cluster, or a web server of the same authority, would be an identity by accident.
"""

import asyncio
import ssl
import time
from typing import Any, Final
from urllib.parse import unquote

from raftcoord.errors import Unauthenticated

SCHEME: Final = "raftcoord:"
_OF_HOSTS: Final = ("DNS", "IP Address")


def shown_by(transport: asyncio.BaseTransport | None) -> Any:
    """The certificate of who is at the other end, as `SSLSocket.getpeercert` gives it; None where
    there is none."""
    return (None if transport is None else transport.get_extra_info("peercert")) or None


def identity_in(certificate: Any) -> str | None:
    """The identity that it names; None where it names none, or several.

    Raises:
        Unauthenticated: it has ended, on a connection that goes on.
    """
    others = certificate.get("subjectAltName", ())
    names = [
        unquote(text.removeprefix(SCHEME))
        for kind, text in others
        if kind == "URI" and text.startswith(SCHEME)
    ]
    if not names and not any(kind in _OF_HOSTS for kind, _ in others):
        parts = [part for group in certificate.get("subject", ()) for part in group]
        names = [text for kind, text in parts if kind == "commonName"]
    if len(names) != 1 or not names[0]:
        return None
    if ssl.cert_time_to_seconds(certificate["notAfter"]) <= time.time():
        text = f"the certificate of {names[0]} has ended: connect with a new one"
        raise Unauthenticated(text, reason="ended")
    return names[0]
