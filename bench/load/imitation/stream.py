"""The stream of an imitated holder: a WebSocket (RFC 6455) for small requests, without a task."""

from __future__ import annotations

import asyncio
import ssl
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from msgspec import msgpack

from bench.load.imitation.tls import TlsSession, TlsSessions
from raftcoord.client.transport.stream import HEADERS, HEARTBEAT, NOTICE, STATUS, STREAM, Response
from raftcoord.server.flow import departure, standbys

_HANDSHAKE = {
    **HEADERS,
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "A" * 22 + "==",
    "Accept": "*/*",
    departure.HEADER: "true",
}
_FIELDS = "".join(f"{name}: {value}\r\n" for name, value in _HANDSHAKE.items())
_BINARY, _CLOSE, _PING, _PONG = 0x82, 0x88, 0x89, 0x8A


class HolderStream(asyncio.Protocol):
    """A connection to one node.

    Args:
        address: "host:port".
        sent: counts handshakes, pings, and requests by the last part of their path.
        sessions: the source of its TLS session; None for plain text.
        is_standby: whether it is an unused standby, which sends no pings.

    Attributes:
        status: the node's status when it was last read.
        is_asked_to_move: whether the node is stopping, and waits for `let_node_stop`.
        on_notice: called when it says so.
    """

    def __init__(
        self,
        address: str,
        sent: Counter[str],
        sessions: TlsSessions | None,
        *,
        is_standby: bool = False,
    ) -> None:
        self.address = address
        self.status: dict[str, Any] = {}
        self.is_asked_to_move = False
        self.on_notice: Callable[[], object] = lambda: None
        self._sent = sent
        self._sessions = sessions
        self._tls: TlsSession | None = None
        self._is_standby = is_standby
        self._transport: asyncio.Transport | None = None
        self._loop = asyncio.get_running_loop()
        self._heard = asyncio.Event()
        self._pending: dict[int, asyncio.Future[Response | None]] = {}
        self._last_id = 0
        self._is_retired = False
        self._buffer = b""
        self._heartbeat: asyncio.TimerHandle | None = None

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    async def open(self) -> None:
        """Connect, and read the node's status. The caller limits the time. Raises OSError."""
        host, _, port = self.address.rpartition(":")
        if self._sessions is not None:
            await self._sessions.turns.wait_to_start()
        try:
            await self._loop.create_connection(lambda: self, host, int(port))
            await self._heard.wait()
            await self.read_status()
        except BaseException:
            self.close()
            raise

    async def read_status(self) -> None:
        """Update `status`. Raises OSError."""
        self.status = await self.request("GET", STATUS)

    async def take(self) -> None:
        """Make a standby a regular stream, once it has responded to a ping. Raises OSError."""
        if self.is_open:
            self._is_standby = False
            self._heard.clear()
            self._sent["ping"] += 1
            self._write(_PING)
            await self._heard.wait()
        if not self.is_open:
            raise ConnectionError(f"{self.address} has closed the standby")

    def send(self, method: str, target: str, *body: object) -> asyncio.Future[Response | None]:
        """Send a request, and return its future response; None if the connection ends first."""
        response: asyncio.Future[Response | None] = self._loop.create_future()
        if not self.is_open:
            response.set_result(None)
            return response
        self._sent[target.rpartition("/")[2]] += 1
        self._last_id += 1
        self._pending[self._last_id] = response
        self._write(_BINARY, msgpack.encode([(self._last_id, method, target, *body)]))
        return response

    async def request(self, method: str, target: str, *body: object) -> Any:
        """Return the value of a successful response. Raises OSError."""
        response = await self.send(method, target, *body)
        if response is None or response.status != 200:
            raise OSError(f"{method} {target} failed: {response or 'the connection was closed'}")
        return response.value

    def let_node_stop(self) -> None:
        """Tell a stopping node that it need not wait for this holder any longer."""
        self._write(_BINARY, msgpack.encode([(NOTICE, "CANCEL")]))

    def retire(self) -> None:
        """Close the connection once its requests have their responses."""
        self._is_retired = True
        if not self._pending:
            self.close()

    def close(self) -> None:
        """Close the connection now."""
        if self._transport is not None:
            self._transport.abort()
        self.connection_lost(None)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._sessions is None:
            self._upgrade()
        else:
            self._tls = self._sessions.take()
            self._transport.write(self._tls.hello)

    def _upgrade(self) -> None:
        self._sent["handshake"] += 1
        fields = f"{_FIELDS}{standbys.HEADER}: true\r\n" if self._is_standby else _FIELDS
        head = f"GET {STREAM} HTTP/1.1\r\nHost: {self.address}\r\n{fields}\r\n"
        self._send_bytes(head.encode())

    def connection_lost(self, exc: Exception | None) -> None:
        if self._sessions is not None and self._tls is not None:
            self._sessions.give_back(self._tls)
        self._tls = None
        self._transport = None
        self._heard.set()
        if self._heartbeat is not None:
            self._heartbeat.cancel()
        for number in list(self._pending):
            self._respond(number, None)

    def data_received(self, data: bytes) -> None:
        if self._sessions is None or self._tls is None:
            self._receive(data)
        elif self._tls.is_established:
            self._decrypt(data)
        else:
            self._sessions.turns.continue_with(partial(self._decrypt, data))

    def _decrypt(self, data: bytes) -> None:
        if (tls := self._tls) is None:  # the connection has ended while it waited for its turn
            return
        was_established = tls.is_established
        try:
            plain = tls.decrypt(data)
        except ssl.SSLError:
            self.close()
            return
        if not tls.is_established:
            self._send_bytes(b"")  # the node may have asked for another hello
        elif not was_established:
            self._upgrade()
        if plain:
            self._receive(plain)

    def _receive(self, data: bytes) -> None:
        self._heard.set()
        if self._heartbeat is not None:
            self._heartbeat.cancel()
        if not self._is_standby:
            self._heartbeat = self._loop.call_later(HEARTBEAT, self._ping)
        data = self._buffer + data
        if data.startswith(b"HTTP"):  # a node writes it in one piece
            if not data.startswith(b"HTTP/1.1 101"):
                self.close()
                return
            data = data.partition(b"\r\n\r\n")[2]
        while len(data) >= 2:
            start, size = (2, data[1]) if data[1] < 126 else (4, int.from_bytes(data[2:4]))
            if len(data) < start + size:
                break
            self._on_frame(data[0], data[start : start + size])
            data = data[start + size :]
        self._buffer = data

    def _on_frame(self, kind: int, payload: bytes) -> None:
        if kind == _BINARY:
            for number, status, revision, value, *_ in msgpack.decode(payload):
                if number == NOTICE:
                    self.is_asked_to_move = True
                    self.on_notice()
                else:
                    self._respond(number, Response(status, revision, value))
            if self._is_retired and not self._pending:
                self.close()
        elif kind == _PING:
            self._write(_PONG, payload)
        elif kind == _CLOSE:
            self.close()

    def _respond(self, number: int, response: Response | None) -> None:
        future = self._pending.pop(number, None)
        if future is not None and not future.done():
            future.set_result(response)

    def _write(self, kind: int, payload: bytes = b"") -> None:
        assert len(payload) < 126, "the length fits into the frame's second byte"
        self._send_bytes(bytes((kind, 0x80 | len(payload), 0, 0, 0, 0)) + payload)

    def _send_bytes(self, plain: bytes) -> None:
        if self._transport is not None and self.is_open:
            self._transport.write(plain if self._tls is None else self._tls.encrypt(plain))

    def _ping(self) -> None:
        self._sent["ping"] += 1
        self._write(_PING)
        self._heartbeat = self._loop.call_later(HEARTBEAT / 2, self.close)
