"""`Idempotency-Key`: a request with a key can be retried safely through any node."""

import asyncio
from typing import Any

import pytest

from bench.stream_client import StreamClient
from raftcoord.commands import AcquireLock, Granted, OpenSession
from raftcoord.errors import OutcomeUnknown
from raftcoord.machine.machine import Applied
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.testing.node import Fault
from tests.server.handling.bad_input_helpers import assert_problem
from tests.server.harness import Connection, Harness, Reply, in_loop, served, until

ACQUIRE = "/v1/locks/a/acquire"
WANTS = AcquireLock("a", "x", ttl=30_000, wait=60_000)
BODY = {"owner": "x", "ttl": 30, "wait": 60}


def key(name: str) -> dict[str, str]:
    return {"Idempotency-Key": name}


async def keyed(server: Harness, name: str, method: str, target: str, body: Any = None) -> Reply:
    return await server.request(method, target, body, key(name))


def is_replayed(reply: Reply) -> bool:
    return reply.headers.get("idempotency-replayed") == "true"


def another_node(server: Harness) -> Gateway:
    """Return the gateway of a second node of the same cluster."""
    gateway = Gateway(server.machine)
    gateway.open(server.node, "n2", 1)

    def applied(index: int, what: Applied) -> None:
        server.gateway.on_applied(index, what)
        gateway.on_applied(index, what)

    server.node.on_applied = applied
    return gateway


WRITES = [
    ("POST", "/v1/sessions", {"ttl": 10}),
    ("POST", "/v1/sessions/1/keepalive", None),
    ("DELETE", "/v1/sessions/1", None),
    ("POST", "/v1/locks/free/acquire", {"owner": "w", "ttl": 10}),
    ("POST", "/v1/locks/l/refresh", {"owner": "w", "token": 1}),
    ("POST", "/v1/locks/l/release", {"owner": "w", "token": 1}),
    ("PUT", "/v1/rings/r", {"replicas": 2}),
    ("PUT", "/v1/rings/r/members/m", {}),
    ("DELETE", "/v1/rings/r/members/m1", None),
    ("DELETE", "/v1/rings/r", None),
    ("POST", "/v1/transactions", {"participants": ["p"], "timeout": 60}),
    ("POST", "/v1/transactions/1/votes", {"participant": "p", "vote": "commit"}),
    ("POST", "/v1/transactions/1/rollback", None),
    ("POST", "/v1/elections/e/campaign", {"owner": "w", "ttl": 10, "value": 7}),
    ("POST", "/v1/once/report/today", {"owner": "w"}),
    ("POST", "/transaction", {"key": "k", "expire": 5, "value": "v"}),
    ("GET", "/lock?key=k&expire=5&value=v", None),
]


@pytest.mark.parametrize(("method", "target", "body"), WRITES, ids=lambda it: str(it)[:40])
@in_loop
async def test_every_write_is_done_once_under_its_key(method: str, target: str, body: Any) -> None:
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 10})
        await server.acquire("l", "w")
        await server.put("/v1/rings/r/members/m1")
        await server.post("/v1/transactions", {"participants": ["p"], "timeout": 60})

        first = await keyed(server, "k", method, target, body)
        assert (first.status, is_replayed(first)) == (200, False), first.body
        tables = {table.name: dict(table.rows) for table in server.machine._tables()}
        again = await keyed(server, "k", method, target, body)
        assert (again.status, is_replayed(again)) == (200, True)
        assert again.json() == first.json()
        assert again.headers.get("etag") == first.headers.get("etag")
        for table in server.machine._tables():
            if table.name not in ("answers", "gateways", "keys", "grants"):
                assert table.rows == tables[table.name], table.name

        other = await keyed(server, "k", "POST", "/v1/sessions", {"ttl": 11})
        assert assert_problem(other, 422, "key-reused")["field"] == "Idempotency-Key"


@pytest.mark.parametrize("name", ["", "x" * 257, "a\tb", ".."])
@in_loop
async def test_invalid_keys_are_rejected(name: str) -> None:
    async with served() as server:
        reply = await keyed(server, name, "POST", "/v1/sessions", {"ttl": 10})
        assert assert_problem(reply, 400, "malformed")["field"] == "Idempotency-Key"
        assert server.node.applied == 0


@in_loop
async def test_two_keys_are_refused() -> None:
    async with served() as server:
        twice = {"Idempotency-Key": "a", "idempotency-key": "b"}
        reply = await server.request("POST", "/v1/sessions", {"ttl": 10}, twice)
        assert assert_problem(reply, 400, "malformed")["field"] == "Idempotency-Key"
        assert server.node.applied == 0


