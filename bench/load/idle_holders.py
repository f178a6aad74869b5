"""Imitations of a Python client that holds one lock, and does nothing else.

10,000 real clients would take the processor time that the nodes need. An imitation sends the same
requests at the same times, and changes its node for the same reasons. It differs in two ways: it
does not fall back to plain HTTP after a slow handshake, and it drops a node whose renewal is
overdue, where the client would still count a late response.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, cast

from msgspec import msgpack

from raftcoord.client import leases
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, HEADERS, HEARTBEAT, STATUS
from raftcoord.client.transport.terms import LEADER_CHECK_INTERVAL

_HANDSHAKE = {
    **HEADERS,
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "A" * 22 + "==",
    "Accept": "*/*",
}
_FIELDS = "".join(f"{name}: {value}\r\n" for name, value in _HANDSHAKE.items())
_BINARY, _PING = 0x82, 0x89


class _Stream(asyncio.Protocol):
    """A WebSocket (RFC 6455) for one small request at a time.

    Attributes:
        status: the node's status when it was last read.
        check_at: when to look for the leader from here, on the monotonic clock.
    """

    def __init__(self, address: str, sent: Counter[str]) -> None:
        self.address = address
        self.status: dict[str, Any] = {}
        self.check_at = 0.0
        self.transport: asyncio.Transport
        self._sent = sent
        self._loop = asyncio.get_running_loop()
        self.response: asyncio.Future[list[Any] | None] = self._loop.create_future()
        self._buffer = b""
        self._heartbeat = self._loop.call_later(HEARTBEAT, lambda: None)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._sent["handshake"] += 1
        head = f"GET /v1/stream HTTP/1.1\r\nHost: {self.address}\r\n{_FIELDS}\r\n"
        self.transport.write(head.encode())

    def connection_lost(self, exc: Exception | None) -> None:
        self._heartbeat.cancel()
        self._respond(None)

    async def request(self, method: str, target: str, *body: object) -> Any:
        """Return the value of a successful response. Raises OSError."""
        if self.transport.is_closing():
            raise ConnectionError(f"{self.address} has closed the connection")
        self._sent[target.rpartition("/")[2]] += 1
        self.response = self._loop.create_future()
        self._send(_BINARY, msgpack.encode([(1, method, target, *body)]))
        row = await self.response
        if row is None or row[1] != 200:
            raise OSError(f"{method} {target} failed: {row or 'the connection was closed'}")
        return row[3]

    def _send(self, kind: int, payload: bytes = b"") -> None:
        assert len(payload) < 126, "the length fits into the frame's second byte"
        if not self.transport.is_closing():
            self.transport.write(bytes((kind, 0x80 | len(payload), 0, 0, 0, 0)) + payload)

    def _ping(self) -> None:
        self._sent["ping"] += 1
        self._send(_PING)
        self._heartbeat = self._loop.call_later(HEARTBEAT / 2, self.transport.close)

    def data_received(self, data: bytes) -> None:
        self._heartbeat.cancel()
        self._heartbeat = self._loop.call_later(HEARTBEAT, self._ping)
        data = self._buffer + data
        if data.startswith(b"HTTP"):  # a node writes it in one piece
            if not data.startswith(b"HTTP/1.1 101"):
                self.transport.close()
            self._respond(None)
            return
        while len(data) >= 2:
            start, size = (2, data[1]) if data[1] < 126 else (4, int.from_bytes(data[2:4]))
            if len(data) < start + size:
                break
            if data[0] == _BINARY:
                self._respond(msgpack.decode(data[start : start + size])[0])
            data = data[start + size :]
        self._buffer = data

    def _respond(self, row: list[Any] | None) -> None:
        if not self.response.done():
            self.response.set_result(row)


class IdleHolder:
    """One holder.

    Args:
        ttl: seconds of its lease.
        addresses: "host:port" of each node, in the order in which to try them.
        sent: counts handshakes, pings, and requests by the last part of their path.

    Attributes:
        renewed_at: when the last successful renewal was sent, on the monotonic clock.
        least_left: the least seconds that its lease has had left when a renewal succeeded.
    """

    def __init__(self, name: str, ttl: float, addresses: Sequence[str], sent: Counter[str]) -> None:
        self.renewed_at, self.least_left = monotonic(), ttl
        self._ttl = ttl
        self._name = name
        self._addresses = list(addresses)
        self._sent = sent
        self._stream: _Stream | None = None
        self._keepalive = ""

    def left(self) -> float:
        """Return the seconds until a client would report the lock as lost."""
        return self.renewed_at + self._ttl * (1 - leases.RATE_ERROR) - leases.MARGIN - monotonic()

    async def acquire(self) -> None:
        """Open a session and take the lock. Raises OSError."""
        stream = self._stream = await self._connect(self._addresses[0])
        self.renewed_at, meta = monotonic(), {"host": self._name, "pid": 1}
        body = {"ttl": self._ttl, "meta": meta}
        session = (await stream.request("POST", "/v1/sessions", body))["id"]
        holder = {"session": session, "owner": self._name}
        await stream.request("POST", f"/v1/locks/{self._name}/acquire", holder)
        self._keepalive = f"/v1/sessions/{session}/keepalive"

    async def hold(self) -> None:
        """Renew the lease until it is lost, or until cancelled."""
        interval = leases.renewal_interval(self._ttl)
        due = monotonic() + random.uniform(0, interval)  # real clients start independently
        try:
            while self.left() > 0:
                if self._stream is not None and self._stream.check_at < due:
                    await asyncio.sleep(self._stream.check_at - monotonic())
                    with suppress(OSError):
                        await self._follow_leader(self._stream)
                    continue
                await asyncio.sleep(due - monotonic())
                try:
                    await self._renew()
                    due = self.renewed_at + interval
                except OSError:  # including a timeout
                    self._leave()
                    due = monotonic() + 0.05
        finally:
            self._leave()

    async def _renew(self) -> None:
        sent = monotonic()
        async with asyncio.timeout(self._ttl / leases.ATTEMPTS_PER_TTL):
            stream = self._stream = self._stream or await self._connect(self._addresses[0])
            response = await stream.request("POST", self._keepalive)
        self.least_left, self.renewed_at = min(self.least_left, self.left()), sent
        if stream.status["role"] == "leader" and stream.status["term"] == response["term"]:
            stream.check_at = monotonic() + LEADER_CHECK_INTERVAL

    async def _follow_leader(self, old: _Stream) -> None:
        is_new, old.check_at = not old.check_at, monotonic() + LEADER_CHECK_INTERVAL
        if not is_new:
            old.status = await old.request("GET", STATUS)
        if old.status["role"] != "leader" and (leader := old.status["leader_http"]):
            self._stream = await self._connect(leader)
            self._addresses.sort(key=lambda address: address != leader)
            old.transport.close()

    async def _connect(self, address: str) -> _Stream:
        host, _, port = address.rpartition(":")
        loop, stream = asyncio.get_running_loop(), _Stream(address, self._sent)
        async with asyncio.timeout(CONNECT_TIMEOUT):
            try:
                transport, _ = await loop.create_connection(lambda: stream, host, int(port))
            except BaseException:
                stream.connection_lost(None)  # uvloop omits it after a cancellation
                raise
            try:
                await stream.response
                stream.status = await stream.request("GET", STATUS)
            except BaseException:
                transport.close()
                raise
        return stream

    def _leave(self) -> None:
        """Close the connection, and try its node last."""
        if self._stream is not None:
            self._stream.transport.close()
        self._stream, self._addresses = None, [*self._addresses[1:], self._addresses[0]]
