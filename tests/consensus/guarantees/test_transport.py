"""A peer has one connection, messages arrive whole, and pickles are never loaded."""

import pickle
import struct
import zlib
from typing import Any

import pytest

from raftcoord.consensus.transport.frames import HEADER
from tests.consensus.harness.peers_world import (
    RawConnection,
    World,
    frame,
    on_each_loop,
)

RAN: list[str] = []


def record_execution() -> str:
    """Record that a pickle from the network has executed code."""
    RAN.append("code")
    return "n9"


class Payload:
    """Object that calls `record_execution` when it is unpickled."""

    def __reduce__(self) -> Any:
        return record_execution, ()


def pickle_frame(message: object) -> bytes:
    """Build a frame in PySyncObj's format."""
    data = zlib.compress(pickle.dumps(message, 2))
    return struct.pack("i", len(data)) + data


@on_each_loop
async def test_a_newer_connection_replaces_the_older(world: World):
    peer = await world.peer("n1")
    old = await RawConnection.member(peer, "n9", boot=1)
    await world.until(lambda: peer.events == [("linked", "n9")])
    old_link = peer.net.connection("n9")
    assert old_link is not None
    new = await RawConnection.member(peer, "n9", boot=2)
    await world.until(lambda: len(peer.events) == 3)
    # Send over the socket, and also as data that the loop read before the new connection came.
    old.writer.write(frame({"type": "late"}))
    late = frame({"type": "late"})
    old_link.get_buffer(-1)[: len(late)] = late
    old_link.buffer_updated(len(late))
    await old.closed()
    new.writer.write(frame({"type": "new"}))
    await world.until(lambda: len(peer.received("n9")) > 0)
    new_link = peer.net.connection("n9")
    assert new_link is not None
    assert new_link.boot == 2
    assert peer.events == [
        *[("linked", "n9"), ("lost", "n9"), ("linked", "n9")],
        ("n9", {"type": "new"}),
    ]
    assert peer.send("n9", {"type": "answer"})
    size, _, _ = HEADER.unpack(await new.read(HEADER.size))
    assert b"answer" in await new.read(size)
    new.writer.close()


@on_each_loop
async def test_buffered_messages_are_dropped_with_their_connection(
    world: World,
):
    peer = await world.peer("n1")
    await RawConnection.member(peer, "n9", boot=1)
    await world.until(lambda: "n9" in peer.net.connected)
    link = peer.net.connection("n9")
    assert link is not None
    assert peer.net.send(link.node, {"type": "old"})
    new = await RawConnection.member(peer, "n9", boot=2)
    await world.until(lambda: len(peer.events) == 3)
    peer.net.flush()
    peer.send("n9", {"type": "fresh"})
    size, _, _ = HEADER.unpack(await new.read(HEADER.size))
    assert b"fresh" in await new.read(size)
    new.writer.close()


@pytest.mark.parametrize("words", [Payload(), ["status"], ["remove", "n1"]])
@on_each_loop
async def test_a_pickle_is_never_loaded(world: World, words: object):
    """Send a pickle both before and after a successful handshake."""
    RAN.clear()
    peer = await world.peer("n1")
    unauthenticated = await RawConnection.call(peer, pickle_frame(words))
    assert await unauthenticated.closed() == b""
    assert sum(peer.refused().values()) == 1
    assert peer.events == []
    member = await RawConnection.member(peer)
    pickled = pickle.dumps(words, 2)
    member.writer.write(struct.pack("!II", len(pickled), zlib.crc32(pickled)) + pickled)
    await member.closed()
    assert peer.events == [("linked", "n9"), ("lost", "n9")]
    assert RAN == []


@on_each_loop
async def test_an_entry_of_any_size_arrives_whole(world: World):
    first, second = await world.peer("n1"), await world.peer("n2")
    second.add_peers(first)
    await world.until(lambda: "n2" in first.net.connected)
    sizes = [*range(330), *(2**n + d for n in range(9, 22) for d in (-9, -1, 0, 1))]
    wanted = [{"entries": [[1, bytes([size % 256]) * size]]} for size in sizes]
    for message in wanted:
        assert first.send("n2", message)
        await world.until(lambda: second.events[-1:] == [("n1", message)])  # noqa: B023
    assert second.received("n1") == wanted
