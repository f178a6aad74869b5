"""Connection setup: WebSocket handshake, HTTP fallback, and checks of the node's identity."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import aiohttp

from raftcoord.client.errors import Misused, require_cluster
from raftcoord.client.runtime import jitter
from raftcoord.client.transport.addresses import TlsProvider
from raftcoord.client.transport.credentials import CREDENTIAL_FILE, Credential
from raftcoord.client.transport.http_connection import (
    HttpConnection,
    NotFromNode,
    UpgradeRefused,
    check_upgrade,
)
from raftcoord.client.transport.quiet_socket import QuietSocket
from raftcoord.client.transport.stream import (
    HEADERS,
    STATUS,
    STREAM,
    NodeConnection,
    NoResponse,
    OtherCluster,
    Response,
    Stream,
    error_of,
)
from raftcoord.errors import (
    Malformed,
    MethodNotAllowed,
    NotFound,
    RaftcoordError,
    Unauthenticated,
    rest_wanted,
)
from raftcoord.shared.cluster_name import ClusterName, descends_from

HANDSHAKE_TIMEOUT: Final = 2.0
"""Seconds after which plain HTTP is tried beside a WebSocket handshake, which some proxies never
answer."""
PROVEN_HANDSHAKE_TIMEOUT: Final = 10.0
"""The same once a WebSocket has worked. The cause is then rather a busy node, for which the second
connection would be more work."""
QUEUE_WAIT: Final = 7.0
"""Further seconds for the first status over plain HTTP, which may queue like a handshake."""
_STANDBY: Final = {"Raftcoord-Standby": "true"}
_CAN_MOVE: Final = {"Raftcoord-Can-Move": "true"}
TOO_MANY_REQUESTS: Final = 429
STATUS_RETRY_DELAY: Final = 0.05
"""Seconds before a rate-limited status request is retried; doubled for each retry."""
_UNKNOWN: Final = {"role": "unknown", "leader_http": None}
"""Placeholder status of a node that rate-limited the request; it is read again later."""
_NO_STREAM: Final = (Malformed, MethodNotAllowed, NotFound)
"""A node's errors if a proxy removed the handshake's headers, or changed its method or path."""
_UNKNOWN_SIGNER: Final = frozenset((2, 18, 19, 20, 21))
"""OpenSSL's error codes for an unknown issuer (x509_vfy.h, X509_V_ERR_*)."""


class Connected(NamedTuple):
    """A connection, and the status of its node."""

    connection: NodeConnection
    status: dict[str, Any]


class Idle(NamedTuple):
    """An unused standby, and the status of its node."""

    stream: Stream
    socket: QuietSocket
    status: dict[str, Any]

    @property
    def connected(self) -> Connected:
        return Connected(self.stream, self.status)


