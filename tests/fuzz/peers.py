"""Fuzz targets for the peer port: input from non-members and from members with another build."""

import asyncio
import struct
import zlib
from collections import Counter
from typing import Any

import msgspec
from hypothesis import strategies as st

from raftcoord.consensus.messages import AnyMessage, Message
from raftcoord.consensus.transport.connection import PeerConnection
from raftcoord.consensus.transport.frames import (
    BODY_LIMIT,
    BUFFER,
    BadFrame,
    FrameReader,
    FrameWriter,
)
from raftcoord.consensus.transport.handshake import (
    BOUND,
    Acceptor,
    Dialer,
    Hello,
    Identity,
    Refused,
)
from tests.fuzz.values import damaged, like, pieces

SECRET = b"only members know this one......"
ME, OTHER = Identity("blue", "n1", 1, 1), Identity("blue", "n2", 7, 3)
MESSAGES = like(AnyMessage)
_decode = msgspec.msgpack.Decoder(AnyMessage).decode
_encode = msgspec.msgpack.encode


def zeros(count: int) -> bytes:
    """Return an all-zero nonce, which makes the valid handshake predictable."""
    return bytes(count)


def spoken() -> tuple[bytes, bytes]:
    """Return the bytes that the dialer and the acceptor send in a valid handshake."""
    dialer, acceptor = Dialer(OTHER, SECRET, zeros, "n1"), Acceptor(ME, SECRET, zeros)
    asked, answered = [dialer.open()], []
    left = asked[0]
    while acceptor.peer is None:
        part, left = left[: acceptor.want], left[acceptor.want :]
        if said := acceptor.receive(part):
            answered.append(said)
            if reply := dialer.receive(said):
                asked.append(reply)
                left += reply
    return b"".join(asked), b"".join(answered)


ASKED, ANSWERED = spoken()
HANDSHAKES = damaged(st.sampled_from([ASKED, ANSWERED]))


def handshake(data: bytes) -> None:
    """Check that only the exact valid handshake is accepted."""
    for called in (True, False):
        _handshake(data, called)


def _handshake(data: bytes, called: bool) -> None:
    side = Acceptor(ME, SECRET, zeros) if called else Dialer(OTHER, SECRET, zeros, "n1")
    side.open()
    right, at = (ASKED if called else ANSWERED), 0
    try:
        while side.peer is None and at + side.want <= len(data):
            assert 0 < side.want <= BOUND
            part, at = data[at : at + side.want], at + side.want
            side.receive(part)
    except Refused:
        pass
    assert (side.peer is not None) == data.startswith(right)


HELLOS = damaged(st.just(Hello.of(OTHER, "n1", bytes(16)).pack()))


def hello(data: bytes) -> None:
    """Check that each hello has exactly one encoding."""
    if len(data) == len(Hello.of(OTHER, "n1", bytes(16)).pack()):
        try:
            found = Hello.unpack(data)
        except Refused:
            return
        assert found.pack() == data


def framed(messages: list[Any]) -> bytes:
    """Encode messages as frames."""
    writer = FrameWriter()
    for message in messages:
        writer.add(message)
    return writer.take()


def body(data: bytes) -> bytes:
    """Wrap arbitrary bytes in a valid frame."""
    size = struct.pack("!I", len(data))
    return size + struct.pack("!II", zlib.crc32(size), zlib.crc32(data)) + data


FRAMES = st.one_of(
    damaged(st.lists(MESSAGES, min_size=1, max_size=4).map(framed)),
    damaged(st.lists(MESSAGES, min_size=1, max_size=4).map(_encode)).map(body),
    damaged(st.lists(like(dict[str, str]) | MESSAGES, max_size=4).map(_encode)).map(body),
)


def read(parts: list[bytes]) -> list[Message]:
    """Return the messages that a reader decodes before the first error."""
    reader = FrameReader(AnyMessage)
    found: list[Message] = []
    for part in parts:
        rest = part
        while rest:
            room = reader.buffer()
            assert 0 < len(room) <= max(BUFFER, BODY_LIMIT)
            now, rest = rest[: len(room)], rest[len(room) :]
            room[: len(now)] = now
            for messages in reader.received(len(now)):
                found += messages
    return found


def frames(data: bytes) -> None:
    """Check that decoding gives valid messages or one error, and that messages round-trip."""
    try:
        found = read(pieces(data))
    except BadFrame:
        return
    assert all(isinstance(message, Message) for message in found)
    if found:
        assert [_encode(it) for it in read([framed(found)])] == [_encode(it) for it in found]


class _Owner:
    """Fake transport and socket."""

    lowest_level = 1

    def __init__(self) -> None:
        self.reports: list[str] = []
        self.messages = 0
        self.counters: dict[str, int] = Counter()

    def opened(self, connection: PeerConnection) -> bool:
        return True

    def belongs(self, connection: PeerConnection) -> bool:
        return True

    def admits(self, connection: PeerConnection) -> bool:
        return True

    def linked(self, connection: PeerConnection) -> None:
        self.reports.append("linked")

    def deliver(self, connection: PeerConnection, messages: list[Any]) -> None:
        assert self.reports == ["linked"], (
            "nothing is delivered before the handshake, or after the end"
        )
        self.messages += len(messages)

    def refused(self, connection: PeerConnection, reason: str) -> None:
        self.reports.append("refused")

    def broken(self, connection: PeerConnection, reason: str) -> None:
        self.reports.append("broken")

    def lost(self, connection: PeerConnection) -> None:
        self.reports.append("lost")


class _Socket(asyncio.Transport):
    def write(self, data: Any) -> None:
        pass

    def abort(self) -> None:
        pass


CONNECTIONS = st.one_of(
    damaged(FRAMES.map(lambda data: ASKED + data)), FRAMES.map(lambda data: ASKED + data)
)


async def _connect(data: bytes) -> None:
    owner = _Owner()
    link = PeerConnection(
        owner, Acceptor(ME, SECRET, zeros), dialed_id="", timeout=60, shape=AnyMessage
    )
    link.connection_made(_Socket())
    for part in pieces(data):
        rest = part
        while rest and link.is_open:
            room = link.get_buffer(-1)
            assert len(room) <= (max(BUFFER, BODY_LIMIT) if link.is_linked else BOUND)
            now, rest = rest[: len(room)], rest[len(room) :]
            room[: len(now)] = now
            link.buffer_updated(len(now))
    link.connection_lost(None)
    assert owner.reports in (
        ["refused", "lost"],
        ["linked", "lost"],
        ["linked", "broken", "lost"],
    ), owner.reports


def connection(data: bytes) -> None:
    """Check that a connection delivers nothing before the handshake."""
    asyncio.run(_connect(data))