@in_loop
async def test_a_retry_is_not_rejected_by_its_own_grant() -> None:
    async with served() as server:
        body = {"owner": "x", "ttl": 30}
        first = await keyed(server, "k", "POST", ACQUIRE, body)
        server.node.time += 10_000
        again = await keyed(server, "k", "POST", ACQUIRE, body)
        assert is_replayed(again)
        assert again.json() == {**first.json(), "expires_in": 20.0}
        # Another owner's acquire is still rejected without a log entry, even with a key.
        applied = server.node.applied
        rejected = await keyed(server, "k2", "POST", ACQUIRE, {"owner": "y", "ttl": 30})
        assert (rejected.status, server.node.applied) == (409, applied)

        await server.post("/v1/locks/a/release", {"owner": "x", "token": 1})
        over = await keyed(server, "k", "POST", ACQUIRE, body)
        assert assert_problem(over, 409, "grant-over")["token"] == 1


@in_loop
async def test_a_key_works_across_stream_and_http() -> None:
    async with served() as server:
        client = await StreamClient.connect(f"127.0.0.1:{server.port}")
        acquire = ("POST", ACQUIRE, {"owner": "x", "ttl": 30})
        for name, request in (("s", ("POST", "/v1/sessions", {"ttl": 10})), ("l", acquire)):
            first = await client.ask(*request, key(name))
            again = await client.ask(*request, key(name))
            over_http = await keyed(server, name, *request)
            assert (first.status, is_replayed(over_http)) == (200, True)
            assert first.value == again.value == over_http.json()
        await client.close()


async def queued(server: Harness, connection: Connection, name: str) -> None:
    """Send an acquire with a key and return once it is queued."""
    before = len(server.gateway.acquires)
    connection.send("POST", ACQUIRE, BODY, key(name))
    await until(lambda: len(server.gateway.acquires) > before)
    await until(lambda: all(wait.queued for wait in server.gateway.acquires._waits.values()))


@in_loop
async def test_a_retry_through_another_node_joins_the_wait() -> None:
    async with served() as server:
        await server.acquire("a", "w")
        other = another_node(server)
        connection = await server.connect()
        await queued(server, connection, "k")
        repeat = asyncio.create_task(other.submit(WANTS, key="k"))
        await until(lambda: any(wait.queued for wait in other.acquires._waits.values()))
        assert (await server.get("/v1/locks/a")).json()["queue"] == 1
        await server.post("/v1/locks/a/release", {"owner": "w", "token": 1})
        first, second = await connection.read_response(), await repeat
        assert isinstance(second.reply, Granted)
        assert (first.json()["token"], second.reply.token) == (2, 2)
        assert (is_replayed(first), second.replayed) == (False, True)
        assert first.headers["raftcoord-revision"] == str(second.revision)
        connection.close()


@in_loop
async def test_a_keyed_wait_outlives_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.waiters.RETRY_LINGER", 0.2)
    async with served() as server:
        await server.acquire("a", "w")
        connection = await server.connect()
        await queued(server, connection, "k")
        connection.close()
        await until(lambda: server.lingering_acquires > 0)
        # The client retries in time and keeps its place in the queue.
        another = await server.connect()
        await queued(server, another, "k")
        await until(lambda: server.lingering_acquires == 0)
        await until(lambda: len(server.gateway.submissions) == 0)
        assert (await server.get("/v1/locks/a")).json()["queue"] == 1
        # This time it does not retry, so both its place and its key are dropped.
        another.close()
        await until(lambda: not server.machine.locks.queues.waiters.rows)
        assert not server.machine.idempotency_keys.table.rows


@in_loop
async def test_a_grant_fetched_by_a_retry_is_not_released(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.waiters.RETRY_LINGER", 0.2)
    async with served() as server:
        await server.acquire("a", "w")
        connection = await server.connect()
        await queued(server, connection, "k")
        connection.close()
        await until(lambda: server.lingering_acquires > 0)
        await server.post("/v1/locks/a/release", {"owner": "w", "token": 1})
        fetched = await keyed(server, "k", "POST", ACQUIRE, BODY)
        assert (fetched.json()["token"], is_replayed(fetched)) == (2, True)
        applied = server.node.applied
        await until(lambda: server.node.applied > applied)  # the first attempt is cancelled
        assert (await server.get("/v1/locks/a")).json()["holders"][0]["token"] == 2


@in_loop
async def test_a_stopping_node_releases_abandoned_grants() -> None:
    async with served() as server:
        connection = await server.connect()
        server.node.hold()
        connection.send("POST", ACQUIRE, BODY, key("k"))
        await until(lambda: server.node.proposed == 1)
        connection.close()
        await until(lambda: server.lingering_acquires > 0)
        server.node.resume()
        assert server.machine.locks.table.rows
        server.gateway.close()
        await until(lambda: not server.machine.locks.table.rows)


@pytest.mark.parametrize("name", ["k", None])
@pytest.mark.parametrize("faults", [["silent"], ["lost"] * 1_000, ["answer-lost"] * 1_000])
@in_loop
async def test_an_unknown_outcome_names_the_key_under_which_to_repeat(
    faults: list[Fault], name: str | None
) -> None:
    async with served() as server:
        server.node.faults.extend(faults)
        with pytest.raises(OutcomeUnknown) as raised:
            await server.gateway.submit(OpenSession(2_000), key=name, timeout=0.05)
        assert raised.value.fields == {"reason": "timeout", "idempotency_key": name}
        assert "Idempotency-Key" in raised.value.detail
