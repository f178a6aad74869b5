"""Request ids, logging of slow and failed requests, and log formats."""

import asyncio
import json
import logging
import time
from typing import Any

import pytest

from raftcoord.consensus.slowness import LINES, RateLimitedLogger, Slowness
from raftcoord.server.config import logs
from raftcoord.server.gateway.request_ids import given_id
from tests.server.harness import Harness, in_loop, served, until
from tests.server.operations.helpers import PARENT, TRACE, logged_fields


def slow_from(server: Harness, seconds: float) -> None:
    """Set the slow-request threshold. Call this before the server starts."""
    object.__setattr__(server.context, "slow", seconds)


# Request ids.


@pytest.mark.parametrize(
    ("headers", "name"),
    [
        ({}, ""),
        ({"X-Request-Id": "orders/42:a"}, "orders/42:a"),
        ({"X-Request-Id": "x" * 128}, "x" * 128),
        ({"X-Request-Id": "x" * 129}, ""),
        ({"X-Request-Id": ""}, ""),
        ({"X-Request-Id": "two words"}, ""),
        ({"X-Request-Id": 'a"b'}, ""),
        ({"X-Request-Id": "é"}, ""),
        ({"traceparent": PARENT}, TRACE),
        ({"traceparent": PARENT, "X-Request-Id": "mine"}, "mine"),
        ({"traceparent": PARENT, "X-Request-Id": "not mine"}, TRACE),
        ({"traceparent": f"01{PARENT[2:]}-later"}, TRACE),
        ({"traceparent": f"ff{PARENT[2:]}"}, ""),
        ({"traceparent": PARENT.replace(TRACE, "0" * 32)}, ""),
        ({"traceparent": PARENT.upper()}, ""),
    ],
)
def test_a_caller_may_name_its_request(headers: dict[str, str], name: str) -> None:
    assert given_id(headers) == name


@in_loop
async def test_every_response_has_a_request_id() -> None:
    async with served() as server:
        replies = [await server.acquire("x", "a") for _ in range(2)]
        replies.append(await server.post("/v1/sessions", {"ttl": 9}))
        replies += [await server.get(path) for path in ("/v1/locks/x", "/nowhere")]
        named = await server.get("/v1/locks/x", {"X-Request-Id": "mine"})
    made = [reply.headers["x-request-id"] for reply in replies]
    assert made == ["n1-1-1", "n1-1-3", "n1-1-4", "n1-1-r1", "n1-1-r2"], "a batch has number 2"
    assert named.headers["x-request-id"] == "mine"


