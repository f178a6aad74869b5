"""The generator counts only successful operations."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from dataclasses import replace
from time import perf_counter

import pytest

from bench.errors import BenchError
from bench.load import generator
from bench.load.dialects import Conversation, EtcdDialect, RaftcoordDialect, UnexpectedResponse
from bench.load.etcd_mutex import EtcdMutex
from bench.load.jobs import Job, Outcome, Tally
from bench.load.paced import PacedCallers
from bench.load.process import generate
from bench.load.wire import Connection
from raftcoord.local.data.layout import free_port
from raftcoord.server.grpc.messages import decode
from tests.bench.stub import HANG_UP, SILENCE, Answer, LockServer, Misbehave, response


def job(port: int, connections: int = 4, warmup: float = 0.0) -> Job:
    return Job("raftcoord", "lock", "127.0.0.1", port, connections, 0.5, warmup, "try")


def load(misbehave: Misbehave | None = None, connections: int = 4) -> tuple[Outcome, LockServer]:
    async def both() -> tuple[Outcome, LockServer]:
        async with LockServer(misbehave) as server:
            return await generator.run(job(server.port, connections)), server

    return asyncio.run(both())


def test_counts_each_cycle_once_and_leaves_nothing_held() -> None:
    outcome, server = load()
    assert outcome.errors == {}
    assert server.held == {}
    assert server.requests["acquire"] == server.requests["release"]
    # Operations still in flight at the end of the window complete, but do not count.
    assert server.requests["release"] == outcome.total
    assert 0 <= outcome.total - outcome.operations <= 4
    assert outcome.operations > 4
    assert 0 < outcome.p50 <= outcome.p99 <= outcome.longest
    assert outcome.per_second == pytest.approx(outcome.operations / outcome.seconds)


def test_warmup_is_not_counted() -> None:
    async def both() -> tuple[Outcome, LockServer]:
        async with LockServer() as server:
            return await generator.run(job(server.port, warmup=0.5)), server

    outcome, server = asyncio.run(both())
    assert server.requests["release"] == outcome.total > outcome.operations + 4


def test_each_connection_has_a_lock_of_its_own() -> None:
    _, server = load(connections=7)
    assert server.names == {f"try-{number}" for number in range(7)}


def test_connections_are_spread_evenly_over_the_nodes() -> None:
    async def names() -> list[set[str]]:
        async with LockServer() as first, LockServer() as second:
            await generator.run(replace(job(first.port), other_ports=[second.port]))
            return [first.names, second.names]

    assert asyncio.run(names()) == [{"try-0", "try-2"}, {"try-1", "try-3"}]


def test_an_open_loop_starts_operations_only_on_arrival_and_counts_their_wait() -> None:
    tally, age = Tally(open=True), 100.0

    async def arrive() -> LockServer:
        async with LockServer() as server:
            pool = PacedCallers(job(server.port, connections=2), tally)
            await pool.connect()
            for _ in range(5):
                pool.arrive(perf_counter() - age)
            tally.over = True
            pool.arrive(perf_counter())
            await asyncio.wait_for(pool.done, 60)
            pool.close()
            return server

    assert asyncio.run(arrive()).requests == {"acquire": 5, "release": 5}
    assert [latency >= age for latency in tally.latencies] == [True] * 5


def test_a_grant_to_the_last_holder_is_no_handover_and_a_starved_caller_counts() -> None:
    tally, first, second, starved = Tally(), object(), object(), object()
    tally.grant(first, 9.0)
    tally.open = True
    for caller in (first, first, second, second, first):
        tally.grant(caller, 1.0)
    tally.open, tally.over = False, True
    tally.grant(starved, 3.0)
    assert (tally.handovers, tally.longest_wait) == (2, 3.0)


def every_fifth(response: bytes, only: str) -> Misbehave:
    def misbehave(path: str, number: int) -> Answer:
        return response if number % 5 == 4 and path.endswith(only) else None

    return misbehave


@pytest.mark.parametrize(
    ("response", "only", "reason"),
    [
        (response(503, {"type": "no-leader"}), "acquire", "acquire: 503"),
        (response(200, {"holder": "somebody"}), "acquire", "acquire: 200"),
        (response(409, {"type": "not-holder"}), "release", "release: 409"),
        (HANG_UP, "acquire", "connection closed by the server"),
        (b"HTTP/1.1 200 OK\r\n\r\n{}", "release", "unreadable response"),
        (b"SSH-2.0-OpenSSH_9\r\n\r\n", "acquire", "unreadable response"),
        (response(200, {"token": 1}) * 2, "acquire", "unreadable response"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"x" * 20000, "acquire", "unreadable response"),
    ],
)
def test_a_wrong_answer_is_an_error_and_no_cycle(response: bytes, only: str, reason: str) -> None:
    outcome, server = load(every_fifth(response, only))
    assert list(outcome.errors) != []
    assert all(found.startswith(reason) for found in outcome.errors), outcome.errors
    # The caller continues under another name, and its later successes count.
    assert outcome.operations > 0
    assert outcome.operations <= server.requests["release"]


def test_overload_rejections_are_retried_and_are_not_errors() -> None:
    outcome, server = load(every_fifth(response(503, {"type": "overloaded"}), "acquire"))
    assert outcome.errors == {}
    assert outcome.refused > 0 < outcome.operations
    assert server.names == {f"try-{number}" for number in range(4)}


def test_an_answer_that_never_comes_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "DRAIN", 0.1)
    outcome, _ = load(lambda path, number: SILENCE if number >= 20 else None)
    assert outcome.errors == {"no response within 0.1 s": 4}


def test_a_run_in_which_nothing_was_answered_is_not_a_figure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(generator, "DRAIN", 0.1)
    outcome, _ = load(lambda path, number: SILENCE)
    assert outcome.operations == 0
    assert "nothing was answered inside the window" in outcome.errors


def test_reads_an_answer_in_whatever_pieces_it_comes() -> None:
    whole = response(200, {"token": 12}, head="Server: stub\r\n")
    for cut in range(1, len(whole)):
        seen: list[tuple[int, bytes]] = []
        connection = Connection(lambda *response: seen.append(response), print)  # noqa: B023
        connection.data_received(whole[:cut])
        assert seen == []
        connection.data_received(whole[cut:])
        assert seen == [(200, b'{"token": 12}')]


def test_reads_an_answer_that_comes_in_chunks() -> None:
    whole = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n{}\n\r\n0\r\n\r\n"
    seen: list[tuple[int, bytes]] = []
    connection = Connection(lambda *response: seen.append(response), print)
    for at in range(len(whole)):
        assert seen == []
        connection.data_received(whole[at : at + 1])
    assert seen == [(200, b"3\r\n{}\n\r\n0\r\n\r\n")]


def said(conversation: Conversation, *responses: tuple[int, bytes]) -> list[bytes]:
    """Run a conversation with these responses and return its requests."""
    requests = [next(conversation), *(conversation.send(response) for response in responses[:-1])]
    with pytest.raises(StopIteration):
        conversation.send(responses[-1])
    return requests


def test_speaks_the_lock_service_of_etcd() -> None:
    dialect = EtcdDialect("h:1", "name", 60)
    (grant,) = said(dialect.setup(), (200, b'{"header":{},"ID":"77","TTL":"60"}'))
    assert grant == (
        b"POST /v3/lease/grant HTTP/1.1\r\nHost: h:1\r\nContent-Type: application/json\r\n"
        b'Content-Length: 13\r\n\r\n{"TTL": "60"}'
    )
    acquire, release = said(
        dialect.operations["lock"](),
        (200, b'{"header":{},"key":"bmFtZS80ZA=="}'),
        (200, b'{"header":{"revision":"3"}}'),
    )
    assert acquire.endswith(b'{"name": "bmFtZQ==", "lease": "77"}')
    assert release.endswith(b'{"key":"bmFtZS80ZA=="}')


def test_etcd_mutex_is_one_txn_and_one_delete() -> None:
    dialect, header = EtcdMutex("h:1", "name", 60), b"\0\0\0\0\4\x0a\0"
    acquire, release = said(dialect.operations["lock"](), *[(200, header + b"\x10\1")] * 2)
    path, _, body = acquire.partition(b" ")
    assert path == b"/etcdserverpb.KV/Txn"
    key, order = {"key": b"name/0"}, {"limit": 1, "sort_order": 1, "sort_target": 2}
    owner = {"request_range": {"key": b"name/", "range_end": b"name0", **order}}
    assert decode("TxnRequest", body[5:]) == {
        "compare": [{"target": 1, **key}],
        "success": [{"request_put": key}, owner],
        "failure": [{"request_range": key}, owner],
    }
    assert release == b"/etcdserverpb.KV/DeleteRange \0\0\0\0\x08\x0a\x06name/0"
    for failure in (b"", header):  # an error status, and a comparison that is false
        with pytest.raises(UnexpectedResponse, match="acquire"):
            said(dialect.operations["lock"](), (200, failure))


def test_speaks_the_locks_and_transactions_of_raftcoord() -> None:
    dialect = RaftcoordDialect("h:1", "name", 60, "crowd")
    assert list(dialect.setup()) == []
    responses = ((200, b'{"token": 41, "holder": {}}'), (200, b"{}"))
    acquire, release = said(dialect.operations["lock"](), *responses)
    assert acquire.startswith(b"POST /v1/locks/name/acquire HTTP/1.1\r\nHost: h:1\r\n")
    assert acquire.endswith(b'{"owner": "name", "ttl": 60}')
    assert release.endswith(b'{"owner":"name","token":41}')
    acquire, release = said(dialect.operations["queue"](), *responses)
    assert acquire.startswith(b"POST /v1/locks/crowd/acquire ")
    assert acquire.endswith(b'{"owner": "name", "ttl": 60, "wait": 60}')
    assert release.startswith(b"POST /v1/locks/crowd/release ")
    good = (200, b'{"id": 7, "state": "open"}')
    paths = [one.split(b" ")[1] for one in said(dialect.operations["transaction"](), *[good] * 4)]
    assert paths[1:] == [b"/v1/transactions/7/votes"] * 2 + [b"/v1/transactions/7/commit"]


@pytest.mark.parametrize("dialect", [EtcdDialect, RaftcoordDialect])
@pytest.mark.parametrize("response", [(503, b'{"token":1,"key":"YQ==","header":{}}'), (200, b"[]")])
def test_a_wrong_answer_is_refused(
    dialect: type[EtcdDialect | RaftcoordDialect], response: tuple[int, bytes]
) -> None:
    conversation = dialect("h:1", "name", 60).operations["lock"]()
    next(conversation)
    with pytest.raises(UnexpectedResponse, match=f"acquire: {response[0]}"):
        conversation.send(response)


@pytest.fixture
def server() -> Iterator[LockServer]:
    """Run the stub in a thread, for generators in other processes."""
    stub = LockServer()
    started = threading.Event()
    loop = asyncio.new_event_loop()
    stop = asyncio.Event()

    async def serve() -> None:
        async with stub:
            started.set()
            await stop.wait()

    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    assert started.wait(60)
    yield stub
    loop.call_soon_threadsafe(stop.set)
    thread.join(60)
    loop.close()


def test_runs_as_a_process_of_its_own(server: LockServer) -> None:
    outcome = generate(job(server.port))
    assert outcome.errors == {}
    assert 0 < outcome.operations <= server.requests["release"]
    assert 0 < outcome.processor <= 1.5


def test_unreachable_server_is_reported() -> None:
    port = free_port(1)
    with pytest.raises(BenchError, match=f"cannot reach raftcoord at 127.0.0.1:{port}"):
        generate(job(port))
