"""A database outlives its cluster, which is replaced by a new one of the same name."""

from collections.abc import Iterator
from datetime import timedelta

import pytest
from psycopg import Connection

from raftcoord.client import Client, Message
from raftcoord.contrib import postgres
from raftcoord.contrib.postgres.branches import Branch
from raftcoord.contrib.postgres.databases import make_ready
from raftcoord.contrib.sql import recovery
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.testing import MemoryCluster
from tests.contrib.servers import Server

LARGEST_ID = 2**53 - 1


@pytest.fixture
def db(preparing: Server) -> Iterator[Connection]:
    with preparing.connect() as connection:
        make_ready(connection)
        yield connection
    preparing.roll_back_prepared()


def prepare(db: Connection, gid: str) -> str:
    part = Branch(db, gid)
    part.begin()
    part.prepare()
    return gid


def test_a_former_clusters_part_is_reported_and_never_decided(
    preparing: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client, former = raftcoord_client, prefix_of(raftcoord_client)
    client._core.request("DELETE", "/v1/rings/raftcoord%2Fidentity")  # a new cluster lacks it
    with client.transaction(["db"]) as begun:
        old = prepare(db, gid_of(former, begun.id, "db"))
        with raftcoord_cluster.client() as new_client:
            new = prepare(db, gid_of(prefix_of(new_client), begun.id, "db"))
        begun.vote("db")
    other = prepare(db, gid_of(former.replace("-", "-2-"), begun.id, "db"))
    assert postgres.recover(client, db) == [(new, begun.id, "db", "committed")]
    monkeypatch.setattr(recovery, "ORPHAN_AGE", timedelta(0))
    assert postgres.recover(client, db) == [(old, begun.id, "db", "unknown")]
    assert set(preparing.prepared()) == {old, other}


def test_the_largest_transaction_id_fits(db: Connection, raftcoord_client: Client) -> None:
    for uid in ("former", "current"):
        with postgres.step(db, Message("test", LARGEST_ID, "stock", uid=uid)) as step:
            assert step.do
    gid_of(f"raftcoord:{'c' * 64}-{'0' * 12}:", LARGEST_ID, "p" * 94)
    gid = prepare(db, gid_of(prefix_of(raftcoord_client), LARGEST_ID, "db"))
    assert postgres.recover(raftcoord_client, db) == [(gid, LARGEST_ID, "db", "unknown")]
