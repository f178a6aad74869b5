"""The outbox, in a real database."""

import json
import warnings
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest
from psycopg import Connection
from sqlalchemy import NullPool, create_engine

from raftcoord.cli import main as cli
from raftcoord.client import Client, Malformed, Message, Misused, Unavailable
from raftcoord.contrib import postgres
from raftcoord.contrib.postgres import relay
from raftcoord.contrib.postgres.databases import NotReplicated
from raftcoord.testing import MemoryCluster
from tests.client.harness import listed_transactions
from tests.cluster.harness import wait_for
from tests.contrib.helpers import absent_standby
from tests.contrib.sagas.participants import apply, effects, serving
from tests.contrib.servers import Server

Urls = dict[str, str]


@pytest.fixture
def urls(server: Server, raftcoord_cluster: MemoryCluster) -> Iterator[Urls]:
    def handle(message: Message) -> postgres.StepResponse:
        with server.connect() as db:
            return apply(db, message)

    with serving(raftcoord_cluster.enable_callbacks(), handle) as url:
        yield {"mail": url}


def delivered(client: Client, db: Connection) -> postgres.Part:
    (part,) = postgres.recover(client, db)
    wait_for(lambda: client.transaction_state(part.transaction)["state"] == "finished", "delivery")
    return part


def test_only_committed_messages_are_sent(
    server: Server, db: Connection, raftcoord_client: Client, urls: Urls
) -> None:
    engine = create_engine("postgresql+psycopg://", creator=server.connect, poolclass=NullPool)
    with engine.connect() as sender:
        postgres.send(sender, urls, meta={"number": 1})
        sender.rollback()
        key = postgres.send(sender, urls, meta={"number": 2, "text": "\0ä😀"})
        assert postgres.recover(raftcoord_client, db) == []
        sender.commit()
    assert delivered(raftcoord_client, db) == (key, 1, "mail", "sent")
    assert (postgres.recover(raftcoord_client, db), effects(server)) == ([], {(2, "mail"): "do"})


def test_a_row_that_is_sent_again_takes_effect_once(
    server: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    urls: Urls,
) -> None:
    with db.transaction():
        postgres.send(db, urls)
        db.execute("create table raftcoord.copy as table raftcoord.outbox")
    numbers = []
    for pause in (0, 0, 7_200):
        raftcoord_cluster.advance(pause)
        numbers.append(delivered(raftcoord_client, db).transaction)
        server.do("insert into raftcoord.outbox table raftcoord.copy")
    assert (numbers, effects(server)) == ([1, 1, 2], {(0, "mail"): "do"})


@pytest.mark.parametrize("add", [postgres.send, postgres.saga])
def test_a_message_waits_for_the_standby(
    server: Server, db: Connection, raftcoord_client: Client, urls: Urls, add
) -> None:
    with absent_standby(server):
        db.execute("set synchronous_commit = off; set client_min_messages = error")
        add(db, urls)
        db.commit()
        with pytest.raises(NotReplicated):
            postgres.recover(raftcoord_client, db)
    assert listed_transactions(raftcoord_client) == []


@pytest.mark.slow
def test_a_message_waits_for_the_cluster(
    db: Connection, raftcoord_cluster: MemoryCluster, raftcoord_client: Client, urls: Urls
) -> None:
    with db.transaction():
        key = postgres.send(db, urls)
    raftcoord_cluster.stop_leading()
    with raftcoord_cluster.client(retry_timeout=0.2) as hasty, pytest.raises(Unavailable):
        postgres.recover(hasty, db)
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
            postgres.send(db, receivers, meta={"number": number})
    args = ["tx", "recover", "--json", "--dsn", server.dsn, "--nodes", raftcoord_cluster.address]
    with pytest.raises(SystemExit) as ended:  # the CliRunner of click 8.1 mixes the two streams
        cli(args)
    output, errors = capsys.readouterr()
    assert [part["outcome"] for part in json.loads(output)] == ["sent", "rejected", "rejected"]
    assert (ended.value.code, errors.count("does not allow the URL")) == (1, 2)
    server.do("update raftcoord.outbox set urls = %s", json.dumps(urls))
    assert [part.outcome for part in postgres.recover(raftcoord_client, db)] == ["sent"] * 3
    wait_for(lambda: len(effects(server)) == 4, "delivery")


def test_invalid_messages_are_rejected_at_once(db: Connection, urls: Urls) -> None:
    cases: list[tuple[Any, Any, str]] = [
        (urls["mail"], None, "urls must be a dict"),
        ({}, None, "urls"),
        ({"": urls["mail"]}, None, "receiver is empty"),
        ({"mail": None}, None, "url must be a str"),
        ({"mail": "/mail"}, None, "not an http"),
        (urls, [1], "meta must be a dict"),
        (urls, {"a": object()}, "meta is not JSON"),
        (urls, {"a": float("nan")}, "meta is not JSON"),
        (urls, {"a": "x" * 65_536}, "at most 65536"),
    ]
    for receivers, meta, text in cases:
        with pytest.raises(Malformed, match=text):
            postgres.send(db, receivers, meta=meta)
    db.autocommit = True
    with pytest.raises(Misused, match="inside a transaction"):
        postgres.send(db, urls)


@pytest.mark.parametrize("add", [postgres.send, postgres.saga])
def test_converted_meta_is_stored_with_a_warning(
    db: Connection, raftcoord_client: Client, urls: Urls, add: Any
) -> None:
    meta = {"number": 1, "price": Decimal("10")}
    with warnings.catch_warnings(action="error"), pytest.raises(UserWarning), db.transaction():
        add(db, urls, meta=meta)
    with pytest.warns(match=r"meta\['price'\].*Decimal.*arrives as str") as seen, db.transaction():
        add(db, urls, meta=meta)
    assert [one.filename for one in seen] == [__file__]
    state = raftcoord_client.transaction_state(delivered(raftcoord_client, db).transaction)
    assert state["meta"] == {"number": 1, "price": "10"}
