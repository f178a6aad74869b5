"""Connection setup: WebSocket handshake, HTTP fallback, and checks of the node's identity."""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

import aiohttp

from raftcoord.client.errors import Misused
from raftcoord.client.transport.addresses import Tls
from raftcoord.client.transport.http_connection import (
    HttpConnection,
    NotFromNode,
    UpgradeRefused,
    check_upgrade,
)
from raftcoord.client.transport.stream import Answer, ConnectionOver, Stream, Wire, error_of
from raftcoord.errors import (
    Malformed,
    MethodNotAllowed,
    NotFound,
    RaftcoordError,
    Unauthenticated,
    rest_wanted,
)

CONNECTING: Final = 3.0
"""Seconds allowed for connecting to one node."""
HANDSHAKE: Final = 2.0
"""Part of CONNECT_TIMEOUT allowed for the WebSocket handshake, which some proxies never answer."""
TOO_MANY: Final = 429
SHORTEST_REST: Final = 0.05
"""Seconds before a rate-limited status request is retried; doubled for each retry."""
UNREACHABLE: Final = (aiohttp.ClientError, OSError, TimeoutError, ConnectionOver)
"""Exceptions that mean that no node responds at an address."""
_UNKNOWN: Final = {"role": "unknown", "leader_http": None}
"""Placeholder status of a node that rate-limited the request; it is read again later."""
_NO_STREAM: Final = (Malformed, MethodNotAllowed, NotFound)
"""A node's errors if a proxy removed the handshake's headers, or if the node has no /v1/stream."""
_UNKNOWN_SIGNER: Final = frozenset((2, 18, 19, 20, 21))
"""OpenSSL's error codes for an unknown issuer (x509_vfy.h, X509_V_ERR_*)."""


class OtherCluster(ConnectionOver):
    """Raised when a node belongs to a different cluster than the client.

    Attributes:
        successor: name of that cluster if it may replace the client's; otherwise None.
    """

    def __init__(self, text: str, heir: str | None = None) -> None:
        super().__init__(text, sent=False)
        self.heir = heir


class Found(NamedTuple):
    """A connection, and the status of its node."""

    wire: Wire
    status: dict[str, Any]


