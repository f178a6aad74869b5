"""The members that an operator names on the command line, as `HOST` or `ID=HOST`."""

import ipaddress
import re
import socket
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import combinations

from raftcoord.cli.security.certs import LOCAL_HOSTS
from raftcoord.errors import Malformed
from raftcoord.server.addresses import normalize
from raftcoord.shared.inputs import NAME

_LABEL = re.compile(r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?")
_MAX_HOST_NAME = 253


def parse_members(words: Sequence[str], present: Mapping[str, str]) -> dict[str, str]:
    """Return the host of each new member, by id. A missing id is the next of n1, n2 and so on.

    Args:
        present: the host of each member that the cluster already has.

    Raises:
        Malformed: an id or a host is invalid, or is used twice.
    """
    given = [re.sub(r"\s*=\s*", "=", word) for word in words]
    pairs = [one.rpartition("=") for word in given for one in re.split(r"[\s,]+", word) if one]
    members = dict(present)
    for name, _, host in pairs:
        node = parse_name("id", name or _next_id([*members, *(pair[0] for pair in pairs)]))
        if node.lower() in ("ca", *LOCAL_HOSTS):  # of the CA's files, and in every certificate
            raise refusal(f"the id {node} is reserved: choose another")
        # Ids name folders, and some file systems ignore case.
        if node.lower() in map(str.lower, members):
            raise refusal(f"there are two members with the id {node}")
        members[node] = parse_host(host)
    for (first, one), (second, other) in combinations(members.items(), 2):
        if one == other:
            raise refusal(f"{first} and {second} have the same address, {one}")
    return {node: host for node, host in members.items() if node not in present}


def _next_id(taken: Iterable[str]) -> str:
    numbers = [int(name[1:]) for name in taken if re.fullmatch("[nN][0-9]{1,9}", name)]
    return f"n{max(numbers, default=0) + 1}"


def parse_name(what: str, name: str) -> str:
    """Return the name of a node or a cluster. Raises Malformed."""
    if not NAME.fullmatch(name):
        raise refusal(
            f"the {what} {name!r} is invalid; allowed: up to 64 letters, digits, - _ and ., the"
            " first a letter or digit"
        )
    return name


def parse_host(text: str) -> str:
    """Return the canonical form of an address or host name that other hosts can connect to."""
    host = text.strip()
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    try:
        address = ipaddress.ip_address(normalize(host))
    except ValueError:
        return _host_name(normalize(host), text)
    if address.is_loopback:
        raise _only_local(text)
    is_broadcast = str(address) == "255.255.255.255"
    is_scoped = "%" in host or (address.version == 6 and address.is_link_local)
    if address.is_unspecified or address.is_multicast or is_broadcast or is_scoped:
        raise refusal(f"{text} is not an address at which other hosts can reach a node")
    return str(address)


def _host_name(host: str, text: str) -> str:
    if ":" in host or "/" in host:
        raise refusal(
            f"{text!r} is not an IP address or a host name: leave out a scheme or a prefix length,"
            " and give ports with --http-port and --peers-port"
        )
    labels = host.split(".")
    # RFC 1123 §2.1: the last label is not a number, so 10.0.0.300 is a mistyped address.
    if labels[-1].isdigit() or len(host) > _MAX_HOST_NAME or not all(map(_LABEL.fullmatch, labels)):
        raise refusal(f"{text!r} is not an IP address or a host name")
    if labels[-1] == "localhost":
        raise _only_local(text)
    return host


def _only_local(text: str) -> Malformed:
    return refusal(f"other hosts cannot reach {text}; for one machine, use `raftcoord local`")


def require_own_names(members: Mapping[str, str], shared: Iterable[str]) -> None:
    """Raise Malformed if one node's certificate would have another's id among its names.

    Args:
        shared: the names in all certificates.
    """
    for node in members:
        others = (host for name, host in members.items() if name != node)
        if node.lower() in (*others, *shared):
            raise refusal(
                f"the id {node} is also a host name of another node, which could then pose as"
                f" {node}: choose another id"
            )


def require_no_other_id(node: str, names: Collection[str], members: Iterable[str]) -> None:
    """Raise Malformed if the names in a node's certificate include another member's id."""
    for other in members:
        if other != node and other.lower() in map(str.lower, names):
            raise refusal(
                f"with the name {other} in its certificate, {node} could pose as {other}: remove"
                f" that name from its node.toml, delete {node}.pem, and run `deploy renew`"
            )


def look_up(members: Mapping[str, str]) -> dict[str, set[str]]:
    """Return each member's IP addresses. Raises Malformed if one has none, or two share one."""
    found: dict[str, set[str]] = {}
    for node, host in members.items():
        try:
            records = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except OSError as error:
            raise refusal(
                f"{host} cannot be resolved ({error.strerror}): correct it, or pass --no-lookup if"
                " this machine cannot know it"
            ) from error
        found[node] = {normalize(str(record[4][0])) for record in records}
    for first, second in combinations(found, 2):
        if shared := found[first] & found[second]:
            raise refusal(
                f"{members[first]} and {members[second]} lead to the same address, {min(shared)}"
            )
    return found


def refusal(text: str) -> Malformed:
    """Return the error for a wrong argument."""
    return Malformed(f"{text}. Nothing was written", field="argument", allowed="see --help")
