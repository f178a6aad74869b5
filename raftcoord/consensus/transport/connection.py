"""One connection to a peer: a handshake, then frames.

The socket reads directly into this asyncio protocol's buffers. An unauthenticated peer gets one
buffer of `handshake.BOUND` bytes, and only the next handshake part is read. Once closed locally, a
connection delivers nothing more, even if the socket holds data.
"""

import asyncio
import ssl
from typing import Any, Protocol, cast

from raftcoord.consensus.transport.frames import BadFrame, FrameReader, FrameWriter
from raftcoord.consensus.transport.handshake import BOUND, Handshake, Refused
from raftcoord.consensus.transport.peers import peer_node
from raftcoord.consensus.transport.tls import TlsLayer
from raftcoord.shared import system

# TCP keepalive: idle seconds before the first probe, seconds between probes, and number of probes.
# Raft's own timeouts detect a dead peer much earlier.
_KEEPALIVE = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 5}
_USER_TIMEOUT_MS = 10_000

_HANDSHAKE, _LINKED, _CLOSED = range(3)


class Owner(Protocol):
    """The transport, as its connections see it. Called from the loop only."""

    counters: dict[str, int]
    lowest_level: int

    def opened(self, connection: "PeerConnection") -> bool:
        """Register a connected socket. Return False to close it because there are too many."""

    def belongs(self, connection: "PeerConnection") -> bool:
        """Return whether an authenticated peer may have this cluster's data, or none."""

    def admits(self, connection: "PeerConnection") -> bool:
        """Return whether to keep an authenticated connection; False if a better one exists."""

    def linked(self, connection: "PeerConnection") -> None:
        """Handle a completed handshake. Frames may be sent from now on."""

    def deliver(self, connection: "PeerConnection", messages: list[Any]) -> None:
        """Handle the messages of one frame."""

    def refused(self, connection: "PeerConnection", reason: str) -> None:
        """Handle a failed handshake."""

    def broken(self, connection: "PeerConnection", reason: str) -> None:
        """Handle an invalid frame."""

    def lost(self, connection: "PeerConnection") -> None:
        """Handle a close by either side. Called once, after `opened`."""