@in_loop
async def test_a_failed_request_is_logged_with_its_id(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with served() as server:
        server.node.faults.append("overloaded")
        short = await server.acquire("x", "a")
        server.node.faults.append("storage-full")
        headers = {"X-Request-Id": "mine", "Content-Type": "application/json"}
        body = json.dumps({"ttl": 9}).encode()
        long = await server.request("POST", "/v1/sessions?", body, headers)
    assert (short.status, long.status) == (503, 503)
    assert [reply.json()["request_id"] for reply in (short, long)] == ["n1-1-1", "mine"]
    first, second = logged_fields(caplog)
    assert (first["request"], first["path"], first["type"]) == (
        "n1-1-1",
        "/v1/locks/x/acquire",
        "overloaded",
    )
    assert "command" not in first
    assert (second["request"], second["command"], second["path"], second["type"]) == (
        "mine",
        "n1-1-3",
        "/v1/sessions",
        "storage-full",
    )


@in_loop
async def test_a_bug_is_an_incident_of_its_request(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served() as server:
        monkeypatch.setattr(server.machine.sessions, "page", None)
        reply = await server.get("/v1/sessions")
    assert reply.status == 500
    problem, (about,) = reply.json(), logged_fields(caplog)
    assert (problem["incident"], problem["request_id"]) == ("i1", reply.headers["x-request-id"])
    assert (about["incident"], about["request"]) == ("i1", problem["request_id"])


# Slow operations.


@in_loop
async def test_a_slow_request_says_where_its_time_went(caplog: pytest.LogCaptureFixture) -> None:
    server = Harness()
    slow_from(server, 0.05)
    object.__setattr__(server.context, "stalls_since", lambda began: {"sync": 0.04})
    async with served(server=server):
        requests = server.context.requests
        requests.now = lambda: 0.0  # no time passes
        await server.acquire("x", "a")
        assert logged_fields(caplog) == []
        requests.now = time.monotonic
        server.node.has_leader = False
        waiting = asyncio.create_task(server.acquire("y", "a"))
        await asyncio.sleep(0.1)  # makes the request slow
        server.node.has_leader = True
        server.gateway.leader_changed()
        assert (await waiting).status == 200
    (about,) = logged_fields(caplog)
    assert (about["request"], about["method"], about["status"]) == ("n1-1-3", "POST", 200)
    assert 0.05 <= about["no_leader"] <= about["seconds"]
    assert about["sync"] == 0.04


@in_loop
async def test_a_requested_wait_does_not_count_as_slow(caplog: pytest.LogCaptureFixture) -> None:
    server = Harness()
    slow_from(server, 2.0)
    async with served(server=server):
        now = server.context.requests.now
        began = now()
        token = (await server.acquire("x", "a")).json()["token"]
        wait = asyncio.create_task(server.acquire("x", "b", wait=60))
        await until(server.has_queued_acquire)
        asked = await server.post("/v1/transactions", {"participants": ["db"], "timeout": 9})
        target = f"/v1/transactions/{asked.json()['id']}?wait=3"
        look = asyncio.create_task(server.get(target))
        await until(lambda: now() - began > 2.5)
        await server.post("/v1/locks/x/release", {"owner": "a", "token": token})
        assert (await wait).status == (await look).status == 200
    assert logged_fields(caplog) == []


def test_log_lines_are_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    line = RateLimitedLogger()
    written = [now for now in range(3_600) for _ in range(50) if line.passes(now)]
    assert len(written) == LINES + 59 * LINES + LINES - 1
    assert written[:LINES] == [0] * LINES
    line.say(logging.WARNING, "slow", {})
    assert logged_fields(caplog)[0]["unsaid"] == 3_600 * 50 - len(written)


def test_slow_syncs_are_logged_and_remembered(caplog: pytest.LogCaptureFixture) -> None:
    slowness = Slowness(0.5)
    slowness.took("sync", 1.0, 1.1)
    slowness.took("sync", 2.0, 2.7)
    slowness.took("apply", 2.0, 2.5, entries=3)
    assert logged_fields(caplog) == [{"seconds": 0.7}, {"seconds": 0.5, "entries": 3}]
    assert slowness.since(0.0) == {"sync": 0.7, "apply": 0.5}
    assert slowness.since(2.6) == {"sync": 0.7}
    assert slowness.since(2.7) == {}


# Log formats.


def record(text: str, **fields: Any) -> logging.LogRecord:
    made = logging.LogRecord("raftcoord.slow", logging.WARNING, "", 0, text, (), None)
    made.created, made.msecs = 1_000_000_000.25, 250.0
    if fields:
        vars(made)["about"] = fields
    return made


def formatted(log_format: str, made: logging.LogRecord) -> str:
    root, own = logging.getLogger(), logging.getLogger("raftcoord")
    before = (root.handlers[:], root.level, own.level, logging.getLogger("aiohttp").level)
    try:
        logs.configure("warning", log_format, "n1")
        assert not own.isEnabledFor(logging.INFO)
        return root.handlers[0].format(made)
    finally:
        root.handlers[:] = before[0]
        for log, level in zip((root, own, logging.getLogger("aiohttp")), before[1:], strict=True):
            log.setLevel(level)


def test_the_text_format_appends_structured_fields() -> None:
    line = formatted("text", record("slow request", request="n1-1-2", path='/a "b"', seconds=1.5))
    assert line == (
        "2001-09-09T01:46:40.250Z WARNING raftcoord.slow: slow request"
        ' request=n1-1-2 path="/a \\"b\\"" seconds=1.5'
    )


def test_a_line_of_json_is_one_object() -> None:
    made = record("two\nlines", request="a", seconds=1.5)
    try:
        raise KeyError("x")
    except KeyError as error:
        made.exc_info = (KeyError, error, error.__traceback__)
    line = formatted("json", made)
    assert "\n" not in line
    found = json.loads(line)
    assert "KeyError" in found.pop("trace")
    assert found == {
        "time": "2001-09-09T01:46:40.250Z",
        "level": "warning",
        "node": "n1",
        "logger": "raftcoord.slow",
        "message": "two\nlines",
        "request": "a",
        "seconds": 1.5,
    }
