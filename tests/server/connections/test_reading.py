"""`ReadingConnection`: which requests it reads, and how it handles disconnects and errors.

`test_parsers_agree` compares its responses with those to requests that aiohttp has parsed.
"""

import asyncio
import gc
import http.client
import json
import re
import shutil
import urllib.request
from typing import Any

import aiohttp
import pytest

from raftcoord.commands import CancelAcquire
from raftcoord.server.connections import reading
from raftcoord.server.operations.telemetry.metrics import render
from tests.server.connections.helpers import handled, wired
from tests.server.connections.parsers_agree_helpers import (
    ACQUIRE,
    LINES,
    RELEASE,
    SESSION,
    STATUS,
    UNUSUAL,
    get,
    lose_outcome,
    post,
    splits,
)
from tests.server.connections.wire import Wire, run_until_idle, seeded_server
from tests.server.harness import (
    Harness,
    in_loop,
    opened,
    reject_ordinary_requests,
    sent,
    served,
    until,
)

WAIT = post(target="/v1/locks/held/acquire", body={"owner": "w", "ttl": 1, "wait": 60})
BODY = b'{"owner":"w","ttl":30}'
METRICS, OTHER = STATUS.replace(b"livez", b"metrics"), UNUSUAL["our page"]


def cancels(server: Harness) -> int:
    return sum(isinstance(one.command, CancelAcquire) for one in sent(server.node.entries))


# Which requests it reads.


@in_loop
async def test_simple_requests_between_others_bypass_aiohttp() -> None:
    server, wire = wired()
    for count, data in enumerate((ACQUIRE, STATUS, SESSION, get(), RELEASE), 1):
        for other in (SESSION + STATUS, UNUSUAL["our page"], UNUSUAL["nothing"], METRICS, data):
            wire.send(other)
            await run_until_idle(server, wire)
        assert handled(server) == count
    for one, two in splits(OTHER + OTHER):
        for piece in (one, two, ACQUIRE):
            wire.send(piece)
            await run_until_idle(server, wire)
    assert handled(server) == 5 + len(OTHER + OTHER) - 1


@in_loop
async def test_production_headers_bypass_aiohttp_and_take_effect() -> None:
    server, wire = wired()
    lines = [*LINES, b"X-Forwarded-For: 192.0.2.7", b"Idempotency-Key: k", b"X-Request-Id: r%d"]
    for number in range(2):
        wire.send(post(lines=lines).replace(b"%d", b"%d" % number))
        await run_until_idle(server, wire)
    assert handled(server) == 2
    assert re.findall(rb"X-Request-Id: (\w+)", wire.written) == [b"r0", b"r1"]
    assert wire.written.count(b'"token":2') == 2
    assert wire.written.count(b"Idempotency-Replayed: true") == 1


@in_loop
async def test_a_waiting_acquire_bypasses_aiohttp() -> None:
    server, wire = wired()
    wire.send(WAIT)
    await run_until_idle(server, wire)
    server.node.advance(60_000)
    await run_until_idle(server, wire)
    assert handled(server) == 1
    assert b"lock-held" in wire.written


@in_loop
async def test_a_body_sent_after_its_head_bypasses_aiohttp() -> None:
    server, wire = wired()
    for data in (ACQUIRE[:-22], ACQUIRE[-22:-10], ACQUIRE[-10:]):
        await run_until_idle(server, wire)
        wire.send(data)
    await run_until_idle(server, wire)
    assert handled(server) == 1
    assert wire.written.startswith(b"HTTP/1.1 200 OK")


@in_loop
async def test_http_client_bypasses_aiohttp() -> None:
    async with served() as server:

        def send_requests() -> None:
            connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=60)
            for owner in "vw":
                headers = {"Content-Type": "application/json"}
                connection.request("POST", f"/v1/locks/{owner}/acquire", BODY, headers)
                assert json.load(connection.getresponse())["holder"] == {"owner": "w"}
            connection.close()
            # urllib sends `Connection: close`, so its request is not simple.
            url = f"http://127.0.0.1:{server.port}/v1/locks/u/acquire"
            request = urllib.request.Request(url, BODY, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request, timeout=60) as reply:
                assert reply.status == 200

        await asyncio.to_thread(send_requests)
        assert handled(server) == 2


