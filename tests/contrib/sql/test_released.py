"""Tables and prepared parts in MySQL, MariaDB and SQLite, across releases.

This build continues from those of every release, and the latest release from those of this build.
"""

import pytest

from raftcoord.client import Client, GuardFailed, Saga
from raftcoord.contrib import sql
from tests.cluster.harness import wait_for
from tests.contrib.harness.parts import dying_before_the_acknowledgement
from tests.contrib.sql.backlogs import limit_windows
from tests.contrib.sql.banks import WITHDRAWAL, each_xa
from tests.contrib.sql.databases import DAY, age, execute, on
from tests.contrib.sql.programs import DO, UNDO, apply, count_rows, effects
from tests.released import (
    V0_6_0,
    V0_7_0,
    V0_8_0,
    each_release_since,
    latest_release,
    output_of,
    released_build,
    released_node,
)

each_release = each_release_since(V0_6_0)
each_database = on("mysql", "mariadb", "sqlite")

PROGRAM = """
import json, pymysql, sqlite3
from raftcoord.client import Client, GuardFailed, Message, OutcomeUnknown
from raftcoord.contrib import sql
client = Client({address!r})
db = {connect}
result = None
{code}
print(json.dumps(result))
"""
WRITE = f"""
sql.setup(db)
with sql.step(db, Message("test", 1, "stock", ask="at_once", uid={DO.uid!r})):
    sql.fence(db, name="ä", token=2)
    result = sql.saga(db, dict(approval=None), meta=dict(n=7), order="a")
"""
READ = f"""
result = dict(sent=sql.recover(client, db, wait=0))
with sql.step(db, Message("test", 1, "stock", ask="at_once", uid={DO.uid!r})) as step:
    result["repeated"] = step.do
try:
    sql.fence(db, name="ä", token=1)
except GuardFailed:
    result["fenced"] = True
"""
PREPARE = f"""
begun = client.tcc(dict(east=None, other=None))
try:
    with sql.branch(client, begun.id, "east", db, wait=0):
        db.cursor().execute({WITHDRAWAL!r})
except OutcomeUnknown:
    begun.vote("other")
    result = begun.id
"""
TRANSFER = f"""
try:
    with sql.transaction(client, dict(east=db), key="é", request=dict(n=30)) as begun:
        db.cursor().execute({WITHDRAWAL!r})
        begun.result = "first"
except sql.AlreadyCommitted as earlier:
    result = earlier.result
"""
START_RUN = """
from raftcoord.client import Saga
order = Saga("order")
order.step(lambda message: message.meta["n"], name="charge")
sql.setup(db)
result = sql.saga(db, order, meta=dict(n=7), key="42")
db.commit()
"""


@pytest.fixture
def run_released(release, database, raftcoord_cluster):
    """Provide a function that runs code with `db` and `client`, and returns its `result`."""
    if database.kind == "sqlite":
        connect = f"sqlite3.connect({database.name!r})"
    else:
        connect = f"pymysql.connect(**{database.server.arguments(database.name)})"

    def run(code):
        program = PROGRAM.format(address=raftcoord_cluster.address, connect=connect, code=code)
        return output_of(released_build(release), "-c", program)

    return run


@each_release
@each_database
def test_this_build_continues_from_the_released_rows(database, run_released, raftcoord_client):
    database.do("create table effects (action varchar(100))")
    key = run_released(WRITE)
    db = database.connect()
    sql.setup(db)

    (sent,) = sql.recover(raftcoord_client, db, wait=0)
    assert (sent.gid, sent.outcome) == (key, "sent")
    assert raftcoord_client.transaction_state(sent.transaction)["meta"] == {"n": 7}
    apply(db, DO)
    apply(db, UNDO)
    assert effects(database) == ["undo"]
    with pytest.raises(GuardFailed):
        sql.fence(db, name="ä", token=1)


@latest_release
@on("mariadb")
def test_the_releases_recovery_keeps_a_key_for_35_days(database, run_released, raftcoord_cluster):
    with raftcoord_cluster.client() as client:
        with sql.transaction(client, {"east": database.connect()}, key="a", request=1):
            pass
    raftcoord_cluster.advance(2 * DAY)
    for days, rows in (34, 1), (2, 0):
        age(database, "steps", days * DAY)
        run_released("sql.recover(client, db)")
        assert count_rows(database, "steps") == rows


