"""What a callback needs of the world outside the cluster: the time of day, and a way to send.

A test or a simulation hands in its own.
"""

import errno
import socket
import time
from typing import Any, Protocol

from aiohttp import ClientError, ClientSession, ClientTimeout, DummyCookieJar, TCPConnector
from yarl import URL

from raftcoord.server.callbacks.addresses import Addresses

PATIENCE = 10.0
"""Seconds for a whole attempt."""


class NotDelivered(Exception):
    """Nobody answered; the message says why."""


class Sender(Protocol):
    """The world."""

    def time(self) -> float:
        """Seconds since 1970."""

    async def post(self, url: str, headers: dict[str, str], body: bytes) -> int:
        """The status of the answer, which is not read further. Raises NotDelivered."""

    async def close(self) -> None:
        """Let go of connections."""


class HttpSender:
    """The real one: no redirects, no proxies, no cookies, and only addresses that are allowed."""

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
        # The duty bounds how many there are. None is used twice: the receiver may have closed it,
        # and each address is checked.
        connector = TCPConnector(limit=0, force_close=True, socket_factory=self._socket)
        return ClientSession(
            connector=connector,
            timeout=ClientTimeout(total=PATIENCE),
            cookie_jar=DummyCookieJar(),
            trust_env=False,
        )

    def _socket(self, address: Any) -> socket.socket:
        """The socket for a connection that is about to be made to this very address."""
        family, kind, protocol, _, where = address
        if not self._addresses.allow(str(where[0])):
            text = f"{where[0]} is not public, and callbacks.private does not allow it"
            raise OSError(errno.EACCES, text)
        made = socket.socket(family, kind, protocol)
        made.setblocking(False)
        return made
