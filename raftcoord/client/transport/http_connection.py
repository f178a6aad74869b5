"""Requests over plain HTTP, for networks with proxies that block WebSockets.

A proxy also sends responses of its own: an error page when a node is too slow, a login page, a
redirect. They do not show whether a node executed the request. `parse_node_response` distinguishes
them from a node's responses.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping
from time import time
from typing import Any, Final

import aiohttp
import msgspec
from yarl import URL

from raftcoord.client.transport.credentials import Credential
from raftcoord.client.transport.stream import (
    CLOSED,
    CONNECT_TIMEOUT,
    HEADERS,
    PARTIAL,
    STATUS,
    NoResponse,
    OnPartial,
    Response,
)
from raftcoord.errors import LONGEST_REST
from raftcoord.shared.cluster_name import HEADER, OTHER_CLUSTER
from raftcoord.shared.network import retry_after

RESPONSE_TIMEOUT: Final = 10.0
"""Seconds allowed for a response, in addition to the request's `wait`."""
WATCH_HEAD_TIMEOUT: Final = CONNECT_TIMEOUT + 5.0
"""Seconds allowed for the head of a watch's response. A node gives up on a request after 5 s."""
WATCH_IDLE_TIMEOUT: Final = 25.0
"""Seconds without data after which a watch is considered dead; nodes send some every 15 s."""
_REVISION: Final = "Raftcoord-Revision"
_PROBLEM: Final = "application/problem+json"
_MSGPACK: Final = "application/msgpack"
_EVENTS: Final = "text/event-stream"

_encode = msgspec.msgpack.Encoder().encode
_from_json = msgspec.json.Decoder().decode
_DECODERS: Final = {
    _MSGPACK: msgspec.msgpack.Decoder().decode,
    "application/json": _from_json,
    _PROBLEM: _from_json,
}


class NotFromNode(NoResponse):
    """Raised for a response that did not come from a node. The request's outcome is unknown.

    Args:
        retry_after: the proxy's Retry-After in seconds, or 0.
        is_temporary: whether the proxy may forward later requests, for example once its node is up
            again. If False, there is probably no node behind this address.
    """

    def __init__(self, reason: str, *, retry_after: float, is_temporary: bool) -> None:
        super().__init__(reason, sent=True, retry_after=retry_after)
        self.is_temporary = is_temporary


class UpgradeRefused(Exception):
    """Raised when the response to a WebSocket handshake is not 101.

    Attributes:
        response: the node's response, or None if a proxy rejected the handshake.
    """

    def __init__(self, response: Response | None) -> None:
        super().__init__("no WebSocket")
        self.response = response


async def check_upgrade(response: aiohttp.ClientResponse) -> None:
    """Raise UpgradeRefused with the node's reason, which aiohttp's own error does not contain."""
    if response.status != 101:
        data = await response.read()
        raise UpgradeRefused(parse_node_response(response.status, response.headers, data))


def parse_node_response(status: int, headers: Mapping[str, str], data: bytes) -> Response | None:
    """Return a node's response, or None if it came from a proxy.

    Nodes mark each response with Raftcoord-Revision. If a proxy removes that header, a success is
    recognized by its MessagePack body. A node's errors are problems (RFC 9457) with a slug as their
    type; other servers use a URI.
    """
    media = _media(headers)
    decode = _DECODERS.get(media)
    if decode is None:
        return None
    try:
        value = decode(data)
    except ValueError:
        return None
    revision = headers.get(_REVISION, "")
    if not isinstance(value, dict):
        return None
    if status < 300:
        marked = revision.isdecimal() or media == _MSGPACK
        known = marked and media != _PROBLEM
    else:
        slug = value.get("type")
        known = isinstance(slug, str) and ":" not in slug and value.get("status") == status
    return Response(status, int(revision) if revision.isdecimal() else 0, value) if known else None


def _media(headers: Mapping[str, str]) -> str:
    return headers.get("Content-Type", "").partition(";")[0].strip().lower()


def not_from_node(status: int, headers: Mapping[str, str]) -> NotFromNode:
    """Return the error for a response that a proxy made."""
    location, media = headers.get("Location"), _media(headers)
    reason = f"HTTP {status} ({media or 'no content'}) came from a proxy, not from a raftcoord node"
    if 300 <= status < 400 and location:
        reason = f"it redirects to {location[:200]}; use the address of a node"
    is_temporary = status >= 500 or status in (408, 425, 429) or _REVISION in headers
    wait = retry_after(headers, time(), LONGEST_REST)
    return NotFromNode(reason, retry_after=wait, is_temporary=is_temporary)


