"""The source of a client's sockets, which asks the name server for every new connection.

aiohttp's cache would send a client to a node's old address for 10 s, which can cost it a lease.
"""

import socket
from collections import deque
from typing import Final

from aiohttp import TCPConnector
from aiohttp.abc import AbstractResolver, ResolveResult

from raftcoord.shared.resolver import Resolver, for_aiohttp
from raftcoord.shared.system import NO_SUCH_NAME

ANSWER_TIMEOUT: Final = 0.25
"""Seconds to wait for the name server if an earlier answer can stand in. An attempt to connect may
have only 0.5 s (`watch_nodes.SHORT_CONNECT_TIMEOUT`)."""


def new_connector() -> TCPConnector:
    """Create a connector in the running loop."""
    return TCPConnector(limit=0, resolver=RotatingResolver(), use_dns_cache=False)


class RotatingResolver(AbstractResolver):
    """A `Resolver` with aiohttp's interface, in which the addresses of a name take turns."""

    def __init__(self) -> None:
        # The address of a withdrawn name may now be another host's, which would get the credential.
        self._resolver = Resolver(warns=False, forget_on=NO_SUCH_NAME)
        self._orders: dict[tuple[str, int], deque[str]] = {}

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return the addresses of a host, in the order to try them. Raises OSError."""
        # With AI_ADDRCONFIG, a Windows machine without a network does not find "localhost".
        flags = 0 if host.rstrip(".") == "localhost" else socket.AI_ADDRCONFIG
        found = await self._resolver.resolve_or_reuse(host, reuse_after=ANSWER_TIMEOUT, flags=flags)
        order = self._orders.get((host, port))
        if order is None or set(order) != set(found):
            order = self._orders[host, port] = deque(found)
        else:
            order.rotate(-1)  # a name may list several nodes, of which the first is frozen
        return for_aiohttp(host, port, order)

    async def close(self) -> None:
        """Do nothing: a lookup cannot be cancelled."""
