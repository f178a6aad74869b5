"""Transport between the members of a cluster. Replaces PySyncObj's own.

    send() ─ encode, buffer per peer ─ flush() ─ one write per peer and turn
    socket ─ handshake (`handshake`) ─ frames (`frames`) ─ _onMessageReceived(node, message)

There is one connection per peer; `dialing` describes which side dials. Authenticated connections
are accepted from members and non-members (joining nodes) alike, and Raft decides which peers count.
A new connection replaces the old one, which delivers nothing afterwards. No message is
parsed before the peer has proved that it knows the cluster's secret, and nothing is ever unpickled,
because a pickle can execute code.

Callbacks come from the loop, never from within `send`, `flush`, `add_peer` or `drop_peer`.
"""

import asyncio
import logging
from collections.abc import Callable, KeysView, Mapping
from dataclasses import replace
from typing import Any

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.rules.identity import is_same_cluster
from raftcoord.consensus.transport.connection import PeerConnection
from raftcoord.consensus.transport.dialing import REDIAL_DELAY, Dialing
from raftcoord.consensus.transport.handshake import (
    EXPLANATIONS,
    SAME_TLS,
    Acceptor,
    Dialer,
    Identity,
    check_name,
)
from raftcoord.consensus.transport.peers import PeerAddress, PeerNode, peer_node
from raftcoord.consensus.transport.tls import Contexts

__all__ = ["PeerAddress", "PeerConnection", "PeerNode", "PeerTransport"]

_LOG = logging.getLogger("raftcoord.consensus.transport")
_COUNTED = (
    *("frames_in", "frames_out", "bytes_in", "bytes_out", "connections", "calls"),
    *("dropped_sends", "slow_peers", "broken_length", "broken_checksum", "broken_body"),
    *("refused_magic", "refused_version", "refused_malformed", "refused_cluster", "refused_target"),
    *("refused_self", "refused_secret", "refused_timeout", "refused_closed", "refused_full"),
    *("refused_duplicate", "refused_origin", "refused_tls", "refused_name", "refused_release"),
)
_WARN_INTERVAL = 10.0
"""Seconds between two log lines for the same reason."""
_NAMED = ("origin", "release")
"""Reasons for refusing an authenticated peer, whose name is thus known and reported."""
_REPORTED_FOR = 5.0
"""Seconds for which such a peer is reported. It dials again within a second."""