class Dialer:
    """Factory of node connections for one event loop.

    Args:
        connector: factory for the aiohttp connector.
        tls: returns the TLS context for https:// addresses.
        credential: sent with each request and each handshake.
        expected: the cluster to begin with. The dialers of a client share it, and keep it current.

    Attributes:
        cluster: name of the cluster that nodes must belong to; None until a node has responded.
    """

    UNREACHABLE: Final = (aiohttp.ClientError, OSError, TimeoutError, NoResponse)
    """Exceptions that mean that no node responds at an address."""

    def __init__(
        self,
        connector: Callable[[], aiohttp.BaseConnector],
        tls: TlsProvider,
        credential: Credential,
        expected: ClusterName,
    ) -> None:
        self.cluster: str | None = None
        self._expected = expected
        self._connector = connector
        self._tls = tls
        self._credential = credential
        self._http: aiohttp.ClientSession | None = None
        self._has_upgraded = False
        self._plain_urls: set[str] = set()  # where only plain HTTP worked the last time

    async def open(self, url: str, *, can_move: bool = False) -> Connected:
        """Connect to a node, by WebSocket if the network allows it. The caller limits the time.

        Args:
            can_move: whether the caller responds to `Stream.asked_to_move`.

        Raises:
            Misused: the server is no node of this cluster, or the client is closed.
            RaftcoordError: the node rejected the connection.
            One of UNREACHABLE: the node does not respond.
        """
        http, tls = self._session(), self._tls() or True
        failure: Exception | None = None
        plain = HttpConnection(url, http, tls, self._credential)
        try:
            return await self._identify(await self._upgrade(url, tls, can_move=can_move))
        except UpgradeRefused as rejection:
            if rejection.response and not isinstance(error_of(rejection.response), _NO_STREAM):
                await self._rule_out_other_cluster(plain, rejection.response)
                raise self._rejection(url, rejection.response) from rejection
        except aiohttp.ClientSSLError as error:
            raise _tls_error(url, error) from error
        except (aiohttp.ClientConnectorError, OtherCluster):
            raise
        except aiohttp.ServerDisconnectedError:
            causes = "" if url.startswith("https:") else "require https://, or "
            text = f"the node may {causes}be at its connection limit"
            failure = NoResponse(f"connection closed without a response; {text}", sent=False)
        except self.UNREACHABLE as error:
            failure = error
        self._require_open()  # closing the client breaks the handshake
        # A proxy may decline WebSockets with an error page, or break the connection.
        plain.is_fallback = failure is not None
        try:
            connected = await self._identify(plain)
        except OtherCluster:
            raise
        except self.UNREACHABLE as error:
            raise failure or error from error
        plain.cluster = self.cluster  # unlike a stream, it is not tied to the node that responded
        self._plain_urls.add(url)
        return connected

    async def _upgrade(self, url: str, tls: ssl.SSLContext | bool, *, can_move: bool) -> Stream:
        """Open a WebSocket. Raises TimeoutError if it is slow while plain HTTP gets a response."""
        http, loop = self._session(), asyncio.get_running_loop()
        is_proven = self._has_upgraded and url not in self._plain_urls

        async def try_plain_http() -> None:
            await asyncio.sleep(PROVEN_HANDSHAKE_TIMEOUT if is_proven else HANDSHAKE_TIMEOUT)
            if await _responds(HttpConnection(url, http, tls, self._credential)):
                limit.reschedule(loop.time())

        async with asyncio.timeout(None) as limit:
            beside = loop.create_task(try_plain_http())
            try:
                offers = _CAN_MOVE if can_move else None
                stream = await Stream.open(http, url, tls, self._credential, offers)
            finally:
                if not loop.is_closed():  # it is, if the program has dropped it
                    beside.cancel()
        self._has_upgraded = True
        self._plain_urls.discard(url)
        return stream

    async def open_standby(self, url: str) -> Idle:
        """Open a WebSocket as a `standby`. Raises as `open`."""
        presented = self._credential.value
        try:
            opened = await self._session().ws_connect(
                url + STREAM,
                headers=HEADERS | self._credential.headers() | _STANDBY | _CAN_MOVE,
                autoping=False,
                max_msg_size=0,
                ssl=self._tls() or True,
            )
        except UpgradeRefused as rejection:
            raise NoResponse(f"{url} declines a standby", sent=False) from rejection
        socket = QuietSocket(opened)
        stream = Stream(url, socket, self._credential, presented)
        return Idle(stream, socket, (await self._identify(stream)).status)

    def _session(self) -> aiohttp.ClientSession:
        """Return the HTTP client. Raises Misused after `close`."""
        if self._http is None:
            self._http = aiohttp.ClientSession(
                connector=self._connector(),
                raise_for_status=check_upgrade,
                timeout=aiohttp.ClientTimeout(total=None),  # `sock_connect` would include TLS
            )
        self._require_open()
        return self._http

    def _require_open(self) -> None:
        """Raise Misused after `close`, where aiohttp would raise RuntimeError."""
        if self._http is not None and self._http.closed:
            raise Misused("the client is closed", reason="closed")

    async def _rule_out_other_cluster(self, plain: HttpConnection, rejection: Response) -> None:
        """Raise Misused if a new client's credential was rejected by another cluster's node."""
        is_new = self._expected.required is not None and not self._expected.was_reached
        if is_new and isinstance(error_of(rejection), Unauthenticated):
            with suppress(NoResponse):
                status = (await plain.request("GET", STATUS)).value
                if "leader_http" in status:
                    require_cluster(self._expected, plain.url, status)

    async def _identify(self, connection: NodeConnection) -> Connected:
        """Read the status of the node at the other end; close the connection if that fails."""
        try:
            return Connected(connection, await self.status(connection, wait=QUEUE_WAIT))
        except BaseException:
            await connection.close()
            raise

    async def status(self, connection: NodeConnection, *, wait: float = 0.0) -> dict[str, Any]:
        """Return the status of a node. Raises as `open`."""
        try:
            response = await connection.request("GET", STATUS, wait=wait)
            if response.status == TOO_MANY_REQUESTS and self._expected.required is None:
                return _UNKNOWN  # it is a node, and there is no cluster name to compare yet
            delay = STATUS_RETRY_DELAY
            while response.status == TOO_MANY_REQUESTS:  # reconnecting would cost another request
                wanted = rest_wanted(error_of(response))
                await asyncio.sleep(max(delay, wanted) * jitter.uniform(1.0, 2.0))
                delay *= 2
                response = await connection.request("GET", STATUS)
        except NotFromNode as error:
            # If the client has reached the cluster before, the failure is temporary.
            if error.is_temporary or self.cluster is not None:
                raise
            raise _not_a_node(connection.url, f": {error}") from error
        if response.status != 200:
            raise self._rejection(connection.url, response)
        value: dict[str, Any] = response.value
        if "leader_http" not in value:
            raise _not_a_node(connection.url)
        if not self._expected.was_reached:
            require_cluster(self._expected, connection.url, value)
            self.switch_to(value["cluster"])
        self.cluster = self.cluster or self._expected.name
        if self.cluster != value["cluster"]:
            raise self._other_cluster(connection.url, value)
        return value

    def switch_to(self, cluster: str) -> None:
        """Accept only the nodes of this cluster from now on."""
        self.cluster = self._expected.name = cluster
        self._expected.was_reached = True

    def _rejection(self, url: str, response: Response) -> RaftcoordError:
        """Return the error for a rejected connection, with advice on how to fix it."""
        error = error_of(response)
        text = f"{url}: {error.detail}"
        if isinstance(error, Unauthenticated):
            self._credential.reload_soon()  # other nodes may be down, so this error is not final
            text = f"{url} requires authentication: {error.detail}"
            if value := self._credential.value:
                text = f"{url} does not know this credential: {error.detail}"
                if os.path.isfile(value):
                    text += f"; it names a file, which needs a pathlib.Path or {CREDENTIAL_FILE}"
            text += (
                "; pass credential= (RAFTCOORD_CREDENTIAL), or over https a certificate, cert="
                " (RAFTCOORD_CERT), which must name an existing identity"
            )
        return type(error)(text, **error.fields)

    def _other_cluster(self, url: str, status: dict[str, Any]) -> Exception:
        """Return the error for a node of another cluster.

        A cluster restored from a backup or from the last member of the client's cluster may replace
        it, never the reverse. A node that is not ready may not know its ancestors yet.
        """
        text = f"{url} belongs to cluster {status['cluster']}, not {self.cluster}"
        if descends_from(status, self.cluster):
            return OtherCluster(text, status["cluster"])
        if status["ready"]:
            return Misused(f"{text}: create a new client for it", reason="foreign", url=url)
        return OtherCluster(text)

    async def close(self) -> None:
        """Close the HTTP client."""
        if self._http is not None:
            await self._http.close()


async def _responds(plain: HttpConnection) -> bool:
    """Return whether a node or a proxy responds to a plain request."""
    try:
        await plain.request("GET", STATUS, wait=QUEUE_WAIT)
    except NoResponse as error:
        return isinstance(error, NotFromNode)
    return True


def _not_a_node(url: str, reason: str = "") -> Misused:
    return Misused(f"{url} is not a raftcoord node{reason}", reason="foreign", url=url)


def _tls_error(url: str, error: aiohttp.ClientSSLError) -> Misused:
    """Return the error for a failed TLS handshake, which a retry cannot fix."""
    reason = getattr(error, "certificate_error", None) or error.os_error
    text = f"the TLS handshake with {url} failed: {reason}"
    if getattr(reason, "reason", None) == "WRONG_VERSION_NUMBER":
        text = f"{url} does not use TLS: enable it there, or use http:// in a trusted network"
    elif isinstance(reason, ssl.SSLCertVerificationError):
        text = f"the certificate of {url} is not trusted here: {reason.verify_message}"
        if reason.verify_code in _UNKNOWN_SIGNER:
            text += "; pass its authority's certificate as ca (--ca, RAFTCOORD_CA)"
    return Misused(text, reason="tls", url=url)
