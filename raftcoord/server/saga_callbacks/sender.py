"""HTTP client for saga steps and other callbacks, restricted to allowed IP addresses."""

import asyncio
import errno
import socket
import time
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol

import aiohttp
from aiohttp import (
    ClientConnectionError,
    ClientConnectorError,
    ClientError,
    ClientResponse,
    ClientResponseError,
    ClientSession,
    ClientTimeout,
    DummyCookieJar,
    TCPConnector,
)
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from raftcoord.server.saga_callbacks.urls import for_sending
from raftcoord.shared.resolver import Resolver, for_aiohttp, no_answer

TIMEOUT = 10.0
"""Default seconds allowed for one whole attempt."""
MAX_BODY = 128 << 10
"""Bytes of a response that are read. Escapes can make a result of 16 KiB six times as long."""
KEEPALIVE = 1.5
"""Seconds for which an idle connection is reused. Gunicorn closes its side after 2."""
_NAT64 = ip_network("64:ff9b::/96")
"""Prefix of IPv4 addresses behind a NAT64 translator (RFC 6052)."""


class AddressPolicy:
    """Policy that restricts callbacks to public IP addresses and explicitly allowed networks.

    The sender checks the address that it is about to connect to, so a host name cannot bypass the
    policy by resolving differently a moment later (DNS rebinding).

    Args:
        networks: allowed non-public networks, such as "10.1.0.0/16".
    """

    def __init__(self, networks: Iterable[str]) -> None:
        self._networks = [ip_network(network) for network in networks]

    def allows(self, text: str) -> bool:
        """Return whether a callback may connect to this IP address."""
        address = _unwrap_ipv4(ip_address(text.partition("%")[0]))
        if any(address in network for network in self._networks):
            return True
        return address.is_global and not address.is_multicast


def _not_allowed(address: str) -> OSError:
    text = f"{address} is not public, and callbacks.private does not allow it"
    return OSError(errno.EACCES, text)


def _unwrap_ipv4(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address embedded in an IPv6 address, or else the address itself."""
    if isinstance(address, IPv4Address):
        return address
    if address.ipv4_mapped is not None:
        return address.ipv4_mapped
    if address.sixtofour is not None:
        return address.sixtofour
    return IPv4Address(int(address) & 0xFFFFFFFF) if address in _NAT64 else address


class NotDelivered(Exception):
    """The request must be retried; the message gives the reason."""


class HttpRequest(NamedTuple):
    """Request to a participant. `timeout` is in seconds."""

    method: str
    url: str
    headers: dict[str, str]
    body: bytes
    timeout: float = TIMEOUT


class HttpResponse(NamedTuple):
    """Response of a participant. `body` is cut off at `MAX_BODY` bytes."""

    status: int
    body: bytes = b""
    headers: Mapping[str, str] = MappingProxyType({})


class Sender(Protocol):
    """Wall clock and HTTP client of the notifier. Tests and the simulation supply their own."""

    def time(self) -> float:
        """Return the Unix time in seconds."""

    async def send(self, request: HttpRequest) -> HttpResponse:
        """Send a request and return its response. Raises NotDelivered."""

    async def close(self) -> None:
        """Close all connections."""


class _ResolverAdapter(AbstractResolver):
    """A `Resolver` with aiohttp's interface."""

    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        addresses = await self._resolver.resolve(host, flags=socket.AI_ADDRCONFIG)
        return for_aiohttp(host, port, addresses)

    async def close(self) -> None:
        """Do nothing: a lookup cannot be cancelled."""


class _FilteringConnector(TCPConnector):
    """Connector that enforces the policy with aiohttp 3.11, which has no `socket_factory`.

    A resolver is not enough, because aiohttp does not pass it the IP address of a URL.
    """

    def __init__(self, addresses: AddressPolicy, **options: Any) -> None:
        super().__init__(**options)
        self._addresses = addresses

    async def _resolve_host(self, host: str, port: int, traces: Any = None) -> list[ResolveResult]:
        results = await super()._resolve_host(host, port, traces)
        if allowed := [result for result in results if self._addresses.allows(result["host"])]:
            return allowed
        raise _not_allowed(results[0]["host"])


class HttpSender:
    """Sender that connects only to allowed addresses, without redirects, proxies or cookies."""

    def __init__(self, addresses: AddressPolicy) -> None:
        self._addresses = addresses
        self._resolver = Resolver()
        self._session: ClientSession | None = None

    def time(self) -> float:
        return time.time()

    async def send(self, request: HttpRequest) -> HttpResponse:
        try:
            async with asyncio.timeout(request.timeout):
                try:
                    return await self._send_once(request)
                except ClientConnectorError:
                    raise
                except ClientConnectionError:
                    # The receiver may have closed a reused connection. aiohttp does not resend a
                    # POST by itself, but participants must accept duplicates.
                    return await self._send_once(request)
        except TimeoutError:
            if self._resolver.is_pending(host := URL(request.url).raw_host or ""):
                raise NotDelivered(no_answer(host)) from None
            raise NotDelivered(f"no answer within {request.timeout:g} s") from None
        except ClientResponseError as error:  # its own text has the URL's query
            raise NotDelivered(f"the response is not valid HTTP: {error.message}") from error
        except (ClientError, OSError, ValueError) as error:
            raise NotDelivered(str(error) or type(error).__name__) from error

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def _send_once(self, request: HttpRequest) -> HttpResponse:
        if self._session is None:
            self._session = self._open()
        method, url, headers, body, _ = request
        async with self._session.request(
            method, for_sending(url), headers=headers, data=body or None, allow_redirects=False
        ) as response:
            return HttpResponse(response.status, await _read_body(response), response.headers)

    def _open(self) -> ClientSession:
        # The notifier limits concurrency. Responses are not decompressed, which bounds their cost.
        resolver = _ResolverAdapter(self._resolver)
        options: dict[str, Any] = {"limit": 0, "keepalive_timeout": KEEPALIVE, "resolver": resolver}
        connector = (
            _FilteringConnector(self._addresses, **options)
            if aiohttp.__version__.startswith("3.11.")
            else TCPConnector(socket_factory=self._socket, **options)
        )
        return ClientSession(
            connector=connector,
            headers={"Accept-Encoding": "identity"},
            timeout=ClientTimeout(),
            auto_decompress=False,
            cookie_jar=DummyCookieJar(),
            trust_env=False,
        )

    def _socket(self, address: Any) -> socket.socket:
        """Create a socket for a resolved address, after checking it against the policy."""
        family, kind, protocol, _, sockaddr = address
        if not self._addresses.allows(str(sockaddr[0])):
            raise _not_allowed(sockaddr[0])
        sock = socket.socket(family, kind, protocol)
        sock.setblocking(False)
        return sock


async def _read_body(response: ClientResponse) -> bytes:
    body = b""
    while len(body) < MAX_BODY and (chunk := await response.content.read(MAX_BODY - len(body))):
        body += chunk
    return body
