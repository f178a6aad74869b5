"""Mutual authentication of two members, before any message is read. Does no I/O.

    dialer                                acceptor
    hello: identity, target, nonce      →
                                        ← challenge: the acceptor's nonce
    proof(dialer)                       →
                                        ← hello: identity, the same nonce; proof(acceptor)

    proof(role) = HMAC-SHA256(secret, role ‖ all bytes of the handshake before the proof)

An unauthenticated dialer learns nothing: every well-formed hello gets a random number in response,
and every rejection is a close after the proof. Fresh nonces prevent replay, the role in the proof
prevents reflection, and the ids of both sides prevent relaying to another member. Proofs are
compared in constant time. See RFC 2104 for HMAC, and ISO/IEC 9798-4 for three-pass authentication
with random numbers.

The hello also states the highest feature level that the build supports, so that neither side sends
messages or entries that the other cannot read.

The numbers of `rules.identity` are compared after the handshake, so that only a peer that knows the
secret can cause a report. The founding number takes the upper bits of the boot number.

Every part has a fixed size of at most `BOUND` bytes.
"""

import hmac
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

BOUND = 512
"""Bytes of the receive buffer for an unauthenticated peer."""
VERSION = 4
NAME_LIMIT = 64
"""Maximum UTF-8 bytes of a cluster or node id."""

_MAGIC = b"raftcord"
_TLS_HANDSHAKE = b"\x16\x03"  # a record's type and major version (RFC 8446 §5.1)
_OPENING = struct.Struct("!8sH")
_NAME = NAME_LIMIT + 1
_HELLO = struct.Struct(f"!8sH{_NAME}p{_NAME}p{_NAME}pQQHQ16s")
_CHALLENGE = struct.Struct("!8s16s")
_CHALLENGE_MAGIC = b"raftchal"
_NONCE = 16
_PROOF = 32
_BOOT_BITS = 20
_MAX_BOOT = (1 << _BOOT_BITS) - 1

SAME_TLS: Final = "set tls.cert_file on all nodes or on none"
"""Remedy for a peer that differs from this node in the use of TLS."""
EXPLANATIONS: Final = {
    "cluster": "it belongs to another cluster; see cluster.name",
    "magic": "it does not use the members' protocol; check for a mix-up of peer and HTTP ports",
    "origin": (
        "its data and this node's belong to different clusters of the same name; replace the data"
        " of the node that does not belong here, or restore all nodes from one backup"
    ),
    "release": (
        "its release is too old to run beside this one. To upgrade, stop all nodes of that release"
        " and start them with the new one; first read 'Upgrade from an earlier release' in the"
        " manual, because that is irreversible and can cause an outage"
    ),
    "secret": "it has a different secret; see peers.secret_file",
    "self": "it is this node itself; check the addresses in cluster.members",
    "target": "an address in cluster.members leads to another member",
    "tls": f"it uses TLS, and this node does not; {SAME_TLS}",
    "version": "it uses another protocol version",
}
"""Explanations of the rejection reasons that an operator can fix."""


class Refused(Exception):
    """Error for a peer that fails the handshake.

    `reason` is "magic", "tls", "version", "malformed", "cluster", "target", "self" or "secret".
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(frozen=True)
class Identity:
    """Identity that a node presents in the handshake. Invalid ids raise ValueError.

    Attributes:
        cluster: cluster id, 1-64 bytes of UTF-8.
        node: node id, 1-64 bytes of UTF-8.
        incarnation: identifies the data folder. A wiped node gets a new one.
        boot: number of starts with this data folder. The hello carries at most 2^20 - 1.
        level: highest feature level that the build supports.
        origin, founding: see `rules.identity`. The founding number is below 2^44.
    """

    cluster: str
    node: str
    incarnation: int
    boot: int
    level: int = 1
    origin: int = 0
    founding: int = 0

    def __post_init__(self) -> None:
        check_name("cluster id", self.cluster)
        check_name("node id", self.node)


def check_name(what: str, name: str) -> None:
    """Raise ValueError if `name` cannot be sent in a handshake."""
    if not 0 < len(name.encode()) <= NAME_LIMIT or "\0" in name:
        raise ValueError(f"{what} {name!r}: 1-{NAME_LIMIT} bytes of UTF-8 without a zero byte")


@dataclass(frozen=True)
class Hello:
    """Handshake message with the sender's identity and the intended receiver."""

    cluster: str
    node: str
    target: str
    incarnation: int
    boot: int
    nonce: bytes
    level: int = 1
    origin: int = 0
    founding: int = 0

    @classmethod
    def of(cls, me: Identity, target: str, nonce: bytes) -> "Hello":
        """Return the hello from `me` to the node `target`."""
        return cls(
            cluster=me.cluster,
            node=me.node,
            target=target,
            incarnation=me.incarnation,
            boot=min(me.boot, _MAX_BOOT),
            nonce=nonce,
            level=me.level,
            origin=me.origin,
            founding=me.founding,
        )

    def pack(self) -> bytes:
        """Encode the hello. The length is fixed."""
        names = [name.encode() for name in (self.cluster, self.node, self.target)]
        boot = self.founding << _BOOT_BITS | self.boot
        numbers = (self.incarnation, boot, self.level, self.origin)
        return _HELLO.pack(_MAGIC, VERSION, *names, *numbers, self.nonce)

    @classmethod
    def unpack(cls, data: bytes) -> "Hello":
        """Decode a hello. Raises Refused unless the bytes are exactly as `pack` writes them."""
        _, _, cluster, node, target, incarnation, boot, level, origin, nonce = _HELLO.unpack(data)
        try:
            names = (cluster.decode(), node.decode(), target.decode())
        except UnicodeDecodeError:
            raise Refused("malformed") from None
        hello = cls(
            *names,
            incarnation=incarnation,
            boot=boot & _MAX_BOOT,
            nonce=nonce,
            level=level,
            origin=origin,
            founding=boot >> _BOOT_BITS,
        )
        if hello.pack() != data or "" in names:
            raise Refused("malformed")
        return hello