@in_loop
async def test_the_aiohttp_client_bypasses_aiohttp() -> None:
    async with served() as server, aiohttp.ClientSession() as session:
        url = f"http://127.0.0.1:{server.port}/v1/locks/orders%2F42"
        async with session.post(f"{url}/acquire", json={"owner": "w", "ttl": 30}) as reply:
            token = (await reply.json())["token"]
        async with session.post(f"{url}/release", json={"owner": "w", "token": token}) as reply:
            assert reply.status == 200
        assert handled(server) == 2


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@in_loop
async def test_curl_bypasses_aiohttp() -> None:
    async with served() as server:
        process = await asyncio.create_subprocess_exec(
            *("curl", "-s", "-H", "Content-Type: application/json", "-d", BODY.decode()),
            f"http://127.0.0.1:{server.port}/v1/locks/a/acquire",
            stdout=asyncio.subprocess.PIPE,
        )
        output, _ = await process.communicate()
        assert json.loads(output)["token"] == 1
        assert handled(server) == 1


@in_loop
async def test_a_request_count_mismatch_is_left_to_aiohttp() -> None:
    server, wire = wired()
    wire.send(OTHER.replace(b"/a/", b"/b/"))
    await run_until_idle(server, wire)
    wire.protocol.parsed_count += 1
    wire.send(ACQUIRE)
    await run_until_idle(server, wire)
    assert handled(server) == 0
    assert wire.written.count(b"HTTP/1.1 200 OK") == 2


@in_loop
async def test_an_overloaded_node_rejects_writes_without_parsing_them() -> None:
    server, wire = wired()
    reject_ordinary_requests(server)
    for data in (post(body=b"{"), post(target="/v1/sessions", body=b"{"), RELEASE):
        wire.send(data)
        await run_until_idle(server, wire)
    assert re.findall(rb"HTTP/1.1 (\d+)", wire.written) == [b"503", b"503", b"409"]
    assert b"Retry-After: " in wire.written
    metrics = await render(server.http_server.app.context)
    assert re.search(rb'raftcoord_request_seconds_count{.*acquire",status="503"} 1\b', metrics)


@in_loop
async def test_a_command_whose_outcome_is_lost_takes_effect_once() -> None:
    server, wire = wired()
    for data in (ACQUIRE, RELEASE):
        lose_outcome(server)
        wire.send(data)
        await run_until_idle(server, wire)
    assert wire.written.count(b"HTTP/1.1 200 OK") == wire.written.count(b'"token":2') == 2
    assert len(server.node.entries) > len({one.seq for one in sent(server.node.entries)}) == 2


