"""A listening socket whose process accepts connections itself, at its own pace."""

import contextvars
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from chaos.simulation.runtime.endpoint import Endpoint
from chaos.simulation.runtime.hosts import Host
from chaos.simulation.runtime.network import Network, Port


class AcceptedSocket(NamedTuple):
    """A connection that has no protocol yet."""

    endpoint: Endpoint

    def setblocking(self, flag: bool) -> None:
        """Do nothing; a simulated socket never blocks."""


class ListeningSocket(Port):
    """The part of `socket.socket` that the product's listener uses."""

    def __init__(
        self, network: Network, host: Host, context: contextvars.Context, port: int
    ) -> None:
        super().__init__(network, host, context, port)
        self._established: deque[Endpoint] = deque()
        self._reader: Callable[[], object] | None = None
        self._is_due = False

    def listen(self, backlog: int) -> None:
        self.backlog = backlog

    def accept(self) -> tuple[AcceptedSocket, object]:
        if not self._established:
            raise BlockingIOError
        self.waiting -= 1
        endpoint = self._established.popleft()
        return AcceptedSocket(endpoint), endpoint.get_extra_info("peername")

    def established(self, endpoint: Endpoint) -> None:
        self._established.append(endpoint)
        self._poll()

    def set_reader(self, reader: Callable[[], object] | None) -> None:
        """Call `reader` once per turn while connections wait; first in this turn, as in uvloop."""
        self._reader = reader
        if self._established and reader is not None:
            reader()
        self._poll()

    def _poll(self) -> None:
        if self._established and self._reader is not None and not self._is_due:
            self._is_due = True
            self.call_soon(self._read)

    def _read(self) -> None:
        self._is_due = False
        if self._reader is not None:
            self._reader()
        self._poll()