class PeerConnection(asyncio.BufferedProtocol):
    """Connection to a peer. It is "linked" once the handshake has succeeded.

    Args:
        tls: TLS context, or None for plain text. The peer's certificate must name its id.

    Attributes:
        id, incarnation, boot, level, origin, founding: the peer's authenticated identity. During
            the handshake, `id` is the dialed id, or empty for an incoming connection.
        order: the transport's sequence number when the socket opened.
        linked_order: the transport's sequence number when the handshake ended.
        problem: explanation of a rejection, if there is one.
        has_responded: whether a whole part of the peer's handshake has arrived.
    """

    def __init__(
        self,
        owner: Owner,
        handshake: Handshake,
        *,
        dialed_id: str,
        timeout: float,
        shape: Any,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.id = dialed_id
        self.dialed = bool(dialed_id)
        self.incarnation = 0
        self.boot = 0
        self.level = 0
        self.origin = 0
        self.founding = 0
        self.order = 0
        self.linked_order = 0
        self.linked_at = 0.0
        self.node = peer_node(dialed_id)
        self.writer = FrameWriter()
        self.unsent = 0
        self.problem = ""
        self.has_responded = False
        self.is_linked = False
        """Whether frames may be sent and are delivered."""
        self._owner = owner
        self._handshake: Handshake | None = handshake
        self._timeout = timeout
        self._shape = shape
        self._buffer = memoryview(bytearray(BOUND))
        self._filled = 0
        self._reader: FrameReader | None = None
        self._stage = _HANDSHAKE
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._tls = tls
        self._tls_layer: TlsLayer | None = None

    def begin(self) -> asyncio.BufferedProtocol:
        """Return the protocol for a new socket: this connection or its TLS wrapper."""
        if self._tls is None:
            return self
        self._tls_layer = TlsLayer(
            self, self._tls, server_side=not self.dialed, failed=self._tls_failed
        )
        return self._tls_layer

    @property
    def is_open(self) -> bool:
        """Whether the connection has not been closed."""
        return self._stage != _CLOSED

    def measure(self) -> None:
        """Update `unsent` with the size of the socket's write buffer, which only `write` raises."""
        transport = self._transport
        self.unsent = 0 if transport is None else transport.get_write_buffer_size()

    def write(self) -> None:
        """Write the buffered messages, unless the connection has closed."""
        if self.is_linked and (transport := self._transport) is not None:
            counters = self._owner.counters
            counters["frames_out"] += len(self.writer.bodies)
            data = self.writer.take()
            counters["bytes_out"] += len(data)
            transport.write(data)
            self.unsent = transport.get_write_buffer_size()

    def close(self) -> None:
        """Abort the connection, dropping unsent and unread data."""
        self._stage, self.is_linked = _CLOSED, False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._handshake = None
        if self._transport is not None:
            self._transport.abort()

    # Callbacks from asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._stage == _CLOSED or not self._owner.opened(self):
            self.close()
            return
        _tune(transport.get_extra_info("socket"))
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._timeout, self._refuse, "timeout")
        if self._handshake is not None and (hello := self._handshake.open()):
            self._transport.write(hello)

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._reader is not None:
            return self._reader.buffer()
        want = BOUND if self._handshake is None else self._handshake.want
        return self._buffer[self._filled : want]

    def buffer_updated(self, nbytes: int) -> None:
        self._owner.counters["bytes_in"] += nbytes
        if self.is_linked:
            self._read_frames(nbytes)
        elif self._stage == _HANDSHAKE:
            self._read_handshake(nbytes)

    def eof_received(self) -> bool:
        # A half-open connection is useless, and draining the write buffer would hide the failure.
        if self._stage == _HANDSHAKE:
            self._refuse("closed")
        else:
            self.close()
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        if self._stage == _HANDSHAKE:
            self._refuse("closed")
        self.close()
        self._transport = self._tls_layer = None  # break the reference cycle
        self._owner.lost(self)

    # Handshake and frames.

    def _read_handshake(self, count: int) -> None:
        handshake = self._handshake
        assert handshake is not None
        assert self._transport is not None
        self._filled += count
        if self._filled < handshake.want:
            return
        part = bytes(self._buffer[: self._filled])
        self._filled = 0
        self.has_responded = True
        try:
            answer = handshake.receive(part)
        except Refused as refusal:
            self._refuse(refusal.reason)
            return
        if handshake.peer is not None:
            peer = handshake.peer
            self.id, self.incarnation, self.boot = peer.node, peer.incarnation, peer.boot
            self.level, self.origin, self.founding = peer.level, peer.origin, peer.founding
            self.node = peer_node(peer.node)
            if self._tls_layer is not None and peer.node not in self._tls_layer.names:
                names = ", ".join(sorted(self._tls_layer.names)) or "no name"
                self.problem = f"it claims to be {peer.node}, with a certificate for {names}"
                self._refuse("name")
                return
            if peer.level < self._owner.lowest_level:
                self._refuse("release")
                return
            if not self._owner.belongs(self):
                if answer:  # it then refuses this node, and says why
                    self._transport.write(answer)
                self._refuse("origin")
                return
            if not self._owner.admits(self):
                self._refuse("duplicate")
                return
        if answer:
            self._transport.write(answer)
        if handshake.peer is not None:
            self._link()

    def _link(self) -> None:
        assert self._timer is not None
        self._timer.cancel()
        self._timer = self._handshake = None
        self._stage, self.is_linked = _LINKED, True
        self._reader = FrameReader(self._shape)
        self._buffer = memoryview(b"")
        self._owner.linked(self)

    def _refuse(self, reason: str) -> None:
        if self._stage == _HANDSHAKE:
            self._owner.refused(self, reason)
            self.close()

    def _tls_failed(self, problem: str) -> None:
        """Close the connection after a TLS failure."""
        self.problem = problem
        self._refuse("tls")
        self.close()

    def _read_frames(self, count: int) -> None:
        assert self._reader is not None
        try:
            for messages in self._reader.received(count):
                self._owner.deliver(self, messages)
                if not self.is_linked:
                    return
        except BadFrame as error:
            self._owner.broken(self, error.reason)
            self.close()


def _tune(sock: Any) -> None:
    """Disable Nagle's algorithm and enable detection of unreachable hosts."""
    if not hasattr(sock, "setsockopt"):
        return
    system.keep_alive(sock, {"TCP_NODELAY": 1, **_KEEPALIVE, "TCP_USER_TIMEOUT": _USER_TIMEOUT_MS})
