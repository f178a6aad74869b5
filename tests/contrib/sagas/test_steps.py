"""The barrier, in a real database."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import psycopg
import pytest
from msgspec.structs import replace
from psycopg import Connection, IsolationLevel
from psycopg.rows import dict_row

from raftcoord.client import Client, Malformed, Message, Misused
from raftcoord.contrib import postgres
from raftcoord.contrib.postgres import schema
from raftcoord.contrib.postgres.databases import NotReplicated
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.helpers import absent_standby
from tests.contrib.sagas.participants import INSERT, apply, effects
from tests.contrib.servers import Server

DO = Message("test", 1, "stock", ask="at_once", uid="1-a")
UNDO, CONFIRM = replace(DO, decision="abort"), replace(DO, decision="commit")
STOCK = 0, "stock"


def test_every_order_of_do_and_undo(server: Server, db: Connection) -> None:
    expected = {}
    for number, order in enumerate(itertools.product((DO, UNDO), repeat=4)):
        for at, message in enumerate(order):
            response = apply(db, replace(message, uid=str(number), meta={"number": number}))
            assert response.status == (409 if message is DO and UNDO in order[:at] else 200)
        if order[0] is DO:
            expected[number, "stock"] = "do undo" if UNDO in order else "do"
    assert effects(server) == expected


def test_a_confirmation_needs_a_reservation(server: Server, db: Connection) -> None:
    with pytest.raises(Misused, match=r"confirm .*stock .*transaction 1"):
        apply(db, CONFIRM)
    (body,) = {apply(db, message).body for message in (DO, DO, CONFIRM, CONFIRM, DO)}
    with postgres.step(db, DO) as step:
        assert step.result == int(body)
        db.execute(INSERT, (*STOCK, "unconditional"))
    assert effects(server) == {STOCK: "do confirm"}


def test_a_refusal_is_rolled_back_and_repeated(server: Server, db: Connection) -> None:
    with postgres.step(db, DO) as step, suppress(Exception):
        db.execute(INSERT, (*STOCK, "do"))
        with pytest.raises(psycopg.DataError):
            db.execute("select 1 / 0")
        step.refuse("\0ä")
    for response in (step.response, apply(db, DO)):
        assert (response.status, response.body) == (409, rb'"\u0000\u00e4"')
    assert (apply(db, UNDO).status, effects(server)) == (200, {})
    with pytest.raises(Misused, match="cannot be refused"):
        apply(db, replace(CONFIRM, ask=None, uid="2", meta={"refuses": "stock"}))


@pytest.mark.parametrize(("key", "done"), [("raftcoord/outbox/1", "do"), ("daily", "do do")])
def test_only_outbox_keys_identify_a_message(
    server: Server, db: Connection, key: str, done: str
) -> None:
    for uid in "aab":
        apply(db, replace(CONFIRM, ask=None, key=key, uid=uid))
    assert effects(server) == {STOCK: done}


@pytest.mark.parametrize("level", list(IsolationLevel)[1:])
def test_concurrent_requests(server: Server, db: Connection, level: IsolationLevel) -> None:
    """The first round also competes to create the table."""

    def request(message: Message) -> bytes:
        with server.connect() as other:
            other.isolation_level = level
            return apply(other, message).body

    def overlap(first: Message, *others: Message) -> None:
        def during() -> None:
            waiting.extend(pool.submit(request, message) for message in others)
            query = "select count(*) from pg_locks where not granted"
            wait_for(lambda: server.do(query) == [(len(others),)], "the others wait")

        waiting: list[Any] = []
        with ThreadPoolExecutor(len(others)) as pool:
            assert {apply(db, first, during).body} == {each.result() for each in waiting}

    overlap(DO, DO, DO)
    overlap(*(replace(each, participant="a") for each in (DO, UNDO, DO, UNDO)))
    overlap(*(replace(each, participant="b") for each in (UNDO, DO)))
    assert effects(server) == {STOCK: "do", (0, "a"): "do undo"}


@pytest.mark.parametrize("fault", ["caught", "rollback", "Rollback", "closed", "early", "no JSON"])
def test_a_failed_block_has_no_response(server: Server, db: Connection, fault: str) -> None:
    with pytest.raises((psycopg.Error, Misused, Malformed)), postgres.step(db, DO) as step:
        db.execute(INSERT, (*STOCK, "failed"))
        match fault:
            case "caught" | "rollback":
                with suppress(psycopg.errors.SyntaxError):
                    db.execute(fault)
            case "Rollback":
                raise psycopg.Rollback
            case "closed":
                db.close()
            case "early":
                _ = step.response
            case "no JSON":
                step.result = object()
    with pytest.raises(Misused, match="has not committed"):
        _ = step.response
    with server.connect(autocommit=True) as other:
        assert (apply(other, DO).status, effects(server)) == (200, {STOCK: "do"})


def test_a_large_result_is_kept_for_repeats_and_the_undo(db: Connection) -> None:
    result = "ä" * 100_000
    with postgres.step(db, DO) as first:
        first.result = result
    with postgres.step(db, DO) as repeat:
        assert not repeat.do
    assert (repeat.response.status, repeat.response.body) == (200, first.response.body)
    with postgres.step(db, UNDO) as step:
        assert (step.undo, step.result) == (True, result)


def test_work_committed_by_sql_is_not_repeated(server: Server, db: Connection) -> None:
    with pytest.raises(psycopg.Error):
        apply(db, DO, lambda: db.execute("commit"))
    with pytest.raises(Misused, match="check its work"):
        apply(db, DO)
    assert effects(server) == {STOCK: "do"}


def test_no_response_before_the_commit_is_durable(server: Server, db: Connection) -> None:
    db.execute("set synchronous_commit = off; set client_min_messages = error")
    with pytest.raises(Misused, match="has a transaction already"):
        apply(db, DO)
    db.commit()
    with absent_standby(server):
        for _ in range(2):  # the duplicate sees a commit that no standby has
            with pytest.raises(NotReplicated):
                apply(db, DO)
    assert (apply(db, DO).status, effects(server)) == (200, {STOCK: "do"})


def test_a_database_with_only_the_branch_tables(server: Server, raftcoord_client: Client) -> None:
    server.do(schema.BRANCHES)
    with server.connect(user="app") as app:
        assert postgres.recover(raftcoord_client, app) == []
        with pytest.raises(Misused, match="SETUP") as caught:
            apply(app, DO)
        server.do(postgres.SETUP)
        assert postgres.recover(raftcoord_client, app) == []
        server.do(caught.value.detail.split("`")[1])
        assert apply(app, DO).status == 200


def test_cleanup_keeps_rows_that_may_be_requested(
    server: Server, db: Connection, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    client = raftcoord_client
    cluster = client._core.request("GET", "/v1/status").value["cluster"]
    for name, vote in {"open": None, "committed": "commit", "undoing": "abort"}.items():
        begun = client.tcc({name: None}, timeout=30 * 86_400)
        if vote is not None:
            client._core.request(
                "POST", f"/v1/transactions/{begun.id}/votes", {"votes": {name: vote}}
            )
        apply(db, Message(cluster, begun.id, name))
    raftcoord_cluster.advance(86_400)
    for owner, name in ((cluster, "gone"), (cluster, "recent"), ("other", "foreign")):
        apply(db, Message(owner, 0, name))
    server.do("update raftcoord.steps set at = at - interval '36 days'")
    apply(db, Message(cluster, 0, "recent"))
    postgres.recover(client, db)
    kept = {name for (name,) in server.do("select participant from raftcoord.steps")}
    assert kept == {"open", "committed", "undoing", "recent", "foreign"}


def test_asynchronous_connections(server: Server) -> None:
    async def request(name: str) -> int:
        async with await psycopg.AsyncConnection.connect(server.dsn, row_factory=dict_row) as db:
            await db.set_isolation_level(IsolationLevel.SERIALIZABLE)
            async with postgres.async_step(db, replace(DO, participant=name)) as step:
                if step.do:
                    await postgres.async_send(db, {name: "https://mail.example/"})
                    if name == "b":
                        step.refuse()
        return step.response.aiohttp().status

    async def main() -> list[int]:
        return await asyncio.gather(*map(request, "abab"))

    assert asyncio.run(main()) == [200, 409, 200, 409]
    assert server.do("select json_object_keys(urls) from raftcoord.outbox") == [("a",)]
