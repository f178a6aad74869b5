"""Findings 3, 19, 20: the transport, on stock PySyncObj and on raftcoord.

The library runs unmodified, over loopback if its sockets matter.
"""

import pickle
import socket
import struct
import time
import zlib
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from cluster.data.layout import free_port
from raftcoord.consensus.transport.frames import HEADER
from tests.consensus.harness.peers_world import (
    BOUND,
    HOST,
    RawConnection,
    World,
    frame,
    on_each_loop,
)

RAN: list[str] = []


def run_by_a_stranger() -> str:
    """Record that a pickle from the network has executed code."""
    RAN.append("code")
    return "n9"


class Payload:
    """Object that calls `run_by_a_stranger` when it is unpickled."""

    def __reduce__(self) -> Any:
        return run_by_a_stranger, ()


def stock_frame(message: object) -> bytes:
    """Build a frame in the library's format."""
    data = zlib.compress(pickle.dumps(message, 2))
    return struct.pack("i", len(data)) + data


class Stock:
    """Unmodified node with the library's TCP transport, waiting for its peer to dial."""

    def __init__(self) -> None:
        self.port = free_port(2)
        self.peer = f"{HOST}:{self.port + 1}"  # the higher address in the library's order
        me = f"{HOST}:{self.port}"
        self.node = SyncObj(me, [self.peer], SyncObjConf(autoTick=False, bindAddress=me))
        self.got: list[Any] = []
        transport = self.node._SyncObj__transport
        transport.setOnMessageReceivedCallback(lambda node, message: self.got.append(message))
        self.transport = transport

    def close(self) -> None:
        self.node.destroy()

    def call(self, data: bytes) -> socket.socket:
        """Connect, write, and let the node read."""
        self.until(lambda: self.transport.ready)
        sock = socket.create_connection((HOST, self.port))
        sock.sendall(data)
        return sock

    def until(self, condition: Callable[[], bool]) -> None:
        """Give the node turns until the condition holds."""
        deadline = time.monotonic() + BOUND
        while not condition():
            assert time.monotonic() < deadline
            self.node.doTick(0.01)


def test_finding_3_stock_still_hears_the_old_connection():
    with closing(Stock()) as stock:
        old = stock.call(stock_frame(stock.peer))
        stock.until(lambda: len(stock.transport._connections) == 1)
        first = next(iter(stock.transport._connections.values()))
        new = stock.call(stock_frame(stock.peer))
        stock.until(lambda: next(iter(stock.transport._connections.values())) is not first)
        old.sendall(stock_frame({"type": "late"}))
        stock.until(lambda: len(stock.got) > 0)
        assert stock.got == [{"type": "late"}]
        old.close()
        new.close()


@on_each_loop
async def test_finding_3_a_newer_connection_silences_the_older(world: World):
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
async def test_finding_3_buffered_messages_are_dropped_with_their_connection(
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


def test_finding_19_stock_runs_code_of_a_stranger():
    RAN.clear()
    with closing(Stock()) as stock, stock.call(stock_frame(Payload())):
        stock.until(lambda: len(RAN) > 0)
    assert RAN == ["code"]


def test_finding_19_stock_answers_anybodys_admin_command():
    with closing(Stock()) as stock, stock.call(stock_frame(["status"])) as caller:
        caller.setblocking(False)
        answers: list[bytes] = []

        def answered() -> bool:
            try:
                answers.append(caller.recv(1 << 16))
            except BlockingIOError:
                return False
            return True

        stock.until(answered)
        assert len(answers[0]) > 100


def test_finding_19_stock_takes_megabytes_of_a_stranger_before_it_looks():
    with closing(Stock()) as stock, stock.call(struct.pack("i", 2**31 - 1)) as caller:
        caller.setblocking(False)
        sent = 0

        def much() -> bool:
            nonlocal sent
            try:
                sent += caller.send(b"x" * (1 << 16))
            except BlockingIOError:
                return False
            return sent > 8 << 20

        stock.until(much)


@pytest.mark.parametrize("words", [Payload(), ["status"], ["remove", "n1"]])
@on_each_loop
async def test_finding_19_a_pickle_is_not_even_read(world: World, words: object):
    """Send a pickle both before and after a successful handshake."""
    RAN.clear()
    peer = await world.peer("n1")
    stranger = await RawConnection.call(peer, stock_frame(words))
    assert await stranger.closed() == b""
    assert sum(peer.refused().values()) == 1
    assert peer.events == []
    member = await RawConnection.member(peer)
    pickled = pickle.dumps(words, 2)
    member.writer.write(struct.pack("!II", len(pickled), zlib.crc32(pickled)) + pickled)
    await member.closed()
    assert peer.events == [("linked", "n9"), ("lost", "n9")]
    assert RAN == []


class Memory(Transport):
    """Transport that records the library's messages."""

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.sent: list[Any] = []

    def send(self, node: Node, message: Any) -> bool:
        self.sent.append(message)
        return True


def appends_of(size: int) -> list[Any]:
    """Return a stock leader's messages for one entry of `size` bytes, in batches of 100."""
    transport = Memory()
    conf = SyncObjConf(autoTick=False, appendEntriesBatchSizeBytes=100)
    leader = SyncObj(Node("a"), [Node("b")], conf, transport=transport)
    transport._onNodeConnected(Node("b"))
    leader._SyncObj__onBecomeLeader()
    transport.sent.clear()
    leader._SyncObj__raftLog.add(b"\1" + bytes(size), 3, leader._SyncObj__raftCurrentTerm)
    leader._SyncObj__raftNextIndex[Node("b")] = 3
    leader._SyncObj__sendAppendEntries()
    leader.destroy()
    return transport.sent


def test_finding_20_stock_cuts_one_entry_by_the_wrong_length():
    """For some sizes, two parts are both flagged as the last."""
    last_parts = {
        size: [message.get("transmission") for message in appends_of(size)].count("finish")
        for size in range(190, 330, 5)
    }
    assert 2 in last_parts.values()


@on_each_loop
async def test_finding_20_an_entry_of_any_size_arrives_whole(world: World):
    first, second = await world.peer("n1"), await world.peer("n2")
    second.add_peers(first)
    await world.until(lambda: "n2" in first.net.connected)
    sizes = [*range(330), *(2**n + d for n in range(9, 22) for d in (-9, -1, 0, 1))]
    wanted = [{"entries": [[1, bytes([size % 256]) * size]]} for size in sizes]
    for message in wanted:
        assert first.send("n2", message)
        await world.until(lambda: second.events[-1:] == [("n1", message)])  # noqa: B023
    assert second.received("n1") == wanted
