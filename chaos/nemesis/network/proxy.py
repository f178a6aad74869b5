"""The link proxy, which relays all peer traffic and can hold, delay or reset it.

    node a ── configured peer address of b ──► proxy ──► port on which b listens

It runs as a separate process (`python -m chaos.nemesis.network.proxy`), so a busy runner does not
slow the links. It reads a `ProxyConfig` line from stdin, then `Change` lines, and responds to each
with `Counters`. It exits when stdin closes.

The first bytes of the handshake identify the dialling node; with TLS, the proxy finds its process
in proc(5) instead. It inspects nothing else. A held direction buffers up to LIMIT bytes and then
stops reading. To both kernels this looks like packet loss: there is no error, and the data arrives
late when the link heals. New connections get no response until then.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec import Struct

from chaos.nemesis.fault import Rule
from chaos.nemesis.network.relay import Counters, Link, Rules
from raftcoord.consensus.transport.handshake import Hello, Refused

HOST = "127.0.0.1"
HELLO = len(Hello("c", "n", "t", 0, 0, b"").pack())
"""Bytes of the first part of a handshake."""
TLS = b"\x16"
"""First byte of a TLS connection: a handshake record (RFC 8446, §5.1)."""


class ProxyConfig(Struct, frozen=True):
    """Configuration of the proxy.

    Args:
        nodes: for each node, the port that its peers dial and the port that it listens on.
        markers: for each node, a command-line argument unique to its process.
    """

    nodes: dict[str, tuple[int, int]]
    seed: str = ""
    markers: dict[str, str] = {}


class Change(Struct, frozen=True):
    """A command that replaces all rules and may reset connections.

    Args:
        rules: at most one per directed link.
        broken: pairs of nodes to disconnect now, whichever side dialled.
    """

    rules: tuple[Rule, ...] = ()
    broken: tuple[tuple[str, str], ...] = ()


class Incoming(asyncio.Protocol):
    """A connection from a node not yet identified; a `Link` then takes over."""

    def __init__(self, proxy: Proxy, target: str) -> None:
        self._proxy = proxy
        self._target = target
        self._received = b""
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._received += data
        transport = self._transport
        assert transport is not None
        if self._received[:1] == TLS:
            source = self._proxy.identify_peer(transport)
        elif len(self._received) >= HELLO:
            try:
                source = Hello.unpack(self._received[:HELLO]).node
            except Refused:
                source = None
        else:
            return
        if source is None:
            transport.abort()
        else:
            self._proxy.link(transport, source, self._target, self._received)


class Proxy:
    """All links of a cluster."""

    def __init__(self, config: ProxyConfig) -> None:
        self._config = config
        self._rules = Rules(config.seed)
        self._links: set[Link] = set()
        self._storms: dict[Rule, asyncio.TimerHandle] = {}

    async def listen(self) -> None:
        """Listen on the peer ports of all nodes. Raises OSError."""
        loop = asyncio.get_running_loop()
        for node, (port, _) in self._config.nodes.items():
            await loop.create_server(lambda node=node: Incoming(self, node), HOST, port)  # type: ignore[misc]

    def identify_peer(self, transport: asyncio.Transport) -> str | None:
        """Return the node at the other end, or None if its process has exited."""
        port = transport.get_extra_info("peername")[1]
        return identify_peer(port, transport.get_extra_info("sockname")[1], self._config.markers)

    def link(self, transport: asyncio.Transport, source: str, target: str, received: bytes) -> None:
        """Start relaying an identified connection."""
        port = self._config.nodes[target][1]
        link = Link(self._rules, source, target, (HOST, port), self._links.discard)
        self._links.add(link)
        link.begin(transport, received)

    def change(self, change: Change) -> Counters:
        """Replace the rules."""
        self._rules.set(change.rules)
        for pair in change.broken:
            self._break(pair)
        for handle in self._storms.values():
            handle.cancel()
        self._storms.clear()
        for rule in change.rules:
            if rule.storm:
                self._storm(rule)
        for link in list(self._links):
            link.pump()
        return self._rules.counters

    def _storm(self, rule: Rule) -> None:
        self._break((rule.source, rule.target))
        loop = asyncio.get_running_loop()
        self._storms[rule] = loop.call_later(rule.storm, self._storm, rule)

    def _break(self, pair: tuple[str, str]) -> None:
        for link in list(self._links):
            if {link.source, link.target} == set(pair):
                link.reset()


async def serve() -> None:
    """Serve until stdin ends."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    proxy = Proxy(msgspec.json.decode(await reader.readline(), type=ProxyConfig))
    await proxy.listen()
    _respond(Counters())
    decoder = msgspec.json.Decoder(Change)
    while line := await reader.readline():
        _respond(proxy.change(decoder.decode(line)))


def _respond(counters: Counters) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(counters) + b"\n")
    sys.stdout.buffer.flush()


def program() -> list[str]:
    """Return the command that runs the proxy from the project's root folder."""
    return [sys.executable, "-m", "chaos.nemesis.network.proxy"]


PROC = Path("/proc")
_LOCAL, _REMOTE, _INODE = 1, 2, 9
"""Columns of /proc/net/tcp."""


def identify_peer(port: int, called: int, markers: Mapping[str, str]) -> str | None:
    """Return the node that connected from local port `port` to `called`, or None. Linux only.

    Args:
        markers: for each node, a command-line argument unique to its process.
    """
    inode = _inode(port, called)
    if inode is None:
        return None
    wanted = f"socket:[{inode}]"
    for process in PROC.iterdir():
        name = _named(process, markers) if process.name.isdigit() else None
        if name is not None and _has(process, wanted):
            return name
    return None


def _inode(port: int, called: int) -> str | None:
    ends = (f":{port:04X}", f":{called:04X}")
    for line in (PROC / "net/tcp").read_text(encoding="ascii").splitlines()[1:]:
        columns = line.split()
        if columns[_LOCAL].endswith(ends[0]) and columns[_REMOTE].endswith(ends[1]):
            return columns[_INODE]
    return None


def _named(process: Path, markers: Mapping[str, str]) -> str | None:
    try:
        arguments = (process / "cmdline").read_bytes().decode(errors="replace").split("\0")
    except OSError:  # the process has exited
        return None
    return next((name for name, word in markers.items() if word in arguments), None)


def _has(process: Path, wanted: str) -> bool:
    try:
        return any(os.readlink(file) == wanted for file in os.scandir(process / "fd"))
    except OSError:  # the process has exited or closed a file meanwhile
        return False


if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parents[3]))
    asyncio.run(serve())
