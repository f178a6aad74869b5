"""HTTP client for callbacks, restricted to allowed IP addresses."""

import errno
import socket
import time
from typing import Any, Protocol

from aiohttp import ClientError, ClientSession, ClientTimeout, DummyCookieJar, TCPConnector
from yarl import URL

from raftcoord.server.callbacks.addresses import Addresses

PATIENCE = 10.0
"""Seconds allowed for one whole attempt."""


class NotDelivered(Exception):
    """The receiver did not respond; the message gives the reason."""


class Sender(Protocol):
    """Wall clock and HTTP client of the notifier. Tests and the simulation supply their own."""

    def time(self) -> float:
        """Return the Unix time in seconds."""

    async def post(self, url: str, headers: dict[str, str], body: bytes) -> int:
        """Send a POST and return the status without reading the body. Raises NotDelivered."""

    async def close(self) -> None:
        """Close all connections."""


class HttpSender:
    """Sender that connects only to allowed addresses, without redirects, proxies or cookies."""

    def __init__(self, addresses: Addresses) -> None:
        self._addresses = addresses
        self._session: ClientSession | None = None

    def time(self) -> float:
        return time.time()

    async def post(self, url: str, headers: dict[str, str], body: bytes) -> int:
        if self._session is None:
            self._session = self._open()
        try:
            async with self._session.post(
                URL(url), headers=headers, data=body, allow_redirects=False
            ) as response:
                return response.status
        except TimeoutError:
            raise NotDelivered(f"no answer within {PATIENCE:g} s") from None
        except (ClientError, OSError, ValueError) as error:
            raise NotDelivered(str(error) or type(error).__name__) from error

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    def _open(self) -> ClientSession:
        # The notifier limits concurrency. Connections are never reused: the receiver may have
        # closed them, and the address must be checked each time.
        connector = TCPConnector(limit=0, force_close=True, socket_factory=self._socket)
        return ClientSession(
            connector=connector,
            timeout=ClientTimeout(total=PATIENCE),
            cookie_jar=DummyCookieJar(),
            trust_env=False,
        )

    def _socket(self, address: Any) -> socket.socket:
        """Create a socket for a resolved address, after checking it against the policy."""
        family, kind, protocol, _, where = address
        if not self._addresses.allow(str(where[0])):
            text = f"{where[0]} is not public, and callbacks.private does not allow it"
            raise OSError(errno.EACCES, text)
        made = socket.socket(family, kind, protocol)
        made.setblocking(False)
        return made
