"""Normalization of IP addresses and host names, so that they can be compared."""

import asyncio
import ipaddress
from functools import lru_cache


@lru_cache(maxsize=4_096)
def normalize(host: str) -> str:
    """Return the canonical form of a host name or IP address.

    Names are lowercased and lose their trailing dot. A server on `::` sees IPv4 clients as
    `::ffff:10.0.0.1` (RFC 4291 §2.5.5.2); such addresses are returned as IPv4. Link-local addresses
    lose their zone.
    """
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return host.lower().removesuffix(".")
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return str(address)


def host_of(authority: str) -> str:
    """Return the normalized host of `host`, `host:port` or `[host]:port`."""
    if authority.startswith("["):
        return normalize(authority[1:].partition("]")[0])
    host, colon, rest = authority.partition(":")
    return normalize(authority if colon and ":" in rest else host)


def peer_address(transport: asyncio.BaseTransport | None) -> str:
    """Return the IP address of a connection's client; empty if unknown."""
    peer = None if transport is None else transport.get_extra_info("peername")
    return str(peer[0]) if isinstance(peer, tuple) else ""
