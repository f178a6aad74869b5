"""PostgreSQL's table of plain messages, and its standbys."""

import json
from collections.abc import Iterator

import pytest
from psycopg import Connection

from raftcoord.cli import main as cli
from raftcoord.client import Client, Message, Unavailable
from raftcoord.contrib import sql
from raftcoord.contrib.postgres import relay
from raftcoord.contrib.postgres.drivers.psycopg3 import NotReplicated
from raftcoord.testing import MemoryCluster
from tests.client.harness import listed_transactions
from tests.cluster.harness import wait_for
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.harness.servers import Server
from tests.contrib.postgres.participants import apply, effects, serving

Urls = dict[str, str]


@pytest.fixture
def urls(server: Server, raftcoord_cluster: MemoryCluster) -> Iterator[Urls]:
    def handle(message: Message) -> sql.StepResponse:
        with server.connect() as db:
            return apply(db, message)

    with serving(raftcoord_cluster.enable_callbacks(), handle) as url:
        yield {"mail": url}


def delivered(client: Client, db: Connection) -> sql.Part:
    (part,) = sql.recover(client, db)
    wait_for(lambda: client.transaction_state(part.transaction)["state"] == "finished", "delivery")
    return part


def test_a_row_that_is_sent_again_takes_effect_once(
    server: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    urls: Urls,
) -> None:
    with db.transaction():
        sql.send(db, urls)
        db.execute("create table raftcoord.copy as table raftcoord.outbox")
    numbers = []
    for pause in (0, 0, 7_200):
        raftcoord_cluster.advance(pause)
        numbers.append(delivered(raftcoord_client, db).transaction)
        server.do("insert into raftcoord.outbox table raftcoord.copy")
    assert (numbers, effects(server)) == ([1, 1, 2], {(0, "mail"): "do"})


@pytest.mark.parametrize("add", [sql.send, sql.saga])
def test_a_message_waits_for_the_standby(
    server: Server, db: Connection, raftcoord_client: Client, urls: Urls, add
) -> None:
    with absent_standby(server):
        db.execute("set synchronous_commit = off; set client_min_messages = error")
        add(db, urls)
        db.commit()
        with pytest.raises(NotReplicated):
            sql.recover(raftcoord_client, db)
    assert listed_transactions(raftcoord_client) == []


@pytest.mark.slow
def test_a_message_waits_for_the_cluster(
    db: Connection, raftcoord_cluster: MemoryCluster, raftcoord_client: Client, urls: Urls
) -> None:
    with db.transaction():
        key = sql.send(db, urls)
    raftcoord_cluster.stop_leading()
    with raftcoord_cluster.client(retry_timeout=0.2) as hasty, pytest.raises(Unavailable):
        sql.recover(hasty, db)
    raftcoord_cluster.lead_again()
    assert delivered(raftcoord_client, db).gid == key


def test_rejected_messages_are_reported_and_block_no_others(
    server: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    urls: Urls,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(relay, "BATCH", 2)
    forbidden = {"mail": urls["mail"].replace("http:", "https:")}
    for number, receivers in enumerate([forbidden] * 3 + [urls]):
        with db.transaction():
            sql.send(db, receivers, meta={"number": number})
    args = ["tx", "recover", "--json", "--dsn", server.dsn, "--nodes", raftcoord_cluster.address]
    with pytest.raises(SystemExit) as ended:  # the CliRunner of click 8.1 mixes the two streams
        cli(args)
    output, errors = capsys.readouterr()
    assert [part["outcome"] for part in json.loads(output)] == ["sent", "rejected", "rejected"]
    assert (ended.value.code, errors.count("does not allow the URL")) == (1, 2)
    server.do("update raftcoord.outbox set urls = %s", json.dumps(urls))
    assert [part.outcome for part in sql.recover(raftcoord_client, db)] == ["sent"] * 3
    wait_for(lambda: len(effects(server)) == 4, "delivery")