class PeerTransport(Transport):
    """Connections between this node and its peers.

    Args:
        cluster: cluster id, 1-64 bytes of UTF-8.
        node: this node's id, 1-64 bytes of UTF-8.
        incarnation: identifies this data folder; below 2**64.
        boot: number of starts with this data folder.
        secret: key known only to the nodes of the cluster.
        on_wake: called after messages are delivered and after a connection opens or closes.
        shape: the msgspec type of a message; see `FrameReader`.
        level: highest feature level that this build supports.
        lowest_level: feature level that a peer must support.
        configured: addresses from the configuration file, by id. They are tried if a member does
            not respond at the address given to `add_peer`.
        handshake_timeout: seconds allowed for a handshake.
        handshakes: maximum concurrent incoming handshakes.
        write_limit: maximum bytes buffered per peer. Exceeding it closes the connection.
        tls: this node's TLS contexts; None for plain text.

    Raises:
        ValueError: an id is invalid or the secret is empty.
    """

    def __init__(
        self,
        environment: Environment,
        *,
        cluster: str,
        node: str,
        incarnation: int,
        boot: int,
        secret: bytes,
        on_wake: Callable[[], None],
        shape: Any = dict[str, Any],
        level: int = 1,
        lowest_level: int = 1,
        configured: Mapping[str, PeerAddress] | None = None,
        handshake_timeout: float = 3.0,
        handshakes: int = 64,
        write_limit: int = 8 << 20,
        tls: Contexts | None = None,
    ) -> None:
        super().__init__(None, peer_node(node), [])
        if not secret:
            raise ValueError("the cluster's secret is empty")
        self.counters = dict.fromkeys(_COUNTED, 0)
        self.lowest_level = lowest_level
        self._environment = environment
        self._me = Identity(cluster, node, incarnation, boot, level)
        self._secret = secret
        self._configured = dict(configured or {})
        self._on_wake = on_wake
        self._shape = shape
        self._timeout = handshake_timeout
        self._handshakes = handshakes
        self._write_limit = write_limit
        self._tls = tls
        self._server: asyncio.Server | None = None
        self._running = False
        self._order = 0
        self._peers: dict[str, Dialing] = {}
        self._incarnations: dict[str, int | None] = {}
        self._links: dict[str, PeerConnection] = {}
        self._handshaking: dict[PeerConnection, None] = {}
        self._unsent: dict[PeerConnection, None] = {}
        self._refused_at: dict[str, dict[str, float]] = {reason: {} for reason in _NAMED}
        self._ended: dict[str, int] = {}
        self._warnings: dict[str, tuple[float, int]] = {}

    # Public interface.

    def present(self, *, origin: int, founding: int) -> None:
        """Set the numbers of `rules.identity`, and disconnect the peers that have other ones."""
        if (origin, founding) == (self._me.origin, self._me.founding):
            return
        self._me = replace(self._me, origin=origin, founding=founding)
        for link in self._links.values():
            if not self.belongs(link):
                link.close()  # the next handshake decides, and reports the reason

    def just_refused(self, reason: str) -> list[str]:
        """Return the peers that were just refused for their "origin" or their "release"."""
        since = self._environment.monotonic() - _REPORTED_FOR
        recent = {name: at for name, at in self._refused_at[reason].items() if at > since}
        self._refused_at[reason] = recent
        return sorted(recent)

    async def listen(self, host: str, port: int) -> None:
        """Start accepting connections and dialing peers. Raises OSError if binding fails."""
        self._running = True
        loop = asyncio.get_running_loop()
        # asyncio limits a server on "::" to IPv6.
        hosts = ["::", "0.0.0.0"] if host == "::" else host
        self._server = await loop.create_server(lambda: self._incoming().begin(), hosts, port)
        for peer in self._peers.values():
            peer.start()

    @property
    def port(self) -> int:
        """The bound port, also if port 0 was requested."""
        assert self._server is not None
        return int(self._server.sockets[0].getsockname()[1])

    def close(self) -> None:
        """Close the server and all connections. No callback runs afterwards."""
        self._running = False
        if self._server is not None:
            self._server.close()
        for peer in self._peers.values():
            peer.stop()
        for connection in [*self._handshaking, *self._links.values()]:
            connection.close()
        self._links.clear()
        self._handshaking.clear()
        self._unsent.clear()

    def destroy(self) -> None:
        """Close the transport (PySyncObj's name for `close`)."""
        self.close()

    def add_peer(self, node_id: str, address: PeerAddress, incarnation: int | None = None) -> None:
        """Maintain a connection to a member, or update its address.

        Args:
            incarnation: the member's incarnation; None if unknown. While it is connected, other
                incarnations with this id are rejected. Otherwise the old process of a replaced
                member would keep disconnecting the new one.

        Raises:
            ValueError: the id is invalid.
        """
        check_name("node id", node_id)
        self._incarnations[node_id] = incarnation
        addresses = tuple(dict.fromkeys((address, self._configured.get(node_id, address))))
        known = self._peers.get(node_id)
        if known is not None:
            if known.addresses == addresses:
                return
            known.stop()
        redial_delay = 0.0 if self._me.node < node_id else REDIAL_DELAY
        peer = self._peers[node_id] = Dialing(
            addresses,
            lambda: self._outgoing(node_id),
            self._environment.random,
            redial_delay,
            self._timeout,
        )
        if self._running and node_id not in self._links:
            peer.start()

    def drop_peer(self, node_id: str) -> None:
        """Stop dialing a node.

        An existing connection stays open until the peer closes it. A removed node may still lead
        until its removal commits, or may need to learn of the removal.
        """
        self._incarnations.pop(node_id, None)
        peer = self._peers.pop(node_id, None)
        if peer is not None:
            peer.stop()

    def addNode(self, node: Node) -> None:
        """Do nothing: PySyncObj passes no address, so peers are added by `add_peer`."""

    def dropNode(self, node: Node) -> None:
        """Stop dialing a node (PySyncObj's name for `drop_peer`)."""
        self.drop_peer(node.id)

    @property
    def connected(self) -> KeysView[str]:
        """Ids of the connected peers, in connection order."""
        return self._links.keys()

    def unreached(self) -> list[str]:
        """Return the disconnected members, each with the error of its last dial attempt."""
        missing = sorted(self._peers.keys() - self._links.keys())
        return [f"{name} ({self._peers[name].problem or 'not dialed yet'})" for name in missing]

    def connection(self, node_id: str) -> PeerConnection | None:
        """Return the authenticated connection to a peer, or None."""
        return self._links.get(node_id)

    def send(self, node: Node, message: object) -> bool:
        """Buffer a message for the next `flush`. Return False if it was dropped.

        `message` is a dict with string keys or a msgspec struct. Bytes stay bytes, and tuples
        become lists. Raises TypeError for values that msgpack cannot encode.
        """
        link = self._links.get(node.id)
        if link is None or not link.is_linked:
            self.counters["dropped_sends"] += 1
            return False
        self._unsent[link] = None
        if link.unsent:
            link.measure()
        if not link.writer.add(message):
            self.counters["dropped_sends"] += 1
            self._warn("size", f"a message to {node.id} is too long and was not sent")
            return False
        if link.unsent + link.writer.size <= self._write_limit:
            return True
        self.counters["dropped_sends"] += 1
        self.counters["slow_peers"] += 1
        self._warn("slow", f"{link.id} is not reading; closing the connection")
        link.close()
        return False

    def has_capacity(self, node: Node) -> bool:
        """Return whether another large message may be sent.

        Half of the write limit is reserved for small messages and one of maximum size.
        """
        link = self._links.get(node.id)
        if link is None:
            return True
        if link.unsent:
            link.measure()
        return link.unsent + link.writer.size < self._write_limit // 2

    def flush(self) -> None:
        """Send the buffered messages, with one write per peer."""
        if not self._unsent:
            return
        unsent, self._unsent = self._unsent, {}
        for link in unsent:
            link.write()

    # Callbacks from connections (`connection.Owner`).

    def opened(self, connection: PeerConnection) -> bool:
        """Register a connected socket. Return False to close it."""
        self._order += 1
        connection.order = self._order
        if not self._running:
            return False
        if not connection.dialed:
            if len(self._handshaking) >= self._handshakes:
                self.refused(connection, "full")
                return False
            self._handshaking[connection] = None
        return True

    def belongs(self, connection: PeerConnection) -> bool:
        """Return whether an authenticated peer may have this cluster's data, or none."""
        return is_same_cluster(self._me, connection)

    def admits(self, connection: PeerConnection) -> bool:
        """Return whether to keep a newly authenticated connection.

        If both sides dial at once, the connection dialed by the lower id wins. Otherwise each side
        might keep a different one and close the other. A connection to a member's current
        incarnation can be replaced only by the same incarnation.
        """
        present = self._links.get(connection.id)
        incarnation = self._incarnations.get(connection.id)
        if present is not None and present.incarnation == incarnation != connection.incarnation:
            connection.problem = (
                f"it is {connection.id} with another data folder, and the member {connection.id} is"
                " connected: stop the wrong one"
            )
            return False
        if connection.dialed or self._me.node > connection.id:
            return True
        peer = self._peers.get(connection.id)
        if peer is not None and peer.in_handshake:
            return False
        link = self._links.get(connection.id)
        return link is None or not link.dialed or connection.order > link.linked_order

    def linked(self, connection: PeerConnection) -> None:
        """Start using a connection after its handshake, replacing any older one."""
        self._handshaking.pop(connection, None)
        self._refused_at["release"].pop(connection.id, None)  # it has been upgraded
        self.counters["connections"] += 1
        self._order += 1
        connection.linked_order = self._order
        connection.linked_at = self._environment.monotonic()
        old = self._links.pop(connection.id, None)
        self._links[connection.id] = connection
        peer = self._peers.get(connection.id)
        if peer is not None:
            peer.linked(connection)
        _LOG.info("connected to %s", connection.id)
        if old is not None:
            old.close()
            self._onNodeDisconnected(old.node)
            if not connection.is_linked:
                return
        self._onNodeConnected(connection.node)
        self._on_wake()

    def deliver(self, connection: PeerConnection, messages: list[Any]) -> None:
        """Pass the messages of one frame to Raft."""
        self.counters["frames_in"] += 1
        for message in messages:
            if not connection.is_linked:
                return
            self._onMessageReceived(connection.node, message)
        self._on_wake()

    def refused(self, connection: PeerConnection, reason: str) -> None:
        """Count and log a failed handshake."""
        if reason == "closed" and connection.dialed:
            # This is normal when both sides dial at once. Log it only if it keeps happening, as it
            # does if the secrets differ.
            self._ended[connection.id] = self._ended.get(connection.id, 0) + 1
            if self._ended[connection.id] % 10 == 0:
                self._warn("answer", self._describe_closing(connection))
            return
        self.counters[f"refused_{reason}"] += 1
        if reason in _NAMED:
            self._refused_at[reason][connection.id] = self._environment.monotonic()
        if connection.problem or reason not in ("duplicate", "closed"):
            side = self._describe_dialed(connection) if connection.dialed else "an incoming peer"
            side = connection.id if reason in _NAMED and not connection.dialed else side
            why = connection.problem or EXPLANATIONS.get(reason, reason)
            self._warn(f"{reason} {side}", f"{side} was refused: {why}")

    def _describe_closing(self, connection: PeerConnection) -> str:
        """Return the log line about a dialed member that keeps closing handshakes."""
        text = f"{self._describe_dialed(connection)} keeps closing handshakes"
        if connection.has_responded:
            return f"{text}; see its log"
        # A node responds to every hello that it can read. But a proxy before a stopped node, or a
        # node with too many handshakes, closes in the same way.
        if self._tls is None:
            cause = "perhaps it uses TLS, and this node does not"
        else:
            cause = "perhaps it uses no TLS, and this node does"
        return f"{text} without a response: {cause}; see its log, and {SAME_TLS}"

    def _describe_dialed(self, connection: PeerConnection) -> str:
        """Return the dialed member and its address, for log lines."""
        peer = self._peers.get(connection.id)
        return connection.id if peer is None else f"{connection.id}, dialed at {peer.address},"

    def broken(self, connection: PeerConnection, reason: str) -> None:
        """Count and log an invalid frame."""
        self.counters[f"broken_{reason}"] += 1
        self._warn(f"broken {reason}", f"{connection.id} sent an invalid frame: {reason}")

    def lost(self, connection: PeerConnection) -> None:
        """Unregister a closed connection and redial if necessary."""
        self._handshaking.pop(connection, None)
        self._unsent.pop(connection, None)
        if not self._running:
            return
        peer = self._peers.get(connection.id)
        if self._links.get(connection.id) is connection:
            del self._links[connection.id]
            _LOG.info("lost the connection to %s", connection.id)
            if peer is not None:
                peer.lost(self._environment.monotonic() - connection.linked_at)
            self._onNodeDisconnected(connection.node)
            self._on_wake()
        elif peer is not None and peer.attempt is connection:
            peer.failed()

    # Internals.

    def _incoming(self) -> PeerConnection:
        handshake = Acceptor(self._me, self._secret, self._environment.random_bytes)
        return self._connection(handshake, "")

    def _outgoing(self, node_id: str) -> PeerConnection:
        self.counters["calls"] += 1
        handshake = Dialer(self._me, self._secret, self._environment.random_bytes, node_id)
        return self._connection(handshake, node_id)

    def _connection(self, handshake: Acceptor | Dialer, dialed_id: str) -> PeerConnection:
        tls = None
        if self._tls is not None:
            tls = self._tls.client_context if dialed_id else self._tls.server_context
        return PeerConnection(
            self, handshake, dialed_id=dialed_id, timeout=self._timeout, shape=self._shape, tls=tls
        )

    def _warn(self, about: str, text: str) -> None:
        """Log a warning, rate-limited per topic so that an outsider cannot flood the log."""
        now = self._environment.monotonic()
        due, suppressed = self._warnings.get(about, (now, 0))
        if now < due:
            self._warnings[about] = (due, suppressed + 1)
            return
        self._warnings[about] = (now + _WARN_INTERVAL, 0)
        more = f" ({suppressed} similar messages suppressed)" if suppressed else ""
        _LOG.warning("peers: %s%s", text, more)
