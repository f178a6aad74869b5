"""What is special about steps in PostgreSQL. `tests.contrib.sql` has the common cases."""

import asyncio
from contextlib import suppress

import psycopg
import pytest
from msgspec.structs import replace
from psycopg import Connection, IsolationLevel
from psycopg.rows import dict_row

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import postgres, sql
from raftcoord.contrib.postgres import schema
from raftcoord.contrib.postgres.drivers.psycopg3 import NotReplicated
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.harness.servers import Server
from tests.contrib.postgres.participants import INSERT, apply, effects

DO = Message("test", 1, "stock", ask="at_once", uid="1-a")
STOCK = 0, "stock"


@pytest.mark.parametrize("fault", ["caught", "Rollback"])
def test_a_failed_block_has_no_response(server: Server, db: Connection, fault: str) -> None:
    with pytest.raises((psycopg.Error, Misused)), sql.step(db, DO) as step:
        db.execute(INSERT, (*STOCK, "failed"))
        if fault == "Rollback":
            raise psycopg.Rollback
        with suppress(psycopg.errors.SyntaxError):
            db.execute(fault)
    with pytest.raises(Misused, match="has not committed"):
        _ = step.response
    with server.connect(autocommit=True) as other:
        assert (apply(other, DO).status, effects(server)) == (200, {STOCK: "do"})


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
        assert sql.recover(raftcoord_client, app) == []
        with pytest.raises(Misused, match="SETUP") as caught:
            apply(app, DO)
        server.do(postgres.SETUP)
        assert sql.recover(raftcoord_client, app) == []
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
    sql.recover(client, db)
    kept = {name for (name,) in server.do("select participant from raftcoord.steps")}
    assert kept == {"open", "committed", "undoing", "recent", "foreign"}


def test_asynchronous_connections(server: Server) -> None:
    async def request(name: str) -> int:
        async with await psycopg.AsyncConnection.connect(server.dsn, row_factory=dict_row) as db:
            await db.set_isolation_level(IsolationLevel.SERIALIZABLE)
            async with sql.async_step(db, replace(DO, participant=name)) as step:
                if step.do:
                    await sql.async_send(db, {name: "https://mail.example/"})
                    if name == "b":
                        step.refuse()
        return step.response.aiohttp().status

    async def main() -> list[int]:
        return await asyncio.gather(*map(request, "abab"))

    assert asyncio.run(main()) == [200, 409, 200, 409]
    assert server.do("select json_object_keys(urls) from raftcoord.outbox") == [("a",)]
