"""The fast path for lock reads: when it is used, and how it handles disconnects and errors.

`test_fast_path_equivalence` compares its responses with those of the ordinary path.
"""

import pytest

from raftcoord.commands import Envelope, encode
from raftcoord.commands.access import BeginAccess
from tests.server.harness import House, in_loop, opened
from tests.server.http.test_fast_path import taken, wired
from tests.server.http.test_fast_path_equivalence import PLAIN, find_leader, get, lose_leader
from tests.server.http.wire import Wire, furnished, quiet


def wires(count: int) -> tuple[House, list[Wire]]:
    house = furnished()
    opened(house, hot=True)
    return house, [Wire(house) for _ in range(count)]


@in_loop
async def test_reads_of_one_turn_share_a_barrier() -> None:
    house, callers = wires(50)
    for wire in callers:
        wire.send(get())
    for wire in callers:
        await quiet(house, wire)
        assert wire.written.startswith(b"HTTP/1.1 200 OK")
        assert b'"owner":"other"' in wire.written
    assert house.node.barriers == 1
    assert taken(house) == 50
    assert house.gateway.reading._asking == 0


@in_loop
async def test_a_read_without_a_leader_is_answered_when_there_is_one() -> None:
    house, wire = wired()
    lose_leader(house)
    wire.send(get())
    await quiet(house, wire)
    assert not wire.written
    find_leader(house)
    await quiet(house, wire)
    assert wire.written.startswith(b"HTTP/1.1 200 OK")


@in_loop
async def test_a_read_whose_barrier_does_not_end_is_refused_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.read_batcher.READ_TIMEOUT", 0.0)
    house, wire = wired()
    monkeypatch.setattr(house.node, "read_barrier", lambda done: None)
    wire.send(get())
    await quiet(house, wire)
    assert wire.written.startswith(b"HTTP/1.1 503 ")
    assert b"no-leader" in wire.written
    assert house.gateway.reading._asking == 0


@in_loop
async def test_a_client_that_disconnects_gets_no_response() -> None:
    house, callers = wires(2)
    for wire in callers:
        wire.send(get())
    callers[0].protocol.connection_lost(None)
    await quiet(house, callers[1])
    assert not callers[0].written
    assert callers[1].written
    assert not house.manager._door._active


@in_loop
async def test_a_read_is_refused_if_access_began_meanwhile() -> None:
    house, wire = wired()
    wire.send(get())
    command = BeginAccess("root", "public", b"digest")
    house.node.append(encode(Envelope("other", 1, 3, 3, "", command)))
    await quiet(house, wire)
    assert wire.written.startswith(b"HTTP/1.1 401 ")
    assert b"other" not in wire.written


@in_loop
async def test_what_comes_before_the_response_waits() -> None:
    house, wire = wired()
    for data in (get(), PLAIN, get("a")):
        wire.send(data)
    await quiet(house, wire)
    assert wire.written.count(b"HTTP/1.1 200 OK") == 3
    assert wire.written.endswith(b'"queue":0}')
    assert taken(house) == 3
