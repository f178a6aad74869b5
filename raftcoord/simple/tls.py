"""The TLS context that a process's locks and transactions share.

Programs create an object for each lock, and parsing the system's certificate authorities costs many
times as much as its requests. So a context is reused until something changes that it was made from.
"""

import os
import ssl
from functools import lru_cache
from time import monotonic
from typing import Final

from raftcoord.errors import Malformed
from raftcoord.shared.file_versions import file_version

MAX_AGE: Final = 10.0
"""Seconds for which a context is reused at most. Some changes show in no file that is checked:
those of Windows's certificate store, and of the files in OpenSSL's folder of authorities."""
_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR", "SSLKEYLOGFILE")
"""The environment variables that `ssl.create_default_context` depends on."""


def tls_context() -> ssl.SSLContext:
    """Return a context that trusts the file in RAFTCOORD_CA, or else the system's authorities.

    Raises:
        Malformed: the file cannot be used.
    """
    file = os.environ.get("RAFTCOORD_CA") or None
    system = ssl.get_default_verify_paths()
    paths = [file] if file else [system.cafile, system.capath]
    conditions = (
        tuple(file_version(path) for path in paths if path),
        tuple(os.environ.get(name) for name in _VARIABLES),
        # A fork may have copied one of OpenSSL's locks while another thread's handshake held it.
        os.getpid(),
        monotonic() // MAX_AGE,
    )
    try:
        return _load(file, conditions)
    except OSError as error:
        text = f"the CA file {file} (RAFTCOORD_CA) cannot be used: {error}"
        raise Malformed(text, field="ca", allowed="a PEM file") from error


@lru_cache(maxsize=1)
def _load(file: str | None, conditions: object) -> ssl.SSLContext:
    """Create a context. `conditions` only serves as part of the cache's key."""
    return ssl.create_default_context(cafile=file)