class Handshake:
    """One side of a handshake.

    Attributes:
        want: size in bytes of the peer's next part.
        peer: the peer's hello. Set only after successful authentication.
    """

    def __init__(self, me: Identity, secret: bytes, nonce: Callable[[int], bytes]) -> None:
        self.peer: Hello | None = None
        self.want = 0
        self._me = me
        self._secret = secret
        self._nonce = nonce(_NONCE)
        self._transcript = b""

    def open(self) -> bytes:
        """Return the bytes that this side sends first."""
        return b""

    def receive(self, part: bytes) -> bytes:
        """Process the peer's next `want` bytes and return the response. Raises Refused."""
        raise AssertionError

    def _proof(self, role: bytes) -> bytes:
        return hmac.digest(self._secret, role + self._transcript, "sha256")

    def _check_proof(self, role: bytes, proof: bytes) -> None:
        if not hmac.compare_digest(self._proof(role), proof):
            raise Refused("secret")


class Dialer(Handshake):
    """The side that dialed the node `target`."""

    def __init__(
        self, me: Identity, secret: bytes, nonce: Callable[[int], bytes], target: str
    ) -> None:
        super().__init__(me, secret, nonce)
        self.target = target
        self.want = _CHALLENGE.size
        self._challenged = False

    def open(self) -> bytes:
        """Return the dialer's hello."""
        self._transcript = Hello.of(self._me, self.target, self._nonce).pack()
        return self._transcript

    def receive(self, part: bytes) -> bytes:
        """Respond to the challenge with a proof, then verify the acceptor's hello and proof."""
        if not self._challenged:
            if not part.startswith(_CHALLENGE_MAGIC):
                raise Refused("magic")
            self._challenged = True
            self._transcript += part
            self.want = _HELLO.size + _PROOF
            return self._proof(b"dialer")
        welcome, proof = part[: _HELLO.size], part[_HELLO.size :]
        _check_opening(welcome[: _OPENING.size])
        hello = Hello.unpack(welcome)
        if hello.cluster != self._me.cluster:
            raise Refused("cluster")
        if hello.node != self.target or hello.target != self._me.node:
            raise Refused("target")
        self._transcript += welcome
        self._check_proof(b"acceptor", proof)
        self.peer = hello
        return b""


class Acceptor(Handshake):
    """The side that accepted the connection."""

    def __init__(self, me: Identity, secret: bytes, nonce: Callable[[int], bytes]) -> None:
        super().__init__(me, secret, nonce)
        self.want = _OPENING.size
        self._opening = b""
        self._hello: Hello | None = None

    def receive(self, part: bytes) -> bytes:
        """Process, in turn, the hello's prefix, the rest of the hello and the dialer's proof."""
        if not self._opening:
            _check_opening(part)
            self._opening = part
            self.want = _HELLO.size - _OPENING.size
            return b""
        if self._hello is None:
            hello = self._opening + part
            self._hello = Hello.unpack(hello)
            challenge = _CHALLENGE.pack(_CHALLENGE_MAGIC, self._nonce)
            self._transcript = hello + challenge
            self.want = _PROOF
            return challenge
        caller = self._hello
        if caller.cluster != self._me.cluster:
            raise Refused("cluster")
        if caller.node == self._me.node:
            raise Refused("self")
        if caller.target != self._me.node:
            raise Refused("target")
        self._check_proof(b"dialer", part)
        welcome = Hello.of(self._me, caller.node, self._nonce).pack()
        self._transcript += welcome
        self.peer = caller
        return welcome + self._proof(b"acceptor")


def _check_opening(opening: bytes) -> None:
    if opening.startswith(_TLS_HANDSHAKE):
        raise Refused("tls")
    magic, version = _OPENING.unpack(opening)
    if magic != _MAGIC:
        raise Refused("magic")
    if version != VERSION:
        raise Refused("version")