class HttpConnection:
    """A `NodeConnection` over plain HTTP.

    Attributes:
        cluster: the only cluster that may execute the requests; None for any.
    """

    def __init__(
        self,
        url: str,
        http: aiohttp.ClientSession,
        tls: ssl.SSLContext | bool,
        credential: Credential,
    ) -> None:
        self.url = url
        self.is_open = True
        self.is_fallback = False
        self.cluster: str | None = None
        self._http = http
        self._tls = tls
        self._credential = credential
        self._in_flight: dict[asyncio.Timeout, bool] = {}  # whether the request is a watch
        self._close_reason = CLOSED

    @property
    def load(self) -> int:
        return len(self._in_flight)

    @property
    def is_awaited(self) -> bool:
        return not all(self._in_flight.values())

    async def request(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        *,
        wait: float = 0.0,
        on_partial: OnPartial | None = None,
    ) -> Response:
        """See `NodeConnection`. Cancelling closes the socket, which withdraws the request."""
        all_headers = {
            **HEADERS,
            **self._credential.headers(),
            "Accept": _MSGPACK if on_partial is None else _EVENTS,
            **(headers or {}),
        }
        if self.cluster is not None:
            all_headers[HEADER] = self.cluster
        data = None
        if body is not None:
            all_headers["Content-Type"] = _MSGPACK
            data = _encode(body)
        # The target is already encoded, and %2F must not be decoded.
        url = URL(self.url + target, encoded=True)
        # A status request is the ping of plain HTTP. It must notice a silent node soon.
        seconds = wait + (CONNECT_TIMEOUT if target == STATUS else RESPONSE_TIMEOUT)
        idle = None
        if on_partial is not None:
            seconds, idle = WATCH_HEAD_TIMEOUT, WATCH_IDLE_TIMEOUT
        # aiohttp's `total` would swallow a cancellation that arrives together with its own.
        limit, closing = asyncio.timeout(seconds), asyncio.timeout(None)
        self._in_flight[closing] = on_partial is not None
        try:
            async with (
                closing,
                limit,
                self._http.request(
                    method,
                    url,
                    data=data,
                    headers=all_headers,
                    timeout=aiohttp.ClientTimeout(total=None, sock_read=idle),
                    ssl=self._tls,
                    allow_redirects=False,  # a redirected POST would become a GET
                    raise_for_status=False,
                ) as response,
            ):
                if on_partial is not None and _media(response.headers) == _EVENTS:
                    limit.reschedule(None)
                    seconds = WATCH_IDLE_TIMEOUT
                    return await _read_events(response, on_partial)
                content = await response.read()
        except aiohttp.ClientConnectorError as error:
            self.is_open = False
            raise NoResponse(str(error), sent=False) from error
        except TimeoutError as error:
            self.is_open = False
            late = f"no response within {seconds:g} s"
            raise NoResponse(
                self._close_reason if closing.expired() else late, sent=True
            ) from error
        except (aiohttp.ClientError, OSError) as error:
            self.is_open = False
            raise NoResponse(str(error) or type(error).__name__, sent=True) from error
        finally:
            del self._in_flight[closing]
        parsed = parse_node_response(response.status, response.headers, content)
        if parsed is None:
            failure = not_from_node(response.status, response.headers)
            self.is_open = failure.retry_after > 0  # reconnecting would cost another request
            raise failure
        if parsed.status >= 400 and parsed.value.get("reason") == OTHER_CLUSTER:
            self.is_open = False  # the next connection finds out whether that is a successor
            raise NoResponse(f"{self.url}: {parsed.value.get('detail')}", sent=False)
        return parsed

    async def close(self, reason: str = CLOSED) -> None:
        """See `NodeConnection`."""
        self.is_open, self._close_reason = False, reason
        for closing in self._in_flight:
            if not closing.expired():
                closing.reschedule(0.0)


async def _read_events(response: aiohttp.ClientResponse, on_partial: OnPartial) -> Response:
    """Pass on each server-sent event (WHATWG HTML §9.2), and return the final response."""
    chunks, buffer = response.content.iter_any(), b""
    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT):  # a node sends the first message at once
            buffer = await anext(chunks, b"")
    except TimeoutError:
        text = f"no message within {RESPONSE_TIMEOUT:g} s; a proxy may buffer the response"
        raise NoResponse(text, sent=True) from None
    while True:
        *messages, buffer = buffer.split(b"\n\n")
        for message in messages:
            lines = [line.partition(b": ") for line in message.split(b"\n")]
            fields = {name: value for name, _, value in lines}
            data: Any = _from_json(fields[b"data"]) if b"data" in fields else None
            kind = fields.get(b"event", b"").decode()
            if kind == "end":
                return Response(data["status"], 0, data)
            event_id = fields.get(b"id", b"").decode()
            on_partial(Response(PARTIAL, 0, {"event": kind, "id": event_id, "data": data}))
        chunk = await anext(chunks, b"")
        if not chunk:
            raise NoResponse("the watch ended without a reason", sent=True)
        buffer += chunk
