"""Expiry dates of all certificates in a PEM file.

The `ssl` module decodes only a peer's own certificate and trusted CAs, not the rest of a chain, and
`cryptography` is optional. This module therefore reads the two fields that it needs from the DER
encoding (RFC 5280 §4.1, X.690 §8.1).
"""

import base64
import calendar
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftcoord.server.operations.health_problems import HealthProblem

WARNING: Final = 7 * 86_400
"""Seconds before expiry at which a certificate or credential becomes a problem."""
OWN_FILE: Final = "tls.cert_file"
CALLBACKS_FILE: Final = "SSL_CERT_FILE"
"""OpenSSL's variable that replaces the system's CAs, which verify the receivers of callbacks."""
FILES: Final = (OWN_FILE, "tls.ca_file", "tls.clients_ca_file", CALLBACKS_FILE)
"""The settings that name a file with certificates."""

_PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----(.*?)-----END", re.DOTALL)
_VERSION, _UTC_TIME, _BMP_STRING = 0xA0, 0x17, 0x1E
_COMMON_NAME: Final = b"\x55\x04\x03"


class Expiry(NamedTuple):
    """The end of one certificate's validity.

    Attributes:
        file: one of `FILES`.
        position: its place in the file, from 1.
        name: its subject's common name; empty if it has none.
        at: Unix time.
    """

    file: str
    position: int
    name: str
    at: float

    @property
    def is_own(self) -> bool:
        """Whether this is the node's certificate, and not that of a CA."""
        return (self.file, self.position) == (OWN_FILE, 1)

    @property
    def label(self) -> str:
        """Words that let an operator find the certificate."""
        return f'certificate {self.position} ("{self.name}") in {self.file}'


def expiries_in(file: str, path: str | None) -> list[Expiry]:
    """Return the expiries in a PEM file. Damage is skipped: loading the file reports it.

    Args:
        file: the setting that names the file.
        path: its value; None if it is not set.
    """
    found = []
    with suppress(OSError):
        for position, text in enumerate(_PEM.findall(Path(path).read_bytes()) if path else (), 1):
            with suppress(ValueError, IndexError):
                found.append(Expiry(file, position, *_name_and_end(base64.b64decode(text))))
    return found


def expiry_problems(node: str, expiries: Iterable[Expiry]) -> Iterator[HealthProblem]:
    """Yield a problem for each certificate that has expired or soon will."""
    now = time.time()
    for expiry in expiries:
        if now > expiry.at - WARNING:
            date = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(expiry.at))
            ends = "expired" if now > expiry.at else "expires"
            if expiry.is_own:
                yield HealthProblem(f"certificate-{ends}", node=node, date=date)
            else:
                place = {"file": expiry.file, "position": str(expiry.position), "name": expiry.name}
                yield HealthProblem(f"ca-{ends}", node=node, date=date, **place)


def _name_and_end(der: bytes) -> tuple[str, float]:
    """Return a certificate's common name and expiry. Raises ValueError, IndexError."""
    certificate = _items(der)[0][1]
    signed = _items(certificate)[0][1]
    _, _, _, validity, subject, *_ = (body for tag, body in _items(signed) if tag != _VERSION)
    tag, end = _items(validity)[1]
    if tag == _UTC_TIME:  # the year has two digits (RFC 5280 §4.1.2.5.1)
        end = (b"19" if end >= b"50" else b"20") + end
    return _common_name(subject), calendar.timegm(time.strptime(end.decode(), "%Y%m%d%H%M%SZ"))


def _common_name(subject: bytes) -> str:
    for _, attributes in _items(subject):
        for _, attribute in _items(attributes):
            (_, kind), (tag, value) = _items(attribute)
            if kind == _COMMON_NAME:
                return value.decode("utf-16-be" if tag == _BMP_STRING else "utf-8", "replace")
    return ""


def _items(data: bytes) -> list[tuple[int, bytes]]:
    """Split DER data into (tag, content) pairs. Raises IndexError."""
    items, at = [], 0
    while at < len(data):
        tag, length, at = data[at], data[at + 1], at + 2
        if length & 0x80:  # the other bits count the bytes of the length
            digits = length & 0x7F
            length, at = int.from_bytes(data[at : at + digits]), at + digits
        items.append((tag, data[at : at + length]))
        at += length
    return items
