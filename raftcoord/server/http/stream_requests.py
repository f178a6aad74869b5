"""Requests of `/v1/stream`, as they are read and as handlers see them."""

import asyncio
from typing import Any

import msgspec
from multidict import CIMultiDict

from raftcoord.commands.access import Caller
from raftcoord.server.api.auth import HEADER
from raftcoord.server.api.router import Handler
from raftcoord.server.gateway.in_flight import Member, Submission
from raftcoord.server.gateway.waiters import AcquireWait
from raftcoord.server.routes import locks


class RequestFrame(msgspec.Struct, array_like=True, gc=False):
    """A request on the wire."""

    id: int
    method: str
    target: str = ""
    body: msgspec.Raw = msgspec.Raw(b"")
    headers: dict[str, str] | None = None


class StandIn:
    """As much of an HTTP request as handlers look at: headers, and a body that is here.
    transport: of its connection, which may say who the caller is."""

    __slots__ = ("_data", "headers", "transport")

    def __init__(
        self, request: RequestFrame, authorization: str | None, transport: asyncio.Transport
    ) -> None:
        self.transport = transport
        self.headers = CIMultiDict(request.headers or {})
        if authorization is not None:
            self.headers.setdefault(HEADER, authorization)
        self.headers["Content-Type"] = "application/msgpack"
        # Values arrive decoded, in one representation: its entity tags are those of JSON.
        self.headers.setdefault("Accept", "application/json")
        self._data = bytes(request.body)

    @property
    def content(self) -> "StandIn":
        return self

    @property
    def remote(self) -> str:
        return address_of(self.transport)

    def is_eof(self) -> bool:
        return True

    def read_nowait(self) -> bytes:
        return self._data


class StreamRequest:
    """A request without a response yet.

    Attributes:
        task: of its handler, if it needs one.
        handler: of its route, if it needs none.
        wait: if it is an acquire that was sent by itself.
        change, command, caller, seq: of a plain command, see `in_flight.PlainCommand`.
        began, id, submission, waited: see `requests.Asked`.
    """

    __slots__ = (
        "began",
        "caller",
        "cancelled",
        "change",
        "command",
        "handler",
        "id",
        "request",
        "seq",
        "submission",
        "task",
        "wait",
    )

    waited = 0.0
    caller: Caller
    change: locks.Change
    command: Any
    seq: int

    def __init__(self, request: RequestFrame, began: float) -> None:
        self.request = request
        self.began = began
        self.id = ""
        self.submission: Submission | Member | None = None
        self.handler: Handler | None = None
        self.wait: AcquireWait | None = None
        self.task: asyncio.Task[None] | None = None
        self.cancelled = False

    def line(self) -> tuple[str, str]:
        """Its method and its target."""
        return self.request.method, self.request.target


def address_of(transport: asyncio.Transport) -> str:
    """The caller's, as far as it is known."""
    peer = transport.get_extra_info("peername")
    return str(peer[0]) if peer else ""
