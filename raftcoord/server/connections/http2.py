"""The switch of a connection to HTTP/2, which only gRPC clients use.

Those clients follow etcd's member list, so one port has to serve both versions. They begin with a
preface that no HTTP/1.1 request has (RFC 9113 §3.4).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final, NamedTuple

from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.streaming import LAST_MESSAGE_LINGER

_log = logging.getLogger("raftcoord.door")

PREFACE_START: Final = b"PRI "
HIGHEST_STREAM: Final = (1 << 31) - 1
WARNING_INTERVAL: Final = 60.0
"""Minimum seconds between warnings about rejected clients."""
_SETTINGS, _GOAWAY, _HTTP_1_1_REQUIRED = 0x4, 0x7, 0xD
_MAX_CONCURRENT_STREAMS = 0x3


class Handover(NamedTuple):
    """An accepted connection, which still counts towards the server's limits.

    Attributes:
        handle: checks and handles a request of this connection.
        is_spare: returns whether it exceeds the connection limit; see `admission`.
        lost: reports its end.
    """

    transport: asyncio.Transport
    handle: Callable[[Request], Awaitable[Response]]
    is_spare: Callable[[], bool]
    lost: Callable[[Exception | None], None]


class Http2Protocol(asyncio.Protocol):
    """The protocol of a connection from its preface on. This base class ignores all input."""

    def __init__(self, handover: Handover) -> None:
        self.handover = handover

    def stop(self) -> None:
        """Close the connection once its requests have their responses: the node is stopping."""
        self.handover.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.handover.lost(exc)


class NoGrpc:
    """Protocol factory of a node that does not serve gRPC.

    It tells the reason to the client, and to the operator, since many clients do not show it.
    """

    def __init__(self, remedy: str) -> None:
        self._reason = f"this node does not serve gRPC: {remedy}"
        self._warned_at = -inf

    def __call__(self, handover: Handover) -> Http2Protocol:
        loop = asyncio.get_running_loop()
        if loop.time() - self._warned_at >= WARNING_INTERVAL:
            self._warned_at = loop.time()
            _log.warning("a client tried HTTP/2, but %s", self._reason)
        goaway = bytes(4) + _HTTP_1_1_REQUIRED.to_bytes(4) + self._reason.encode()  # §6.8
        handover.transport.write(_frame(_SETTINGS, b"") + _frame(_GOAWAY, goaway))
        loop.call_later(LAST_MESSAGE_LINGER, handover.transport.abort)
        return Http2Protocol(handover)


def stream_limit_frame(limit: int) -> bytes:
    """Return a SETTINGS frame with the limit on concurrent streams (§6.5.2)."""
    return _frame(_SETTINGS, _MAX_CONCURRENT_STREAMS.to_bytes(2) + limit.to_bytes(4))


def shutdown_notice_frame() -> bytes:
    """Return a GOAWAY that rejects no call, but makes the client start no further one (§6.8)."""
    return _frame(_GOAWAY, HIGHEST_STREAM.to_bytes(4) + bytes(4))


def _frame(kind: int, payload: bytes) -> bytes:
    """Return a frame without flags, for the connection as a whole (§4.1)."""
    return len(payload).to_bytes(3) + bytes([kind]) + bytes(5) + payload
