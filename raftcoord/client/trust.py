"""What https:// is spoken with while a client lives: its certificates are renewed meanwhile."""

import logging
import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftcoord.client.transport.addresses import CA, CERT, KEY, File, check_path, trust
from raftcoord.errors import Malformed

Tls = Callable[[], ssl.SSLContext | None]
"""Returns the TLS context for a new connection, or None for the system default."""
_log: Final = logging.getLogger("raftcoord.client")


class Trust:
    """A `TlsProvider` that reloads its files when they change, so certificates can be rotated.

    Arguments and errors are those of `create_tls_context`. If a reload fails, the previous context
    stays in use: a certificate and its key are not replaced at the same instant.
    """

    def __init__(self, ca: File, urls: tuple[str, ...], cert: File, key: File) -> None:
        for option, path in (("ca", ca), ("cert", cert), ("key", key)):
            check_path(option, path)
        self._args = ca, urls, cert, key
        own = (cert, key) if cert is not None else (os.environ.get(CERT), os.environ.get(KEY))
        self._files = [file for file in (ca or os.environ.get(CA), *own) if file]
        self._seen = self._state()
        self._context = trust(*self._args)

    def __call__(self) -> ssl.SSLContext | None:
        """Return the context for a new connection."""
        if self._context is not None and (seen := self._state()) != self._seen:
            self._seen = seen
            try:
                self._context = trust(*self._args)
            except Malformed as error:
                _log.warning("%s; the one before stays in use", error.detail)
        return self._context

    def _state(self) -> list[tuple[int, ...]]:
        """Return a fingerprint of each file that changes when the file does."""
        states: list[tuple[int, ...]] = []
        for file in self._files:
            state: tuple[int, ...] = ()
            with suppress(OSError):
                found = os.stat(file)
                state = (found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns)
            states.append(state)
        return states
