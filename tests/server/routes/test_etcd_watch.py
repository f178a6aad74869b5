"""etcd's watch: the revision from which a client resumes, and the line that ends it."""

import asyncio
import json

import pytest

from raftcoord.commands import CommitKeys, PutKey
from raftcoord.server.gateway import read_batcher
from raftcoord.server.gateway.watches import keys as key_watches
from tests.server.harness import TIMEOUT, in_loop, served
from tests.server.routes.etcd_helpers import ALL, Etcd, encode


async def lines(server, **create):
    """Open a watch, and return a function that reads its next line; None at the end."""
    connection = await server.connect()
    connection.send("POST", "/v3/watch", encode({"create_request": create}))
    assert (await connection.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")

    async def line():
        async with asyncio.timeout(TIMEOUT):
            size = int(await connection.reader.readline(), 16)
            return json.loads((await connection.reader.readexactly(size + 2))[:-2] or b"null")

    return line


def revision_of(line):
    return int(line["result"]["header"]["revision"])


def revisions_in(line):
    return [int(event["kv"]["mod_revision"]) for event in line["result"].get("events", ())]


@pytest.mark.parametrize("from_one", [False, True])
@in_loop
async def test_no_header_runs_ahead_of_the_events(from_one):
    async with served() as server:
        first = await Etcd(server).put(b"route")
        for number in range(199):
            await server.gateway.submit(CommitKeys((PutKey(b"route%d" % number, b""),)))
        start = 1 if from_one else first
        line = await lines(server, **ALL, start_revision=start, progress_notify=True, fragment=True)
        assert 0 < revision_of(await line()) < first
        seen = []
        while revisions := revisions_in(message := await line()):
            assert revision_of(message) == revisions[-1]
            seen += revisions
        assert seen == list(range(first, first + 200))
        assert revision_of(message) == seen[-1]  # the report of progress


@in_loop
async def test_a_watch_without_a_backlog_is_created_at_the_current_revision():
    async with served() as server:
        current = await Etcd(server).put(b"a")
        for start in (0, current + 1, current + 100):
            line = await lines(server, key=b"a", start_revision=start, progress_notify=True)
            assert [revision_of(await line()) for _ in range(2)] == [current] * 2


@in_loop
async def test_a_cancellation_does_not_cover_the_compacted_revisions():
    async with served() as server:
        etcd = Etcd(server)
        first, last = await etcd.put(b"a"), await etcd.put(b"a")
        await etcd("kv/compaction", revision=last)
        line = await lines(server, key=b"a", start_revision=first)
        assert [revision_of(await line()) for _ in range(2)] == [first - 1] * 2


@pytest.mark.parametrize(("cause", "text"), [("cut off", "no leader"), ("stopping", "stopping")])
@in_loop
async def test_a_watch_that_must_end_reports_an_error(monkeypatch, cause, text):
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 0.01)
    async with served() as server:
        line = await lines(server, key=b"a")
        await line()
        if cause == "cut off":
            monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.01)
            server.set_leading(leads=False)
        else:
            server.gateway.close()
        error = (await line())["error"]
        assert text in error.pop("message")
        assert error == {
            "code": 14,
            "grpc_code": 14,
            "http_code": 503,
            "http_status": "Service Unavailable",
        }
        assert await line() is None
