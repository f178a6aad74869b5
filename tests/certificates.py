"""Valid and invalid certificates for tests."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from raftcoord.server.config.sections import TlsConfig

pytest.importorskip("cryptography")

from raftcoord.cli.security.authority import Authority

DAY = timedelta(days=1)
HERE = ("localhost", "127.0.0.1")


def authority() -> Authority:
    """Return a new certificate authority."""
    now = datetime.now(UTC)
    return Authority.make(now - 9 * DAY, now + 9 * DAY)


class CertificateFolder:
    """A certificate authority with a folder for its certificates."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = authority()
        self.ca = folder / "ca.pem"
        self.ca.write_bytes(self.authority.files()[0])

    def files(
        self, node: str, *, begin: float = -1, end: float = 1, by: Authority | None = None
    ) -> TlsConfig:
        """Write a node's TLS files, valid from day `begin` to day `end` relative to now."""
        now = datetime.now(UTC)
        signer = by or self.authority
        pems = signer.issue(node, HERE, now + begin * DAY, now + end * DAY)
        paths = [self.folder / f"{node}.{kind}" for kind in ("pem", "key")]
        for path, pem in zip(paths, pems, strict=True):
            path.write_bytes(pem)
        return TlsConfig(str(paths[0]), str(paths[1]), str(self.ca))

    def wrong(self, kind: str, node: str = "n1") -> TlsConfig:
        """Write a node's TLS files with an invalid certificate of this kind."""
        how: dict[str, dict[str, Any]] = {
            "expired": {"begin": -3, "end": -1},
            "early": {"begin": 1, "end": 3},
            "foreign": {"by": authority()},
        }
        return self.files(node, **how[kind])


WRONG = {
    "expired": "has expired",
    "early": "is not valid yet",
    "foreign": "was not signed by an authority of tls.ca_file",
}
"""The expected error text for each kind of invalid certificate."""
