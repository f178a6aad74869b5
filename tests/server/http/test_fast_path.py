"""The fast path for lock writes: when it is used, and how it handles disconnects and errors.

`test_fast_path_equivalence` compares its responses with those of the ordinary path.
"""

import asyncio
import gc
import http.client
import json
import re
import shutil
import time
import urllib.request
from typing import Any

import aiohttp
import pytest
from msgspec.structs import replace

from raftcoord.commands import AcquireLock, Batch, CancelAcquire, decode
from raftcoord.server.http import fast_path as hot
from raftcoord.server.http import fast_writes as hot_changes
from tests.server.conftest import begin_at
from tests.server.harness import House, in_loop, opened, raise_level, sent, served, until
from tests.server.http.test_fast_path_equivalence import (
    ODD,
    OTHER,
    PLAIN,
    SESSION,
    STATUS,
    lose_answer,
    post,
    splits,
)
from tests.server.http.wire import Wire, furnished, quiet

pytestmark = pytest.mark.usefixtures("highest_level")

WAIT = post(target="/v1/locks/held/acquire", body={"owner": "w", "ttl": 1, "wait": 60})
BODY = b'{"owner":"w","ttl":30}'


def taken(house: House) -> int:
    assert house.manager.hot is not None
    return house.manager.hot.taken


def cancels(house: House) -> int:
    return sum(isinstance(one.command, CancelAcquire) for one in sent(house.node.entries))


def wired(**options: Any) -> tuple[House, Wire]:
    house = furnished()
    opened(house, hot=True, **options)
    return house, Wire(house)


# When the fast path is used.


def test_this_aiohttp_has_what_is_needed() -> None:
    assert hot.possible()


