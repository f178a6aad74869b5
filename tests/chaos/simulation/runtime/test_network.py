"""The virtual network behaves like TCP."""

import asyncio

import pytest

from chaos.simulation.runtime.endpoint import WINDOW
from chaos.simulation.runtime.loop import VirtualLoop
from tests.chaos.simulation.runtime.harness import PORT, Recorder, World, failure


def test_bytes_arrive_in_order_after_a_latency():
    world = World(latency=(0.01, 0.02))
    client, server = world.call()
    for n in range(100):
        client.transport.write(bytes([n]) * n)
        world.run(0.001)
    assert server.data != b""
    assert len(server.data) < 4950
    world.run(0.02)
    assert server.data == b"".join(bytes([n]) * n for n in range(100))
    server.transport.writelines([b"an", b"swer"])
    world.run(0.005)
    assert client.data == b""
    world.run(0.02)
    assert client.data == b"answer"


def test_simultaneous_writes_travel_together():
    world = World()
    client, server = world.call()
    world.net.trace = 0
    for _ in range(50):
        client.transport.write(b"x")
    world.run(1)
    assert server.data == b"x" * 50
    assert len(server.pieces) <= 2


def test_pieces_are_cut_anywhere():
    world = World()
    client, server = world.call()
    for _ in range(200):
        client.transport.write(b"abcdefgh")
        world.run(0.01)
    assert server.data == b"abcdefgh" * 200
    assert {1, 4, 7} <= set(server.pieces)


def test_buffered_protocol_is_filled_in_place():
    world = World()

    class Small(Recorder, asyncio.BufferedProtocol):
        room = bytearray(10)

        def get_buffer(self, sizehint: int) -> bytearray:
            return self.room

        def buffer_updated(self, nbytes: int) -> None:
            self.data_received(bytes(self.room[:nbytes]))

    world._serve = lambda: world.served.append(Small(world.loop)) or world.served[-1]
    world.listener.factory = world._serve
    client, server = world.call()
    client.transport.write(bytes(range(256)))
    world.run(1)
    assert server.data == bytes(range(256))
    assert max(server.pieces) == 10


def test_reader_that_does_not_read_stops_the_writer():
    world = World()
    client, server = world.call()
    server.transport.pause_reading()
    assert not server.transport.is_reading()
    written = 0
    while "pause" not in client.events:
        client.transport.write(bytes(10_000))
        written += 10_000
        world.run(0.01)
        assert written < 2 * WINDOW
    assert client.transport.get_write_buffer_size() > 64 << 10
    assert written - client.transport.get_write_buffer_size() == WINDOW
    server.transport.resume_reading()
    world.run(1)
    assert len(server.data) == written
    assert client.events == ["made", "pause", "resume"]
    assert client.transport.get_write_buffer_size() == 0


def test_megabytes():
    world = World()
    client, server = world.call()
    client.transport.write(bytes(3 << 20))
    world.run(1)
    assert len(server.data) == 3 << 20


def test_close_flushes_and_sends_eof():
    world = World()
    client, server = world.call()
    client.transport.write(bytes(1 << 20))
    client.transport.close()
    assert client.transport.is_closing()
    client.transport.write(b"too late")
    world.run(1)
    assert len(server.data) == 1 << 20
    assert server.events == ["made", "eof", ("lost", "NoneType")]
    assert client.events[-1] == ("lost", "NoneType")
    assert world.net._endpoints == {}


def test_unread_data_is_dropped_on_close():
    world = World()
    client, server = world.call()
    client.transport.write(b"late")
    assert world.loop.run_until_condition(lambda: server.transport._read_due, 1)
    server.transport.close()
    world.run(1)
    assert (server.data, server.events) == (b"", ["made", ("lost", "NoneType")])


def test_half_closed():
    world = World()
    client, server = world.call()
    server.eof_received = lambda: server.events.append("eof") or True
    client.transport.write(b"question")
    client.transport.write_eof()
    world.run(1)
    assert server.events == ["made", "eof"]
    server.transport.write(b"answer")
    server.transport.close()
    world.run(1)
    assert client.data == b"answer"
    assert client.events == ["made", "eof", ("lost", "NoneType")]


def test_abort_resets_the_other_side():
    world = World(latency=(0.01, 0.02))
    client, server = world.call()
    began = world.loop.time()
    client.transport.abort()
    world.run(1)
    assert client.events == ["made", ("lost", "NoneType")]
    assert server.events == ["made", ("lost", "ConnectionResetError")]
    assert server.ended is not None
    assert 0.01 <= server.ended - began <= 0.02


def test_to_close_with_unread_bytes_is_a_reset():
    world = World()
    client, server = world.call()
    server.transport.pause_reading()
    client.transport.write(b"never read")
    world.run(0.1)
    server.transport.close()
    world.run(0.1)
    assert client.events == ["made", ("lost", "ConnectionResetError")]


def test_to_write_to_a_closed_socket_is_answered_with_a_reset():
    world = World()
    client, server = world.call()
    server.eof_received = lambda: True
    client.transport.close()
    world.run(0.1)
    server.transport.write(b"are you there?")
    world.run(0.1)
    assert server.events == ["made", ("lost", "ConnectionResetError")]


def test_protocol_exception_closes_the_connection_and_is_reported():
    world = World()
    client, server = world.call()
    server.data_received = lambda data: 1 // 0
    client.transport.write(b"x")
    with pytest.raises(ExceptionGroup):
        world.run(1)
    assert server.events == ["made", ("lost", "ZeroDivisionError")]


def test_connect_without_a_listener_is_refused():
    world = World()
    nobody = world.dial(port=1)
    world.run(0.1)
    assert failure(nobody) == "ConnectionRefusedError"
    world.listener.close()
    assert world.listener.sockets == ()
    closed = world.dial()
    world.run(0.1)
    assert failure(closed) == "ConnectionRefusedError"


def test_port_in_use_and_ephemeral_port():
    world = World()
    task = world.on("t", world.loop.create_server(lambda: Recorder(world.loop), "127.0.0.1", PORT))
    assert failure(task) == "OSError"
    task = world.on("t", world.loop.create_server(lambda: Recorder(world.loop), "127.0.0.1", 0))
    port = task.result().sockets[0].getsockname()[1]
    dialed = world.dial(port=port)
    world.run(0.1)
    transport, _ = dialed.result()
    assert transport.get_extra_info("peername") == ("127.0.0.1", port)
    assert transport.get_extra_info("socket") is None


def test_cancelled_connect_leaves_no_endpoint():
    world = World(latency=(0.01, 0.01))
    task = world.dial()
    world.run(0.015)
    task.cancel()
    world.run(1)
    assert task.cancelled()
    assert world.served[0].events == ["made", ("lost", "ConnectionResetError")]
    assert world.net._endpoints == {}


def test_asyncios_streams_run_on_it():
    loop = VirtualLoop(1)

    async def shout(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.readline()).upper())
        writer.close()

    async def scenario() -> bytes:
        await asyncio.start_server(shout, "127.0.0.1", PORT)
        reader, writer = await asyncio.open_connection("127.0.0.1", PORT)
        writer.write(b"hello\n")
        answer = await reader.read()
        writer.close()
        await writer.wait_closed()
        return answer

    assert loop.run_until_complete(scenario()) == b"HELLO\n"
    loop.raise_errors()
