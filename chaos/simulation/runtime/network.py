"""Simulated TCP network: listeners, connection setup and delivery.

Hosts are addressed by port: a port belongs to the host that last listened on it. Each direction of
a connection is a FIFO stream of segments with random latencies. Bytes written at the same instant
travel together and may be split anywhere. `links` adds the faults.
"""

import asyncio
import contextvars
import errno
import math
import struct
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from chaos.simulation.runtime.endpoint import FIN, Endpoint
from chaos.simulation.runtime.hosts import Host
from chaos.simulation.runtime.links import Links, timed_out
from chaos.simulation.runtime.timeline import Timeline

_SPLIT = 0.1
_TAPE = 1 << 10
_MOMENT = struct.Struct("!d16s").pack
_BACKLOG = 128
_FIRST_PORT = 40_000
_SYN_RETRY = 1.0
_SYN_TRIES = 7
ADDRESS = "127.0.0.1"

Watch = Callable[[str, str, float, bytes], None]
"""Called with source host, target host, send time of the first byte, and the bytes."""


class Port(ABC):
    """A listening port.

    Attributes:
        waiting: established connections that the process has not accepted yet.
        backlog: their maximum. Beyond it, a SYN is dropped, and its sender retries.
    """

    def __init__(
        self, network: "Network", host: Host, context: contextvars.Context, port: int
    ) -> None:
        self.host = host
        self.context = context
        self.port = port
        self.waiting = 0
        self.backlog = _BACKLOG
        self._network = network

    @abstractmethod
    def established(self, endpoint: Endpoint) -> None:
        """Offer a new connection to the process."""

    def call_soon(self, callback: Callable[..., object], *args: object) -> None:
        """Schedule a callback in the listening process."""
        self._network._loop.on_host(self.context, callback, *args)

    def getsockname(self) -> tuple[str, int]:
        return (ADDRESS, self.port)

    def is_serving(self) -> bool:
        return self._network.listeners.get(self.port) is self

    def close(self) -> None:
        if self.is_serving():
            del self._network.listeners[self.port]


class Listener(Port, asyncio.AbstractServer):
    """A port that accepts each connection at once, as returned by `create_server`."""

    def __init__(
        self,
        network: "Network",
        host: Host,
        context: contextvars.Context,
        factory: Callable[[], asyncio.BaseProtocol],
        port: int,
    ) -> None:
        super().__init__(network, host, context, port)
        self.factory = factory

    def established(self, endpoint: Endpoint) -> None:
        self.call_soon(self._accept, endpoint)

    def _accept(self, endpoint: Endpoint) -> None:
        self.waiting -= 1
        if not self.is_serving():
            endpoint.vanish()
            return
        protocol: Any = self.factory()
        endpoint.begin(protocol)

    @property
    def sockets(self) -> tuple["Listener", ...]:
        """The listener itself, which provides `getsockname` in place of a socket."""
        return (self,) if self.is_serving() else ()

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    async def serve_forever(self) -> None:
        """Wait until cancelled."""
        await self.get_loop().create_future()

    async def start_serving(self) -> None:
        """Do nothing; a listener serves from its creation."""

    async def wait_closed(self) -> None:
        """Do nothing; `close` takes effect immediately."""