@in_loop
async def test_another_aiohttp_goes_the_long_way(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(hot, "_NEEDED", ("_waiter", "_of_another_release"))
    house, wire = wired()
    assert "_of_another_release" in caplog.text
    assert house.manager.hot is None
    wire.send(PLAIN)
    await quiet(house, wire)
    assert wire.written.startswith(b"HTTP/1.1 200 OK")


@in_loop
async def test_plain_requests_are_taken_between_others() -> None:
    house, wire = wired()
    for count, data in enumerate((PLAIN, OTHER, PLAIN), 1):
        for other in (STATUS, SESSION, SESSION + STATUS, ODD["cookie"], ODD["check"]):
            wire.send(other)
            await quiet(house, wire)
        wire.send(data)
        await quiet(house, wire)
        assert taken(house) == count
    for one, two in splits(STATUS + SESSION):
        for piece in (one, two, PLAIN):
            wire.send(piece)
            await quiet(house, wire)
    assert taken(house) == 3 + len(STATUS + SESSION) - 1


@in_loop
async def test_a_wait_is_taken() -> None:
    house, wire = wired()
    wire.send(WAIT)
    await quiet(house, wire)
    house.node.advance(60_000)
    await quiet(house, wire)
    assert taken(house) == 1
    assert b"lock-held" in wire.written


@in_loop
async def test_a_body_that_comes_behind_its_head_is_taken() -> None:
    house, wire = wired()
    for data in (PLAIN[:-22], PLAIN[-22:-10], PLAIN[-10:]):
        await quiet(house, wire)
        wire.send(data)
    await quiet(house, wire)
    assert taken(house) == 1
    assert wire.written.startswith(b"HTTP/1.1 200 OK")


@in_loop
async def test_python_is_taken_as_it_speaks() -> None:
    async with served() as house:

        def speak() -> None:
            connection = http.client.HTTPConnection("127.0.0.1", house.port, timeout=60)
            for owner in "vw":
                headers = {"Content-Type": "application/json"}
                connection.request("POST", f"/v1/locks/{owner}/acquire", BODY, headers)
                assert json.load(connection.getresponse())["holder"] == {"owner": "w"}
            connection.close()
            # urllib sends `Connection: close`, so its request is not plain.
            url = f"http://127.0.0.1:{house.port}/v1/locks/u/acquire"
            request = urllib.request.Request(url, BODY, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request, timeout=60) as reply:
                assert reply.status == 200

        await asyncio.to_thread(speak)
        assert taken(house) == 2


@in_loop
async def test_aiohttp_is_taken_as_it_speaks() -> None:
    async with served() as house, aiohttp.ClientSession() as session:
        url = f"http://127.0.0.1:{house.port}/v1/locks/orders%2F42"
        async with session.post(f"{url}/acquire", json={"owner": "w", "ttl": 30}) as reply:
            token = (await reply.json())["token"]
        async with session.post(f"{url}/release", json={"owner": "w", "token": token}) as reply:
            assert reply.status == 200
        assert taken(house) == 2


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@in_loop
async def test_curl_is_taken_as_it_speaks() -> None:
    async with served() as house:
        process = await asyncio.create_subprocess_exec(
            *("curl", "-s", "-H", "Content-Type: application/json", "-d", BODY.decode()),
            f"http://127.0.0.1:{house.port}/v1/locks/a/acquire",
            stdout=asyncio.subprocess.PIPE,
        )
        said, _ = await process.communicate()
        assert json.loads(said)["token"] == 1
        assert taken(house) == 1


@in_loop
async def test_where_our_count_is_not_the_parsers_the_long_way_is_taken() -> None:
    house, wire = wired()
    wire.send(STATUS)
    await quiet(house, wire)
    wire.protocol._request_count += 1
    wire.send(PLAIN)
    await quiet(house, wire)
    assert taken(house) == 0
    assert wire.written.count(b"HTTP/1.1 200 OK") == 2


@in_loop
async def test_to_refuse_costs_a_small_part_of_an_answer() -> None:
    house, wire = wired()

    async def spent(count: int) -> float:
        """Return the CPU seconds needed to respond to `count` acquires."""
        began = time.process_time()
        for _ in range(count):
            wire.written.clear()
            wire.protocol.data_received(PLAIN)
            while not wire.written:
                await asyncio.sleep(0)
        return time.process_time() - began

    served = min([await spent(20) for _ in range(20)])
    house.gateway.submissions.pace.limit = 0
    refused = min([await spent(20) for _ in range(20)])
    assert wire.written.startswith(b"HTTP/1.1 503 ")
    assert b"Retry-After: " in wire.written
    assert refused < served / 3


@in_loop
async def test_an_acquire_whose_outcome_is_lost_is_sent_again_and_granted_once() -> None:
    house, wire = wired()
    lose_answer(house)
    wire.send(PLAIN)
    await quiet(house, wire)
    assert b'"token":2' in wire.written
    assert len({entry.seq for entry in sent(house.node.entries)}) == 1
    assert len(house.node.entries) == 2
    wire.send(OTHER)
    await quiet(house, wire)
    assert wire.written.count(b"HTTP/1.1 200 OK") == 2


@in_loop
async def test_requests_of_one_turn_are_one_entry_and_each_is_answered() -> None:
    house = furnished()
    opened(house, hot=True)
    wires = [Wire(house) for _ in range(300)]
    for number, wire in enumerate(wires):
        wire.send(post(target=f"/v1/locks/l{number % 280}/acquire"))
    for wire in wires:
        await quiet(house, wire)
    # The last 20 request locks that the first 20 already hold.
    assert [wire.written.startswith(b"HTTP/1.1 200 OK") for wire in wires] == (
        [True] * 280 + [False] * 20
    )
    assert all(b"already-held" in wire.written for wire in wires[280:])
    assert [len(sent([entry])) for entry in house.node.entries] == [256, 44]
    ids = {re.search(rb"X-Request-Id: ([^\r]*)", bytes(wire.written)) for wire in wires}
    assert len({found[1] for found in ids if found is not None}) == 300
    assert taken(house) == 300


@in_loop
async def test_requests_are_sent_together_as_soon_as_the_cluster_allows_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    begin_at(1, monkeypatch)
    house, wire = wired()
    wire.send(PLAIN)
    await quiet(house, wire)
    raise_level(house)
    wire.send(OTHER)
    await quiet(house, wire)
    first, _, last = (decode(entry).command for entry in house.node.entries)
    assert isinstance(first, AcquireLock)
    assert isinstance(last, Batch)
    assert wire.written.count(b"HTTP/1.1 200 OK") == 2


@in_loop
async def test_only_those_who_left_give_their_grants_back() -> None:
    house = furnished()
    opened(house, hot=True)
    wires = [Wire(house) for _ in range(4)]
    house.node.hold()
    for number, wire in enumerate(wires):
        wire.send(post(target=f"/v1/locks/l{number}/acquire"))
    await quiet(house, wires[0])
    wires[1].protocol.connection_lost(None)
    wires[2].closing = True  # closing, but connection_lost has not been called yet
    house.node.let_go()
    for wire in wires:
        await quiet(house, wire)
    await until(lambda: not house.gateway.submissions)
    held = [bool(house.machine.locks.get(f"l{number}").holders) for number in range(4)]
    assert held == [True, False, False, True]
    assert cancels(house) == 2


# Disconnects.


@in_loop
async def test_a_grant_that_is_not_written_yet_is_given_back() -> None:
    house, wire = wired()
    house.node.hold()
    wire.send(PLAIN)
    await quiet(house, wire)
    house.node.let_go()
    assert house.machine.locks.get("a").holders
    assert not wire.written  # responses are written after the consensus turn
    wire.protocol.connection_lost(None)
    await quiet(house, wire)
    assert not wire.written
    assert cancels(house) == 1
    assert house.machine.locks.get("a").holders == ()


@pytest.mark.parametrize("data", [PLAIN, OTHER])
@in_loop
async def test_nothing_is_written_to_a_connection_that_closes(data: bytes) -> None:
    house, wire = wired()
    house.node.hold()
    wire.send(data)
    await quiet(house, wire)
    wire.closing = True  # closing, but connection_lost has not been called yet
    house.node.let_go()
    await quiet(house, wire)
    assert cancels(house) == (data is PLAIN)
    wire.protocol.connection_lost(None)
    await quiet(house, wire)
    assert cancels(house) == (data is PLAIN)
    async with asyncio.timeout(1):
        await house.manager._door.drained(10)


# Connection lifecycle.


@in_loop
async def test_a_node_that_stops_waits_for_the_answer_and_closes_then() -> None:
    house, wire = wired()
    house.node.hold()
    wire.send(PLAIN)
    await quiet(house, wire)
    house.manager.pre_shutdown()
    drained = asyncio.create_task(house.manager._door.drained(60))
    for _ in range(hot.MAX_PIECES):
        wire.send(OTHER)
    assert wire.paused
    await quiet(house, wire)
    assert not drained.done()
    assert not wire.closing
    house.node.let_go()
    await asyncio.wait_for(drained, 60)
    await quiet(house, wire)
    assert wire.written.startswith(b"HTTP/1.1 200 OK")
    assert wire.written.count(b"HTTP/1.1") == 1
    assert wire.closing


@in_loop
async def test_a_connection_is_idle_when_its_last_answer_is_old() -> None:
    house, wire = wired()
    protocol = wire.protocol

    async def after(seconds: float) -> None:
        """Fire the keep-alive timer as if `seconds` more had passed."""
        protocol._next_keepalive_close_time -= seconds
        protocol._process_keepalive()
        await quiet(house, wire)

    await after(599)
    wire.send(PLAIN)
    await quiet(house, wire)
    await after(599)  # since that response
    assert not wire.closing
    wire.send(WAIT)
    await quiet(house, wire)
    await after(601)  # a request is waiting, so the connection is not idle
    assert not wire.closing
    house.node.advance(60_000)
    await quiet(house, wire)
    await after(599)
    assert not wire.closing
    await after(2)
    assert wire.closing


@pytest.mark.parametrize("size", [1, 100, 10_000])
@in_loop
async def test_what_comes_before_the_answer_is_kept_up_to_a_bound(size: int) -> None:
    house, wire = wired()
    house.node.hold()
    wire.send(PLAIN)
    rest = (STATUS + OTHER + SESSION) * 100
    sent = 0
    while not wire.paused:
        assert sent < 2 * max(hot.MAX_KEPT, size * hot.MAX_PIECES)
        wire.send(rest[sent : sent + size])
        sent += size
    await quiet(house, wire)
    assert not wire.written
    house.node.let_go()
    await quiet(house, wire)
    assert not wire.paused
    wire.send(rest[sent:])
    async with asyncio.timeout(60):
        while wire.written.count(b"HTTP/1.1 ") < 301:
            await quiet(house, wire)
    assert wire.written.count(b"HTTP/1.1 ") == 301
    assert wire.written.count(b"HTTP/1.1 200 OK") == 1 + 200 + 1  # only one release succeeds


@in_loop
async def test_a_body_that_does_not_come_is_left_to_aiohttp(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(hot, "PATIENCE", 0.01)
    monkeypatch.setattr("raftcoord.server.api.request.BODY_PATIENCE", 0.05)
    house, wire = wired()
    wire.send(PLAIN[:-1])
    await until(lambda: bool(wire.written))
    assert wire.written.startswith(b"HTTP/1.1 400 ")
    assert b"did not come within" in wire.written
    assert taken(house) == 0


@in_loop
async def test_a_caller_who_does_not_read_is_left_to_aiohttp() -> None:
    house, wire = wired()
    wire.protocol.pause_writing()
    wire.send(PLAIN)
    await quiet(house, wire)
    assert taken(house) == 0


# Errors.


@pytest.mark.parametrize("where", ["request", "answer"])
@in_loop
async def test_a_bug_is_an_answer_with_a_name(
    where: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def bug(*_: Any, **__: Any) -> None:
        raise RuntimeError("secret of the house")

    house, wire = wired()
    change = hot_changes.CHANGES[b"acquire"]
    if where == "request":
        monkeypatch.setattr(house.gateway, "send_plain", bug)
    else:
        monkeypatch.setitem(hot_changes.CHANGES, b"acquire", replace(change, answer=bug))
    wire.send(PLAIN)
    await quiet(house, wire)
    assert wire.written.startswith(b"HTTP/1.1 500 ")
    assert b'"incident":"i1"' in wire.written
    assert b"secret" not in wire.written
    assert "incident i1: POST /v1/locks/a/acquire" in caplog.text
    assert "secret of the house" in caplog.text
    monkeypatch.undo()
    wire.send(OTHER)
    await quiet(house, wire)
    assert wire.written.count(b"HTTP/1.1 ") == 2
    assert taken(house) == 2


@in_loop
async def test_a_request_leaves_the_collector_nothing() -> None:
    house, wire = wired()

    async def cycles() -> None:
        for _ in range(20):
            wire.send(PLAIN)
            await quiet(house, wire)
            token = house.machine.locks.get("a").holders[0].token
            wire.send(post("release", {"owner": "w", "token": token}))
            await quiet(house, wire)

    await cycles()
    gc.collect()
    gc.disable()
    try:
        await cycles()
        assert gc.collect() < 20
    finally:
        gc.enable()
    assert taken(house) == 80


@pytest.mark.parametrize("crowded", [True, False])
@in_loop
async def test_errors_are_written_in_the_next_loop_iteration_and_in_order(crowded: bool) -> None:
    house, wire = wired()
    if crowded:
        house.gateway.submissions.pace.limit = 0
    wire.send(post(body={"owner": "w", "ttl": -1}))
    wire.send(STATUS)
    assert not wire.written
    await quiet(house, wire)
    assert re.findall(rb"HTTP/1.1 (\d)", wire.written) == [b"5" if crowded else b"4", b"2"]
