"""Which addresses may be called, whatever a name resolves to.

The rule: public ones, and those of the networks that the operator allows. The address is checked
that a connection is about to be made to: a name that resolves otherwise a moment later changes
nothing.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

_TRANSLATED = ip_network("64:ff9b::/96")
"""Prefix of IPv4 addresses behind a NAT64 translator (RFC 6052)."""


class Addresses:
    """Policy that restricts callbacks to public IP addresses and explicitly allowed networks.

    The sender checks the address that it is about to connect to, so a host name cannot bypass the
    policy by resolving differently a moment later (DNS rebinding).

    Args:
        networks: allowed non-public networks, such as "10.1.0.0/16".
    """

    def __init__(self, networks: Iterable[str]) -> None:
        self._networks = [ip_network(network) for network in networks]

    def allow(self, text: str) -> bool:
        """Return whether a callback may connect to this IP address."""
        address = _meant(ip_address(text.partition("%")[0]))
        if any(address in network for network in self._networks):
            return True
        return address.is_global and not address.is_multicast


def _meant(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address embedded in an IPv6 address, or else the address itself."""
    if isinstance(address, IPv4Address):
        return address
    if address.ipv4_mapped is not None:
        return address.ipv4_mapped
    if address.sixtofour is not None:
        return address.sixtofour
    return IPv4Address(int(address) & 0xFFFFFFFF) if address in _TRANSLATED else address