@latest_release
@each_database
def test_the_release_continues_from_the_new_rows(database, run_released, raftcoord_client):
    db = database.connect()
    sql.setup(db)
    with sql.step(db, DO):
        sql.fence(db, name="ä", token=2)
        key = sql.saga(db, {"approval": None}, meta={"n": 7}, order="a")

    result = run_released(READ)
    (sent,) = map(sql.Part._make, result.pop("sent"))
    assert (sent.gid, sent.outcome) == (key, "sent")
    assert raftcoord_client.transaction_state(sent.transaction)["meta"] == {"n": 7}
    assert result == {"repeated": False, "fenced": True}


@each_release
@each_xa
def test_this_build_commits_a_part_that_the_release_prepared(bank, run_released):
    assert bank.state(run_released(PREPARE)) == "committed"
    assert bank.recover_released() == ["committed"]
    assert bank.amount() == 70


@latest_release
@each_xa
def test_the_release_commits_a_part_that_this_build_prepared(bank, run_released):
    number, part = bank.decided()
    part.abandon()
    recover = "result = [part.outcome for part in sql.recover(client, db)]"
    wait_for(lambda: run_released(recover) == ["committed"], "the part's commit")
    assert (bank.amount(), bank.state(number)) == (70, "finished")


def order_saga():
    order = Saga("order")
    order.step(lambda message: message.meta["n"], name="charge")
    return order


def check_run(client, sent, key):
    """Assert that a relayed row has begun the run, which a worker then commits."""
    order_saga().work(client, once=True)
    run = order_saga().start(client, {"n": 7}, key="42")
    assert (sent.outcome, sent.transaction) == ("sent", run.id)
    assert (key, run.wait(0), run.results) == ("steps/order/42", "commit", {"charge": 7})


@each_release_since(V0_7_0)
@each_database
def test_this_build_relays_the_released_row_of_a_saga(database, run_released, raftcoord_client):
    key = run_released(START_RUN)
    (sent,) = sql.recover(raftcoord_client, database.connect(), wait=0)
    check_run(raftcoord_client, sent, key)


@latest_release
@each_database
def test_the_release_relays_the_new_row_of_a_saga(database, run_released, raftcoord_client):
    db = database.connect()
    sql.setup(db)
    key = sql.saga(db, order_saga(), meta={"n": 7}, key="42")
    db.commit()
    (sent,) = map(sql.Part._make, run_released("result = sql.recover(client, db, wait=0)"))
    check_run(raftcoord_client, sent, key)


@latest_release
@on("mariadb", "sqlite")
def test_the_release_relays_held_rows(database, run_released, raftcoord_client, monkeypatch):
    limit_windows(monkeypatch, 1)
    db = database.connect()
    sql.setup(db)
    for number in range(3):
        sql.saga(db, order_saga(), meta={"n": number})
    db.commit()
    assert len(sql.recover(raftcoord_client, db)) == 1
    assert run_released("result = len(sql.recover(client, db))") == 2
    assert sql.backlog(db) == (0, 0, 0, 0)


@latest_release
@on("postgres")
def test_this_build_relays_and_recovers_at_the_released_node(database, release):
    db = database.connect()
    with released_node(release) as (address, _), Client(address) as client:
        with dying_before_the_acknowledgement(), sql.transaction(client, {"db": db}) as begun:
            key = sql.saga(db, order_saga(), meta={"n": 7}, key="42")
        (sent,) = sql.recover(client, db, wait=0)
        assert client.transaction_state(begun.id)["state"] == "finished"
        check_run(client, sent, key)


def transfer(bank, request):
    db = bank.database.connect()
    with sql.transaction(bank.client, {"east": db}, key="é", request=request) as begun:
        execute(db, WITHDRAWAL)
        begun.result = "second"


@each_release_since(V0_8_0)
@each_xa
def test_this_build_recognizes_the_released_key_of_a_transfer(bank, run_released):
    run_released(TRANSFER)
    with pytest.raises(sql.AlreadyCommitted) as repeat:
        transfer(bank, {"n": 30})
    with pytest.raises(sql.KeyReused):
        transfer(bank, {"n": 31})
    assert (repeat.value.result, bank.amount()) == ("first", 70)


@latest_release
@each_xa
def test_the_release_recognizes_the_new_key_of_a_transfer(bank, run_released):
    transfer(bank, {"n": 30})
    assert (run_released(TRANSFER), bank.amount()) == ("second", 70)
