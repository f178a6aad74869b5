"""A rule's prefix applies to the key or gid of a transaction, in every route."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from raftcoord.commands import (
    BeginTransaction,
    Envelope,
    PutCredential,
    RollbackTransaction,
    bounds,
    encode,
)
from raftcoord.commands.access import BeginAccess, PutIdentity, PutRole, Rule
from raftcoord.machine.successor import Successor
from raftcoord.server.handling.auth import new_credential
from tests.server.handling.access_helpers import BODIES, ApiClient, identity, locked_down
from tests.server.handling.helpers import apply_at_next_barrier, apply_remotely
from tests.server.harness import TIMEOUT, in_loop, raise_level, served
from tests.server.routes.watch_helpers import Watcher
from tests.server.saga_callbacks.dtm_helpers import Dtm
from tests.server.saga_callbacks.leader import in_skipped_time

ALL = "/v1/transactions"
BEGIN: dict[str, Any] = {"participants": ["a"], "timeout": 600}
ACTIONS = ("votes", "commit", "rollback", "acks", "failures", "retry", "forget")


@asynccontextmanager
async def teams() -> AsyncIterator[tuple[ApiClient, ApiClient, ApiClient]]:
    """Yield the administrator, and two teams with the prefixes a/ and b/."""
    async with locked_down() as (_, admin):
        a = await identity(admin, "a", "admin transactions a/")
        yield admin, a, await identity(admin, "b", "admin * b/")


async def begin(client: ApiClient, key: str | None, **fields: Any) -> int:
    reply = await client("POST", ALL, {**BEGIN, "key": key, **fields})
    assert reply.status == 200, reply.body
    return reply.json()["id"]


async def slugs(client: ApiClient, number: int) -> set[str | None]:
    """Return the errors of a read and of all commands for one transaction; None for success."""
    replies = [await client("GET", f"{ALL}/{number}")]
    for action in ACTIONS:
        body = BODIES.get(f"{ALL}/{{id}}/{action}")
        replies.append(await client("POST", f"{ALL}/{number}/{action}", body))
    assert not any(b"secret" in reply.body for reply in replies if reply.status == 403)
    return {reply.json().get("type") for reply in replies}


async def listed(client: ApiClient, query: str) -> list[int] | int:
    """Return the ids in a list, or the status of its error."""
    reply = await client("GET", f"{ALL}?{query}")
    found = reply.json().get("transactions")
    return reply.status if found is None else [one["id"] for one in found]


async def watching(client: ApiClient, since: str = "") -> Watcher:
    connection = await client.server.connect()
    connection.send("GET", f"/v1/watch?prefix=transactions/{since}", None, client.headers)
    async with asyncio.timeout(TIMEOUT):
        assert (await connection.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
    await (watcher := Watcher(connection)).next()
    return watcher


@in_loop
async def test_another_teams_transaction_is_forbidden_in_every_state() -> None:
    async with teams() as (admin, a, b):
        number = await begin(b, "b/secret")
        assert await slugs(a, number) == {"forbidden"}
        for action in ("votes", "commit", "acks", "forget"):
            body = BODIES.get(f"{ALL}/{{id}}/{action}")
            assert (await b("POST", f"{ALL}/{number}/{action}", body)).status == 200
            assert await slugs(a, number) == {"forbidden"}, action
        assert (await b("GET", f"{ALL}/{number}")).json()["shrunk"]
        assert await slugs(a, await begin(admin, None)) == {"forbidden"}
        assert "forbidden" not in await slugs(a, await begin(admin, "a/1"))
        assert "forbidden" not in await slugs(admin, await begin(a, "a/2"))


@in_loop
async def test_an_id_without_a_record_gives_its_true_error() -> None:
    async with teams() as (admin, a, _):
        server, number = admin.server, await begin(a, "a/1", retention=1)
        await a("POST", f"{ALL}/{number}/rollback")
        server.node.advance(10_000)
        assert await slugs(a, number) == {"forgotten"}
        assert await slugs(a, number + 1) == {"unknown-transaction"}
        assert await slugs(await identity(admin, "c", "admin locks"), number) == {"forbidden"}


@in_loop
async def test_a_lost_transaction_keeps_its_owner() -> None:
    async with teams() as (admin, a, b):
        machine, number = admin.server.machine, await begin(b, "b/secret")
        (restored := Successor()).restore(machine.pack())
        machine.restore(restored.found_cluster("old"))
        admin.server.node.applied = machine.revision
        assert await slugs(a, number) == {"forbidden"}
        assert await listed(a, "state=lost&prefix=a/") == []
        assert await listed(b, "state=lost&prefix=b/") == [number]
        for client, lost in ((b, number), (a, number + 1)):
            assert (await client("GET", f"{ALL}/{lost}")).json()["type"] == "outcome-lost"


@pytest.mark.parametrize("key", [None, "b/1", "a", "dtm/b/1"])
@in_loop
async def test_a_begin_outside_the_prefix_says_what_to_add(key: str | None) -> None:
    async with teams() as (_, a, b):
        await begin(b, "b/1")
        reply = await a("POST", ALL, {**BEGIN, "key": key})
        assert (reply.status, reply.json()["prefixes"]) == (403, ["a/"])
        assert '"key": "a/42"' in reply.json()["detail"]


@in_loop
async def test_a_prefix_grants_only_its_verb() -> None:
    async with teams() as (admin, a, _):
        number = await begin(a, "a/1")
        reader = await identity(admin, "reader", "read transactions a/", "write transactions c/")
        writer = await identity(admin, "writer", "write transactions a/")
        assert await slugs(reader, number) == {None, "forbidden"}
        assert (await reader("POST", f"{ALL}/{number}/rollback")).status == 403
        assert (await writer("POST", f"{ALL}/{number}/rollback")).status == 200
        assert (await writer("POST", f"{ALL}/{number}/forget")).status == 403


@in_loop
async def test_a_list_needs_a_covered_prefix_or_key() -> None:
    async with teams() as (admin, a, b):
        own, _, gid = await begin(a, "a/1"), await begin(b, "b/1"), await begin(a, "dtm/a/1")
        assert await listed(a, "prefix=a/") == await listed(a, "key=a/1&prefix=b/") == [own]
        assert await listed(a, "prefix=dtm/a/") == [gid]
        for query in ("", "prefix=a", "prefix=dtm/", "key=b/1", "prefix=a/&key=b/1"):
            assert await listed(a, query) == 403, query
        d = await identity(admin, "d", "write transactions d")
        mine = await begin(d, "d1")
        assert await listed(d, "prefix=d") == [mine]


@in_loop
async def test_the_simple_protocols_key_counts_under_v1() -> None:
    async with teams() as (_, a, b):
        prepared = await b("POST", "/transaction", {"key": "b/1", "expire": 600, "value": "v"})
        number = prepared.json()["transaction"]
        assert await slugs(a, number) == {"forbidden"}
        assert (await b("GET", f"{ALL}/{number}")).status == 200


@pytest.mark.parametrize(("value", "state"), [("v", "committed"), ("0", "aborted")])
@in_loop
async def test_another_team_cannot_decide_a_simple_transaction(value, state):
    async with teams() as (_, a, b):
        await b("POST", "/transaction", {"key": "b/1", "expire": 600, "value": "v"})
        decision = {"key": "b/1", "expire": 0, "value": value}
        assert (await a("POST", "/transaction", decision)).status == 403
        assert (await b("POST", "/transaction", decision)).json()["state"] == state


@in_loop
async def test_holdings_show_own_transactions() -> None:
    async with teams() as (_, a, _):
        session = (await a("POST", "/v1/sessions", {"ttl": 600})).json()["id"]
        number = await begin(a, "a/1", session=session)
        held = await a("GET", f"/v1/sessions/{session}/holdings")
        assert held.json()["transactions"] == [number]


@in_loop
async def test_a_replay_is_authorized_again() -> None:
    async with teams() as (admin, a, _):
        target, key = f"{ALL}/{await begin(a, 'a/1')}/rollback", {"Idempotency-Key": "k"}
        for _ in range(2):
            assert (await a("POST", target, **key)).status == 200
        await identity(admin, "a", "write transactions c/")
        assert (await a("POST", target, **key)).status == 403


@in_loop
async def test_a_lagging_node_neither_shows_nor_changes_another_teams_transaction() -> None:
    async with teams() as (admin, a, _):
        server, command = admin.server, BeginTransaction(("a",), 600_000, key="b/1")
        apply_at_next_barrier(server, command)
        assert (await a("GET", f"{ALL}/1?wait=600")).status == 403
        server.node.append(encode(Envelope("test", 1, 0, 0, "a", RollbackTransaction(1))))
        assert server.machine.transactions.get(1).state == "open"


@in_loop
async def test_a_watch_shows_only_own_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    async with teams() as (admin, a, b):
        watcher, everything = await watching(a), await watching(admin)
        numbers = [await begin(b, "b/1"), await begin(admin, None), await begin(a, "a/1")]
        paths = [f"transactions/{number}" for number in numbers]
        assert [path for _, _, path in await watcher.paths(1)] == paths[2:]
        assert [path for _, _, path in await everything.paths(3)] == paths
        monkeypatch.setattr(bounds, "FEED", 1)
        for key in ("b/2", "b/3"):  # in one turn, so that the watcher misses an event
            apply_remotely(admin.server, BeginTransaction(("a",), 600_000, key=key))
        resync = await watcher.next()
        assert [one["id"] for one in resync.data["state"]["transactions"]] == numbers[2:]


@in_loop
async def test_a_watch_that_predates_access_control_is_filtered() -> None:
    async with served() as server:
        credential = new_credential()
        watcher = await watching(ApiClient(server, credential.text))
        for command in (
            BeginAccess("root", "public", b"digest"),
            PutRole("a", (Rule("read", "transactions", "a/"),)),
            PutIdentity("a", ("a",)),
            PutCredential("a", credential.public, credential.digest),
            BeginTransaction(("a",), 600_000, key="b/1"),
            BeginTransaction(("a",), 600_000, key="a/1"),
        ):
            apply_remotely(server, command)
        assert [path for _, _, path in await watcher.paths(1)] == ["transactions/2"]


@in_loop
async def test_prefixes_apply_to_transactions_from_below_level_5() -> None:
    async with served(level=4) as server:
        begun = await server.post("/v1/access:begin", {"identity": "root"})
        admin = ApiClient(server, begun.json()["credential"])
        a, number = await identity(admin, "a", "admin * a/"), await begin(admin, "a/1")
        raise_level(server)
        assert "forbidden" not in await slugs(a, number)


@in_skipped_time
async def test_the_prefix_applies_to_dtms_plain_gid() -> None:
    dtm = Dtm()
    assert await dtm.call("prepare", "tcc", gid="g") == 200
    await dtm.submit(PutRole("team", (Rule("write", "transactions", "a-"),)))
    await dtm.submit(PutIdentity("legacy", ("team",)))
    await dtm.submit(BeginAccess("root", "public", b"digest"))
    assert await dtm.register(1) == 403
    for route in ("prepare", "submit", "abort"):
        assert await dtm.call(route, "tcc") == await dtm.call(route, "tcc", gid="FAILURE") == 403
    for gid, status in (("g", 403), ("a-1", 200), ("g&gid=a-1", 403)):
        assert (await dtm.request("GET", f"/api/dtmsvr/query?gid={gid}")).status == status
    assert (await dtm.request("GET", "/api/dtmsvr/newGid")).status == 200
    assert await dtm.call("submit", "saga", 1, gid="a-1", wait_result=True) == 200
    assert (await dtm.request("GET", "/api/dtmsvr/query?gid=a-1")).json()["branches"]