class Network(Links):
    """All listeners and connections of a simulation. See `Links` for the arguments.

    Attributes:
        watch: called for each delivery.
        trace: CRC-32 over time, target and bytes of all deliveries made while `watch` is None.
        recordings: port → the first bytes of a connection to that port.
    """

    def __init__(self, loop: Timeline, latency: tuple[float, float], tcp_timeout: float) -> None:
        super().__init__(loop, latency, tcp_timeout)
        self.trace = 0
        self.watch: Watch | None = None
        self.listeners: dict[int, Port] = {}
        self.recordings: dict[int, bytes] = {}
        self._owners: dict[int, str] = {}
        self._ports = _FIRST_PORT

    def lose_host(self, host: Host) -> None:
        """Reset a dead process's connections and free its ports."""
        for port in [p for p, listener in self.listeners.items() if listener.host is host]:
            del self.listeners[port]
        for endpoint in [e for e in self._endpoints if e.host is host]:
            endpoint.vanish()

    def connections(self, a: str, b: str) -> int:
        """Return the number of connections between two hosts."""
        return len(self._between(a, b)) // 2

    # The endpoint.Wire interface.

    def carry(self, source: Endpoint, parts: list[bytes]) -> None:
        """Deliver `parts` to the peer in order; the last one may be FIN."""
        loop = self._loop
        now, draw = source.left_at, loop.rng.random
        if self._slow or self._distances or self.loss or source.is_lockstep:
            when = now + self._latency(source.host.name, source.peer.host.name)
        else:
            least, most = self.latency
            when = now + least + (most - least) * draw()
        # Arrive strictly after the previous segment: simultaneous timers fire in random order.
        if when <= source.last_arrival:
            when = math.nextafter(source.last_arrival, math.inf)
        if draw() < _SPLIT:
            loop.later(when, self._arrive, source, parts, now, False)
            more = self._latency(source.host.name, source.peer.host.name)
            when = max(now + more, math.nextafter(when, math.inf))
        loop.later(when, self._arrive, source, parts, now, True)
        source.last_arrival = when

    def _arrive(self, source: Endpoint, parts: list[bytes], sent: float, whole: bool) -> None:
        """Deliver the remaining parts, or a random prefix of them unless `whole`."""
        if source.leaving is parts:
            source.leaving = None
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        if not whole:
            at = self._loop.rng.randrange(1, len(data)) if len(data) > 1 else 0
            parts[:] = [data[at:]] if parts[-1] else [data[at:], FIN]
            data = data[:at]
        if source.tape is not None:
            self._record(source, source.tape, data)
        if data:
            self._deliver(source, data, sent)
        if whole and not parts[-1]:
            self._deliver(source, FIN, sent)

    def _record(self, source: Endpoint, tape: bytearray, data: bytes) -> None:
        tape += data
        if len(tape) > _TAPE:
            self.recordings[source.get_extra_info("peername")[1]] = bytes(tape)
            source.tape = None

    def delivered(self, endpoint: Endpoint, data: bytes, sent: float) -> None:
        """Report a delivery to `watch`, or add it to `trace`."""
        host = endpoint.host.name
        if self.watch is not None:
            self.watch(endpoint.peer.host.name, host, sent, data)
            return
        moment = _MOMENT(self._loop.now, host.encode())
        self.trace = zlib.crc32(data, zlib.crc32(moment, self.trace))

    def closed(self, endpoint: Endpoint) -> None:
        """Forget the connection once both ends are closed."""
        if not endpoint.peer.is_open:
            self._endpoints.pop(endpoint, None)
            self._endpoints.pop(endpoint.peer, None)

    # Listening and connecting.

    def listen(self, listener: Port) -> None:
        """Open a port; for port 0, a free one. Raises OSError if it is in use."""
        if listener.port in self.listeners:
            raise OSError(errno.EADDRINUSE, f"address already in use: port {listener.port}")
        listener.port = listener.port or self._new_port()
        self.listeners[listener.port] = listener
        self._owners[listener.port] = listener.host.name

    def connect(
        self,
        host: Host,
        context: contextvars.Context,
        port: int,
        connected: "asyncio.Future[Endpoint]",
        tries: int = 0,
    ) -> None:
        """Resolve `connected` with an endpoint, or fail it with an OSError."""
        if not host.alive or connected.done():
            return
        owner = self._owners.get(port, "")
        back = self._latency(host.name, owner)
        arrival = self._loop.time() + back
        self._loop.later(arrival, self._syn, host, context, port, connected, tries)

    def _syn(
        self,
        host: Host,
        context: contextvars.Context,
        port: int,
        connected: "asyncio.Future[Endpoint]",
        tries: int,
    ) -> None:
        owner = self._owners.get(port, "")
        listener = self.listeners.get(port)
        lost = self.is_cut(host.name, owner) or self.is_cut(owner, host.name)
        if lost or (listener is not None and listener.waiting >= listener.backlog):
            again = self._loop.time() + _SYN_RETRY * 2**tries
            if tries < _SYN_TRIES:
                self._loop.later(again, self.connect, host, context, port, connected, tries + 1)
            else:
                self._fail_connect(connected, timed_out())
            return
        back = self._loop.time() + self._latency(owner, host.name)
        if listener is None or (host.name, owner) in self.refused:
            refused = ConnectionRefusedError(errno.ECONNREFUSED, f"nobody listens on {port}")
            self._loop.later(back, self._fail_connect, connected, refused)
            return
        here, there = (ADDRESS, self._new_port()), (ADDRESS, port)
        mine = Endpoint(self._loop, self, host, context, {"sockname": here, "peername": there})
        other = Endpoint(
            self._loop,
            self,
            listener.host,
            listener.context.copy(),
            {"sockname": there, "peername": here},
        )
        mine.peer, other.peer = other, mine
        mine.is_lockstep = other.is_lockstep = bool(self.lockstep & {host.name, owner})
        mine.tape = bytearray()
        other.last_arrival = back
        self._endpoints[mine] = self._endpoints[other] = None
        listener.waiting += 1
        listener.established(other)
        self._loop.later(back, self._established, mine, connected)

    def _established(self, endpoint: Endpoint, connected: "asyncio.Future[Endpoint]") -> None:
        if not endpoint.host.alive or connected.done():
            endpoint.vanish()
        else:
            connected.set_result(endpoint)

    def _fail_connect(self, connected: "asyncio.Future[Endpoint]", failure: OSError) -> None:
        if not connected.done():
            connected.set_exception(failure)

    def _new_port(self) -> int:
        self._ports += 1
        return self._ports