@in_loop
async def test_requests_of_one_turn_are_one_entry_and_each_is_answered(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.flow.start_queue.STARTS_PER_TURN", 300)
    server = seeded_server()
    opened(server, fast_path=True)
    wires = [Wire(server) for _ in range(300)]
    for number, wire in enumerate(wires):
        wire.send(post(target=f"/v1/locks/l{number % 280}/acquire"))
    for wire in wires:
        await run_until_idle(server, wire)
    # The last 20 request locks that the first 20 already hold.
    assert [wire.written.startswith(b"HTTP/1.1 200 OK") for wire in wires] == (
        [True] * 280 + [False] * 20
    )
    assert all(b"already-held" in wire.written for wire in wires[280:])
    assert [len(sent([entry])) for entry in server.node.entries] == [256, 44]
    ids = {re.search(rb"X-Request-Id: ([^\r]*)", bytes(wire.written)) for wire in wires}
    assert len({found[1] for found in ids if found is not None}) == 300
    assert handled(server) == 300


@in_loop
async def test_only_disconnected_clients_lose_their_grants() -> None:
    server = seeded_server()
    opened(server, fast_path=True)
    wires = [Wire(server) for _ in range(4)]
    server.node.hold()
    for number, wire in enumerate(wires):
        wire.send(post(target=f"/v1/locks/l{number}/acquire"))
    await run_until_idle(server, wires[0])
    wires[1].protocol.connection_lost(None)
    wires[2].closing = True  # closing, but connection_lost has not been called yet
    server.node.resume()
    for wire in wires:
        await run_until_idle(server, wire)
    await until(lambda: not server.gateway.submissions)
    held = [bool(server.machine.locks.get(f"l{number}").holders) for number in range(4)]
    assert held == [True, False, False, True]
    assert cancels(server) == 2


# Disconnects.


@in_loop
async def test_a_disconnect_before_the_response_releases_the_grant() -> None:
    server, wire = wired()
    server.node.hold()
    wire.send(ACQUIRE)
    await run_until_idle(server, wire)
    server.node.resume()
    assert server.machine.locks.get("a").holders
    assert not wire.written  # responses are written after the consensus turn
    wire.protocol.connection_lost(None)
    await run_until_idle(server, wire)
    assert not wire.written
    assert cancels(server) == 1
    assert server.machine.locks.get("a").holders == ()


@pytest.mark.parametrize("data", [ACQUIRE, OTHER])
@in_loop
async def test_an_unknown_outcome_that_is_not_delivered_cancels_the_acquire(data: bytes) -> None:
    server, wire = wired()
    server.node.hold()
    wire.send(data)
    await run_until_idle(server, wire)
    wire.closing = True  # closing, but connection_lost has not been called yet
    server.gateway.abort()
    await run_until_idle(server, wire)
    server.node.resume()
    await run_until_idle(server, wire)
    assert cancels(server) == 1
    assert server.machine.locks.get("a").holders == ()


@pytest.mark.parametrize("data", [ACQUIRE, RELEASE])
@in_loop
async def test_nothing_is_written_to_a_connection_that_closes(data: bytes) -> None:
    server, wire = wired()
    server.node.hold()
    wire.send(data)
    await run_until_idle(server, wire)
    wire.closing = True  # closing, but connection_lost has not been called yet
    server.node.resume()
    await run_until_idle(server, wire)
    assert cancels(server) == (data is ACQUIRE)
    wire.protocol.connection_lost(None)
    await run_until_idle(server, wire)
    assert cancels(server) == (data is ACQUIRE)
    async with asyncio.timeout(1):
        await server.http_server.app.drained(10)


# Connection lifecycle.


@in_loop
async def test_a_stopping_node_responds_before_closing() -> None:
    server, wire = wired()
    server.node.hold()
    wire.send(ACQUIRE)
    await run_until_idle(server, wire)
    server.http_server.pre_shutdown()
    drained = asyncio.create_task(server.http_server.app.drained(60))
    for _ in range(reading.MAX_BUFFERED_CHUNKS):
        wire.send(RELEASE)
    assert wire.paused
    await run_until_idle(server, wire)
    assert not drained.done()
    assert not wire.closing
    server.node.resume()
    await asyncio.wait_for(drained, 60)
    await run_until_idle(server, wire)
    assert wire.written.startswith(b"HTTP/1.1 200 OK")
    assert wire.written.count(b"HTTP/1.1") == 1
    assert wire.closing


@in_loop
async def test_the_idle_timeout_starts_at_the_last_response() -> None:
    server, wire = wired()
    protocol = wire.protocol

    async def after(seconds: float) -> None:
        """Fire the keep-alive timer as if `seconds` more had passed."""
        protocol._next_keepalive_close_time -= seconds
        protocol._process_keepalive()
        await run_until_idle(server, wire)

    await after(599)
    wire.send(ACQUIRE)
    await run_until_idle(server, wire)
    await after(599)  # since that response
    assert not wire.closing
    wire.send(WAIT)
    await run_until_idle(server, wire)
    await after(601)  # a request is waiting, so the connection is not idle
    assert not wire.closing
    server.node.advance(60_000)
    await run_until_idle(server, wire)
    await after(599)
    assert not wire.closing
    await after(2)
    assert wire.closing


@pytest.mark.parametrize("size", [1, 100, 10_000])
@in_loop
async def test_pipelined_input_is_buffered_up_to_a_limit(size: int) -> None:
    server, wire = wired()
    server.node.hold()
    wire.send(ACQUIRE)
    rest = (STATUS + RELEASE + SESSION) * 100
    sent = 0
    while not wire.paused:
        assert sent < 2 * max(reading.MAX_BUFFERED_BYTES, size * reading.MAX_BUFFERED_CHUNKS)
        wire.send(rest[sent : sent + size])
        sent += size
    await run_until_idle(server, wire)
    assert not wire.written
    server.node.resume()
    await run_until_idle(server, wire)
    assert not wire.paused
    wire.send(rest[sent:])
    async with asyncio.timeout(60):
        while wire.written.count(b"HTTP/1.1 ") < 301:
            await run_until_idle(server, wire)
    assert wire.written.count(b"HTTP/1.1 ") == 301
    assert wire.written.count(b"HTTP/1.1 200 OK") == 1 + 200 + 1  # only one release succeeds


@in_loop
async def test_a_body_that_does_not_come_is_left_to_aiohttp(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(reading, "BODY_WAIT", 0.01)
    monkeypatch.setattr("raftcoord.server.handling.request.BODY_TIMEOUT", 0.05)
    server, wire = wired()
    wire.send(ACQUIRE[:-1])
    await until(lambda: bool(wire.written))
    assert wire.written.startswith(b"HTTP/1.1 400 ")
    assert b"did not arrive within" in wire.written
    assert handled(server) == 0


@in_loop
async def test_a_slow_reader_is_left_to_aiohttp() -> None:
    server, wire = wired()
    wire.protocol.pause_writing()
    wire.send(ACQUIRE)
    await run_until_idle(server, wire)
    assert handled(server) == 0


# Errors.


@pytest.mark.parametrize("where", ["request", "response", "encoding"])
@in_loop
async def test_a_bug_becomes_a_500_with_an_incident_id(
    where: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def bug(*_: Any, **__: Any) -> None:
        raise RuntimeError("secret detail")

    server, wire = wired()
    if where == "request":
        monkeypatch.setattr(server.gateway, "send", bug)
    elif where == "response":
        monkeypatch.setattr("raftcoord.server.routes.locks.owner_of", bug)
    else:
        monkeypatch.setattr("raftcoord.server.handling.response.wants_msgpack", bug)
    wire.send(ACQUIRE)
    await run_until_idle(server, wire)
    assert wire.written.startswith(b"HTTP/1.1 500 ")
    assert b'"incident":"i1"' in wire.written
    assert b"secret" not in wire.written
    assert "incident i1: POST /v1/locks/a/acquire" in caplog.text
    assert "secret detail" in caplog.text
    monkeypatch.undo()
    wire.send(RELEASE)
    await run_until_idle(server, wire)
    assert wire.written.count(b"HTTP/1.1 ") == 2
    assert handled(server) == 2


@in_loop
async def test_requests_leave_no_reference_cycles() -> None:
    server, wire = wired()

    async def cycles() -> None:
        for _ in range(20):
            wire.send(ACQUIRE)
            await run_until_idle(server, wire)
            token = server.machine.locks.get("a").holders[0].token
            wire.send(post("release", {"owner": "w", "token": token}))
            await run_until_idle(server, wire)

    await cycles()
    gc.collect()
    gc.disable()
    try:
        await cycles()
        assert gc.collect() < 20
    finally:
        gc.enable()
    assert handled(server) == 80


@pytest.mark.parametrize("overloaded", [True, False])
@in_loop
async def test_errors_are_written_in_the_next_loop_iteration_and_in_order(overloaded: bool) -> None:
    server, wire = wired()
    if overloaded:
        reject_ordinary_requests(server)
    wire.send(post(body={"owner": "w", "ttl": -1}))
    wire.send(STATUS)
    assert not wire.written
    await run_until_idle(server, wire)
    assert re.findall(rb"HTTP/1.1 (\d)", wire.written) == [b"5" if overloaded else b"4", b"2"]
