"""Reads on a `ReadingConnection`: barriers, disconnects and errors."""

import pytest

from raftcoord.commands import Envelope, encode
from raftcoord.commands.access import BeginAccess
from tests.server.connections.helpers import handled, wired
from tests.server.connections.parsers_agree_helpers import ACQUIRE, find_leader, get, lose_leader
from tests.server.connections.wire import Wire, run_until_idle, seeded_server
from tests.server.harness import Harness, in_loop, opened


def wires(count: int) -> tuple[Harness, list[Wire]]:
    server = seeded_server()
    opened(server, fast_path=True)
    return server, [Wire(server) for _ in range(count)]


@in_loop
async def test_reads_of_one_turn_share_a_barrier() -> None:
    server, callers = wires(50)
    for wire in callers:
        wire.send(get())
    for wire in callers:
        await run_until_idle(server, wire)
        assert wire.written.startswith(b"HTTP/1.1 200 OK")
        assert b'"owner":"other"' in wire.written
    assert server.node.barriers == 1
    assert handled(server) == 50
    assert server.pending_reads == 0


@in_loop
async def test_a_read_without_a_leader_is_answered_when_there_is_one() -> None:
    server, wire = wired()
    lose_leader(server)
    wire.send(get())
    await run_until_idle(server, wire)
    assert not wire.written
    find_leader(server)
    await run_until_idle(server, wire)
    assert wire.written.startswith(b"HTTP/1.1 200 OK")


@in_loop
async def test_a_read_with_a_stuck_barrier_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.read_batcher.READ_TIMEOUT", 0.0)
    server, wire = wired()
    monkeypatch.setattr(server.node, "read_barrier", lambda done: None)
    wire.send(get())
    await run_until_idle(server, wire)
    assert wire.written.startswith(b"HTTP/1.1 503 ")
    assert b"no-leader" in wire.written
    assert server.pending_reads == 0


@in_loop
async def test_a_client_that_disconnects_gets_no_response() -> None:
    server, callers = wires(2)
    for wire in callers:
        wire.send(get())
    callers[0].protocol.connection_lost(None)
    await run_until_idle(server, callers[1])
    assert not callers[0].written
    assert callers[1].written
    assert not server.active_requests


@in_loop
async def test_a_read_is_refused_if_access_began_meanwhile() -> None:
    server, wire = wired()
    wire.send(get())
    command = BeginAccess("root", "public", b"digest")
    server.node.append(encode(Envelope("other", 1, 3, 3, "", command)))
    await run_until_idle(server, wire)
    assert wire.written.startswith(b"HTTP/1.1 401 ")
    assert b"other" not in wire.written


@in_loop
async def test_pipelined_requests_wait_for_the_read() -> None:
    server, wire = wired()
    for data in (get(), ACQUIRE, get("a")):
        wire.send(data)
    await run_until_idle(server, wire)
    assert wire.written.count(b"HTTP/1.1 200 OK") == 3
    assert wire.written.endswith(b'"queue":0}')
    assert handled(server) == 3