class Dialer:
    """Factory of node connections for one event loop.

    Args:
        connector: factory for the aiohttp connector; None for TCP.
        tls: returns the TLS context for https:// addresses.
        credential: sent with each request and each handshake.

    Attributes:
        cluster: name of the cluster that nodes must belong to; None until a node has responded.
    """

    def __init__(
        self,
        connector: Callable[[], aiohttp.BaseConnector] | None,
        tls: Tls,
        credential: str | None,
    ) -> None:
        self.cluster: str | None = None
        self._connector = connector or partial(aiohttp.TCPConnector, limit=0)
        self._tls = tls
        self._headers = {} if credential is None else {"Authorization": f"Bearer {credential}"}
        self._http: aiohttp.ClientSession | None = None

    async def open(self, url: str) -> Found:
        """Connect to a node, by WebSocket if the network allows it.

        Raises:
            Misused: the server is not a raftcoord node, or belongs to another cluster.
            RaftcoordError: the node rejected the connection.
            One of UNREACHABLE: the node does not respond.
        """
        if self._http is None:
            self._http = aiohttp.ClientSession(
                connector=self._connector(),
                headers=self._headers,
                raise_for_status=check_upgrade,
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECTING),
            )
        tls = self._tls() or True
        failure: Exception | None = None
        try:
            async with asyncio.timeout(HANDSHAKE):
                stream = await Stream.open(self._http, url, tls)
            return await self._greet(stream)
        except UpgradeRefused as refusal:
            if refusal.answer and not isinstance(error_of(refusal.answer), _NO_STREAM):
                raise self._refusal(url, refusal.answer) from refusal
        except aiohttp.ClientSSLError as error:
            raise _other_tls(url, error) from error
        except (aiohttp.ClientConnectorError, OtherCluster):
            raise
        except aiohttp.ServerDisconnectedError:
            text = "it closed the connection without a word; perhaps it wants https://"
            failure = ConnectionOver(text, sent=False)
        except UNREACHABLE as error:
            failure = error
        # A proxy may decline WebSockets with an error page, or break the connection.
        plain = HttpConnection(url, self._http, tls, is_fallback=failure is not None)
        try:
            return await self._greet(plain)
        except OtherCluster:
            raise
        except UNREACHABLE as error:
            raise failure or error from error

    async def _greet(self, wire: Wire) -> Found:
        """Read the status of the node at the other end; close the connection if that fails."""
        try:
            return Found(wire, await self.status(wire))
        except BaseException:
            await wire.close()
            raise

    async def status(self, wire: Wire) -> dict[str, Any]:
        """Return the status of a node. Raises as `open`."""
        try:
            answer = await wire.ask("GET", "/v1/status")
            if answer.status == TOO_MANY and self.cluster is None:
                return _UNKNOWN  # it is a node, and there is no cluster name to compare yet
            rest = SHORTEST_REST
            while answer.status == TOO_MANY:  # reconnecting would cost another request
                wanted = rest_wanted(error_of(answer))
                await asyncio.sleep(max(rest, wanted) * random.uniform(1.0, 2.0))
                rest *= 2
                answer = await wire.ask("GET", "/v1/status")
        except NotFromNode as error:
            # If the client has reached the cluster before, the failure is temporary.
            if error.may_pass or self.cluster is not None:
                raise
            raise _no_node(wire.url, f": {error}") from error
        if answer.status != 200:
            raise self._refusal(wire.url, answer)
        value: dict[str, Any] = answer.value
        if "leader_http" not in value:
            raise _no_node(wire.url)
        if self.cluster not in (None, value["cluster"]):
            raise self._other(wire.url, value)
        self.cluster = value["cluster"]
        return value

    def _refusal(self, url: str, answer: Answer) -> RaftcoordError:
        """Return the error for a rejected connection, with advice on how to fix it."""
        error = error_of(answer)
        text = f"{url}: {error.detail}"
        if isinstance(error, Unauthenticated):
            text = f"{url} wants to know who asks: {error.detail}"
            if self._headers:
                text = f"{url} does not know this credential: {error.detail}"
            text += (
                "; pass credential= (RAFTCOORD_CREDENTIAL), or over https a certificate, cert="
                " (RAFTCOORD_CERT), which has to name an identity that there is"
            )
        return type(error)(text, **error.fields)

    def _other(self, url: str, status: dict[str, Any]) -> Exception:
        """Return the error for a node of another cluster.

        A cluster restored from a backup or from the last member of the client's cluster may replace
        it, never the reverse. A node that is not ready may not know its ancestors yet.
        """
        text = f"{url} belongs to cluster {status['cluster']}, not {self.cluster}"
        if self.cluster in [each["cluster"] for each in status["ancestors"]]:
            return OtherCluster(text, status["cluster"])
        if status["ready"]:
            return Misused(f"{text}: make a new client for it", reason="foreign", url=url)
        return OtherCluster(text)

    async def close(self) -> None:
        """Close the HTTP client."""
        if self._http is not None:
            await self._http.close()


def _no_node(url: str, why: str = "") -> Misused:
    return Misused(f"{url} is no node of raftcoord{why}", reason="foreign", url=url)


def _other_tls(url: str, error: aiohttp.ClientSSLError) -> Misused:
    """Return the error for a failed TLS handshake, which a retry cannot fix."""
    why = getattr(error, "certificate_error", None) or error.os_error
    text = f"{url} and this client do not agree on TLS: {why}"
    if getattr(why, "reason", None) == "WRONG_VERSION_NUMBER":
        text = f"{url} speaks no TLS: say http://"
    elif isinstance(why, ssl.SSLCertVerificationError):
        text = f"the certificate of {url} is not trusted here: {why.verify_message}"
        if why.verify_code in _UNKNOWN_SIGNER:
            text += "; pass its authority's certificate as ca (--ca, RAFTCOORD_CA)"
    return Misused(text, reason="tls", url=url)
