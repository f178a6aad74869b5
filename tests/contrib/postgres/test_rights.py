"""No role locks the application out by coming first, and other roles get no access."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest
from psycopg import Connection, IsolationLevel

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import postgres, sql
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.helpers import each_release_with_tables, run_released
from tests.contrib.harness.servers import USER, Server
from tests.released import LATEST, V0_1_0B, V0_2_0, Release

Connect = Callable[[str], Connection]
APPLICATIONS = "owner", "Web App", "member"
"""The database's owner, a role that may create schemas in it, and a member of such a role."""


@pytest.fixture(scope="module")
def shop(preparing: Server) -> str:
    with preparing.connect(autocommit=True) as admin:
        admin.execute('create role owner login; create role "Web App" login; create role team')
        admin.execute("create role member login in role team; create role guest login")
        admin.execute("create database shop owner owner")
        admin.execute('grant create on database shop to "Web App", team')
    return f"{preparing.dsn} dbname=shop"


@pytest.fixture
def connect(shop: str) -> Iterator[Connect]:
    with ExitStack() as stack:

        def connect(role: str) -> Connection:
            return stack.enter_context(psycopg.connect(shop, user=role, autocommit=True))

        connect(USER).execute("drop schema if exists raftcoord cascade")
        yield connect


def send(client: Client | None, db: Connection) -> None:
    with db.transaction():
        sql.send(db, {"mail": "https://mail.example/"})


def step(client: Client | None, db: Connection) -> None:
    with sql.step(db, Message("test", 1, "stock")):
        pass


def fence(client: Client | None, db: Connection) -> None:
    with db.transaction():
        sql.fence(db, name="stock", token=1)


def transaction(client: Client, db: Connection) -> None:
    with sql.transaction(client, {"shop": db}):
        pass


def setup(client: Client | None, db: Connection) -> None:
    db.execute(postgres.SETUP)


def assert_only_applications_work(client: Client, connect: Connect) -> None:
    for db in map(connect, APPLICATIONS):
        for use in (send, step, fence, transaction, sql.recover, setup):
            use(client, db)
    guest = connect("guest")
    for use in (send, step, fence):
        with pytest.raises(Misused, match="permission denied"):
            use(client, guest)


@pytest.mark.parametrize(
    ("role", "first"),
    [
        *((USER, use) for use in (sql.recover, transaction, send, setup)),
        ("owner", step),
        ("member", transaction),
        ("Web App", send),
        ("Web App", fence),
    ],
)
def test_any_role_may_come_first(
    connect: Connect, raftcoord_client: Client, role: str, first: Callable[..., object]
) -> None:
    first(raftcoord_client, connect(role))
    assert_only_applications_work(raftcoord_client, connect)


def test_recovery_creates_nothing(connect: Connect, raftcoord_client: Client) -> None:
    admin = connect(USER)
    assert sql.recover(raftcoord_client, admin) == []
    assert admin.execute("select to_regnamespace('raftcoord')").fetchone() == (None,)


def test_a_superuser_creates_tables_for_the_databases_owner(connect: Connect) -> None:
    setup(None, connect(USER))
    connect("owner").execute("drop table raftcoord.outbox; drop schema raftcoord cascade")


def test_a_table_is_shared_if_its_schema_appears_concurrently(
    preparing: Server, connect: Connect
) -> None:
    first, second = connect("owner"), connect("member")
    second.isolation_level = IsolationLevel.REPEATABLE_READ
    with ThreadPoolExecutor(1) as pool:
        with first.transaction():
            send(None, first)
            waiting = pool.submit(step, None, second)
            wait_for(lambda: preparing.do("select 1 from pg_locks where not granted"), "a wait")
        waiting.result()
    step(None, first)


def test_an_operators_choice_of_rights_is_kept(connect: Connect, raftcoord_client: Client) -> None:
    admin = connect(USER)
    admin.execute("create schema raftcoord; grant usage, create on schema raftcoord to team")
    send(None, connect("member"))
    sql.recover(raftcoord_client, admin)
    with pytest.raises(Misused) as caught:
        send(None, connect("Web App"))
    admin.execute(caught.value.detail.split("`")[1])
    send(None, connect("Web App"))


def test_a_right_of_public_is_not_passed_on(connect: Connect) -> None:
    connect(USER).execute("create schema raftcoord; grant all on schema raftcoord to public")
    send(None, connect("owner"))
    with pytest.raises(Misused, match="permission denied"):
        send(None, connect("guest"))


def test_recovery_repairs_the_schema_of_the_released_recovery(
    shop: str, connect: Connect, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    run_released(V0_1_0B, "postgres.recover(client, db)", shop, raftcoord_cluster)
    with pytest.raises(Misused, match=r"schema raftcoord.* superuser"):
        send(None, connect("owner"))
    sql.recover(raftcoord_client, connect(USER))
    assert_only_applications_work(raftcoord_client, connect)


@each_release_with_tables
def test_setup_shares_the_released_tables_and_keeps_their_rows(
    release: Release,
    shop: str,
    connect: Connect,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
) -> None:
    code = "db.execute(postgres.SETUP); postgres.send(db, {'mail': 'https://mail.example/'})"
    run_released(release, code, shop, raftcoord_cluster)
    admin, query = connect(USER), "select * from raftcoord.database, raftcoord.outbox"
    (row,) = admin.execute(query)
    setup(None, admin)
    assert admin.execute(query).fetchall() == [row]
    assert_only_applications_work(raftcoord_client, connect)


def test_a_role_without_create_keeps_using_the_released_tables(
    shop: str, connect: Connect, raftcoord_cluster: MemoryCluster
) -> None:
    run_released(V0_2_0, "db.execute(postgres.SETUP)", shop, raftcoord_cluster)
    admin, guest = connect(USER), connect("guest")
    setup(None, guest)
    with pytest.raises(Misused, match="SETUP") as caught:
        fence(None, guest)
    setup(None, admin)
    admin.execute(caught.value.detail.split("`")[1])
    fence(None, guest)


def test_the_latest_release_uses_the_new_tables(
    shop: str, connect: Connect, raftcoord_cluster: MemoryCluster
) -> None:
    send(None, connect(USER))
    code = """with postgres.transaction(client, {"shop": db}): pass
    with postgres.step(db, Message("test", 1, "stock")): postgres.send(db, {"a": "http://a.example"})
    assert len(postgres.recover(client, db)) == 2"""
    run_released(LATEST, code, f"{shop} user=owner", raftcoord_cluster)


@pytest.mark.parametrize("writer", ["released", "current"])
def test_either_build_begins_the_sagas_that_the_other_has_queued(
    shop: str,
    connect: Connect,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    writer: str,
) -> None:
    db = connect(USER)
    if writer == "released":
        code = "postgres.saga(db, {'approval': None}, meta={'n': 7}, order='a')"
        run_released(V0_2_0, code, shop, raftcoord_cluster)
        sql.recover(raftcoord_client, db, wait=0)
    else:
        with db.transaction():
            sql.saga(db, {"approval": None}, meta={"n": 7}, order="a")
        run_released(LATEST, "postgres.recover(client, db, wait=0)", shop, raftcoord_cluster)
    ((number,),) = db.execute("select transaction from raftcoord.queue")
    assert raftcoord_client.transaction_state(number)["meta"] == {"n": 7}
