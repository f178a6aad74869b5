"""The connection is lost before and after each statement of each function.

The caller's outcome must match the rows, the next request on the pool must succeed, and recovery
must finish everything.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, closing, suppress
from importlib import import_module
from traceback import format_exception

import pytest
from msgspec.structs import replace
from sqlalchemy.exc import OperationalError

from raftcoord.contrib import sql
from raftcoord.contrib.mysql import handover
from raftcoord.contrib.sql import cancellation
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.clean_up import listed
from raftcoord.errors import OutcomeUnknown
from tests.contrib.sql.banks import WITHDRAWAL, PreparedPart
from tests.contrib.sql.cutting import Cutter
from tests.contrib.sql.databases import execute, is_async, on, through
from tests.contrib.sql.pools import Pool, serve, transaction
from tests.contrib.sql.programs import DO, MAIL, atomic, count_rows, effects, insert

pytestmark = pytest.mark.usefixtures("tables")

BLOCKING = (
    *(f"postgres psycopg {each}" for each in ("", "session", "connection begin", "django")),
    *("mariadb pymysql", "mariadb pymysql session", "mysql pymysql connection"),
    *("mariadb mysqldb session begin", "mariadb mysqlconnector session", "mariadb django"),
)
ASYNCHRONOUS = (
    *(f"postgres asyncpg {each}" for each in ("pool", "session", "session begin autocommit")),
    *("postgres psycopg_async", "postgres psycopg_async session begin"),
    *("mariadb asyncmy session", "mariadb aiomysql connection begin", "mysql aiomysql"),
)
WITH_ORM = [each for each in BLOCKING + ASYNCHRONOUS if len(each.split()) > 2 or "django" in each]
"""These cases have a pool."""

# A whole transaction has many statements, so its two tests share the cases in the full build. Each
# case runs in at least one of them, and the one with a key has the errors of every driver.
ONLY_WITH_KEY = (
    *("postgres psycopg session", "postgres asyncpg session"),
    *("postgres psycopg_async session begin", "mariadb pymysql", "mariadb pymysql session"),
    *("mariadb mysqlconnector session", "mariadb django", "mysql aiomysql"),
)
ONLY_WITHOUT_KEY = (
    *("postgres psycopg", "postgres psycopg connection begin"),
    *("mysql pymysql connection", "mariadb mysqldb session begin"),
    *("postgres asyncpg session begin autocommit", "postgres psycopg_async"),
    "mariadb aiomysql connection begin",
)


@pytest.fixture
def cutter(database):
    sql.setup(database.connect())
    with closing(Cutter(database)) as made:
        yield made


def numbers(database):
    return sorted(int(action) for action in effects(database) if action.isdigit())


def unfinished(client):
    states = "open", "committed", "undoing"
    return [each for state in states for each in listed(client, state)]


@through(*BLOCKING, *ASYNCHRONOUS, deferred=ONLY_WITH_KEY)
def test_transaction(bank, variant, cutter, raftcoord_cluster):
    bank.other.do("create table effects (action text)")
    committed = []
    left = []

    async def transfer(client, pools, label):
        """Return the result of the block, and the error that has reached the caller."""
        done = None
        try:
            async with pools[0].request() as east, pools[1].request() as west:
                async with transaction(client, east=east, west=west) as done:
                    await east.work(label)
                    await west.work(label)
        except Exception as error:  # noqa: BLE001
            return done, error
        return done, None

    async def main(client):
        other = "asyncpg pool" if is_async(variant) else "connection"
        async with Pool(cutter.database, variant) as east, Pool(bank.other, other) as west:
            assert (await transfer(client, (east, west), "first"))[1] is None
            for number, cut in enumerate(cutter.cuts()):
                with cutter.cutting(*cut):
                    done, error = await transfer(client, (east, west), str(number))
                assert "AsyncAdapt" not in type(error).__qualname__, "no program catches that"
                if isinstance(error, OutcomeUnknown):  # in the ORM's own commit after the block
                    assert "begin" in variant
                    assert "has committed" in str(error)
                if error is None or isinstance(error, OutcomeUnknown):
                    committed.append(number)
                    left.extend(done.left)
                has_committed = done is not None and done.decision == "commit"
                assert has_committed == (number in committed), "".join(format_exception(error))
                assert (await transfer(client, (east, west), "next"))[1] is None, cut
            return number

    attempts = serve(raftcoord_cluster, variant, main)
    assert attempts > len(committed) + 10
    assert left
    assert set(bank.recover_released()) <= {"committed", "rolled back"}
    assert numbers(bank.database) == numbers(bank.other) == committed
    assert bank.database.server.prepared() == bank.other.server.prepared() == []
    assert unfinished(bank.client) == []


@through(*BLOCKING, *ASYNCHRONOUS, deferred=ONLY_WITHOUT_KEY)
def test_transaction_with_a_key(bank, variant, cutter, raftcoord_cluster, monkeypatch):
    """Each attempt is repeated. A caller needs to know only the library's exceptions."""
    monkeypatch.setattr(handover, "DELAY", 0)
    bank.other.do("create table effects (action text)")
    outcomes = Counter()

    async def transfer(client, pools, key):
        outcome = "again"  # if the pool's own statement is cut
        with suppress(Exception):
            async with pools[0].request() as east, pools[1].request() as west:
                try:
                    async with transaction(client, key=key, east=east, west=west) as done:
                        await east.work(key)
                        await west.work(key)
                        done.result = key
                    outcome = "committed"
                except sql.AlreadyCommitted as earlier:
                    outcome = "repeated" if earlier.result == key else "wrong result"
                except sql.TryAgain:
                    outcome = "again"
                except Exception as error:  # noqa: BLE001
                    outcome = "".join(format_exception(error))
        return outcome

    async def main(client):
        other = "asyncpg pool" if is_async(variant) else "connection"
        async with Pool(cutter.database, variant) as east, Pool(bank.other, other) as west:
            assert await transfer(client, (east, west), "first") == "committed"
            for number, cut in enumerate(cutter.cuts()):
                with cutter.cutting(*cut):
                    first = await transfer(client, (east, west), str(number))
                if bank.database.server.prepared():
                    bank.recover_released()
                pair = first, await transfer(client, (east, west), str(number))
                assert pair in (("again", "committed"), ("committed", "repeated")), first
                outcomes[first] += 1

    serve(raftcoord_cluster, variant, main)
    assert (outcomes["again"] > 10, outcomes["committed"] > 1) == (True, True)
    assert numbers(bank.database) == numbers(bank.other) == list(range(outcomes.total()))


@through("postgres psycopg session", "postgres django", "mariadb pymysql session", "mysql mysqldb")
def test_branch(bank, variant, cutter):
    client = bank.client
    committed = []

    async def take_part(pool, label):
        begun = client.tcc({"east": None})
        try:
            async with pool.request() as db:
                with sql.branch(client, begun.id, "east", db.connection):
                    await db.work(label)
        except Exception:  # noqa: BLE001
            if begun.wait(0) is None:  # it has failed before its part began
                begun.rollback()
                begun.acknowledge("east")
            assert begun.decision == "abort"
            return False
        assert begun.wait(0) == "commit"
        return True

    async def main():
        async with Pool(cutter.database, variant) as pool:
            assert await take_part(pool, "first")
            for number, cut in enumerate(cutter.cuts()):
                with cutter.cutting(*cut):
                    if await take_part(pool, str(number)):
                        committed.append(number)
                assert await take_part(pool, "next"), cut
            return number

    assert complete(main()) > len(committed) + 10
    assert set(bank.recover_released()) == {"committed", "rolled back"}
    assert numbers(bank.database) == committed
    assert (bank.database.server.prepared(), unfinished(client)) == ([], [])


@through(*WITH_ORM, "postgres psycopg2 session", deferred=["mariadb pymysql session"])
def test_step(database, variant, cutter, raftcoord_cluster):
    """The leader repeats a request that has failed, so only a success must be final."""

    async def apply(pool, label):
        async with pool.request() as db, db.step(replace(DO, uid=label)) as step:
            await db.work(label)
        return step.do

    async def main(_):
        async with Pool(cutter.database, variant) as pool:
            await apply(pool, "first")
            for number, cut in enumerate(cutter.cuts()):
                has_succeeded = False
                with cutter.cutting(*cut), suppress(Exception):
                    has_succeeded = await apply(pool, str(number))
                assert not (await apply(pool, str(number)) and has_succeeded), cut
            return number

    attempts = serve(raftcoord_cluster, variant, main)
    assert attempts >= 10
    assert numbers(database) == list(range(attempts + 1))


@through(
    *(each for each in WITH_ORM if "begin" not in each),
    "postgres psycopg2 session",
    deferred=["mariadb pymysql session"],
)
def test_fence_and_send(database, variant, cutter, raftcoord_cluster):
    succeeded = []

    async def order(pool, label):
        async with pool.request() as db, db.transaction():
            await db.call("fence", name="orders", token=1)
            await db.call("send", MAIL, order="orders")
            await db.work(label)

    async def main(_):
        async with Pool(cutter.database, variant) as pool:
            await order(pool, "first")
            for number, cut in enumerate(cutter.cuts()):
                with cutter.cutting(*cut), suppress(Exception):
                    await order(pool, str(number))
                    succeeded.append(number)
                await order(pool, "next")
            return number

    assert serve(raftcoord_cluster, variant, main) > len(succeeded) + 10
    # As without the library, an error in the user's own commit leaves the outcome unknown.
    assert set(succeeded) <= set(numbers(database))
    table = "queue" if database.kind == "postgres" else "outbox"
    assert count_rows(database, table) == len(effects(database))


@through("postgres psycopg session", "mysql django", "mariadb pymysql connection")
def test_recovery(bank, variant, cutter, raftcoord_cluster, monkeypatch):
    monkeypatch.setattr(handover, "DELAY", 0)  # `abandon` has waited for the end of the session
    client, database = bank.client, bank.database
    table = database.table("queue" if database.kind == "postgres" else "outbox")
    connection = cutter.database.connect(variant)
    sender = database.connect()
    sql.recover(client, connection)
    for number, cut in enumerate(cutter.cuts()):
        bank.decided(insert(str(number)))[1].abandon()
        aborted = client.tcc({"east": None})
        PreparedPart(database, bank.gid(aborted.id), insert("aborted")).abandon()
        aborted.rollback()
        key = sql.saga(sender, {"approval": None})
        sender.commit()
        with cutter.cutting(*cut), suppress(Exception):
            sql.recover(client, connection)
        execute(sender, f"update {table} set due = at")  # instead of waiting for the claim's end
        sender.commit()
        assert not any(part.needs_help for part in sql.recover(client, connection)), cut
        (saga,) = unfinished(client)
        assert saga["key"] == key, cut
        client.attach(saga["id"]).vote("approval")
        client.attach(saga["id"]).acknowledge("approval")
    assert number > 40
    assert (effects(database), database.server.prepared()) == (
        sorted(map(str, range(number + 1))),
        [],
    )


@through(
    *(each for each in WITH_ORM if not {"django", "pool", "mysqlconnector"} & set(each.split()))
)
def test_after_a_restart_one_request_fails_and_not_one_for_each_connection(
    variant, cutter, raftcoord_cluster
):
    """SQLAlchemy does not recognize mysql-connector's error, with or without the library."""

    async def transfer(client, pool):
        async with pool.request() as db, transaction(client, east=db):
            await db.work("done")

    async def main(client):
        async with Pool(cutter.database, variant) as pool:
            async with AsyncExitStack() as requests:
                for _ in range(3):
                    await (await requests.enter_async_context(pool.request())).execute("select 1")
            cutter.cut_all()
            with suppress(Exception):
                await transfer(client, pool)
            for _ in range(3):
                await transfer(client, pool)

    serve(raftcoord_cluster, variant, main)
    assert len(effects(cutter.database)) == 3


@on("postgres", "mariadb")
def test_djangos_health_check_precedes_the_first_statement(database, cutter, raftcoord_client):
    django = cutter.database.connect("django")
    django.settings_dict |= {"CONN_HEALTH_CHECKS": True, "CONN_MAX_AGE": None}
    django.ensure_connection()
    cutter.cut_all()
    django.close_if_unusable_or_obsolete()  # as between two requests
    with sql.transaction(raftcoord_client, {"east": django}):
        execute(django, insert("done"))
    assert effects(database) == ["done"]


@on("postgres", "mariadb")
def test_djangos_commit_hooks_get_a_new_connection(bank, cutter, monkeypatch):
    east = cutter.database.connect("django")
    west = bank.other.connect("django")
    lose_at_the_vote(monkeypatch, cutter)
    with sql.transaction(bank.client, {"east": east, "west": west}) as done:
        east.on_commit(lambda: execute(east, insert("east")))
        west.on_commit(lambda: execute(east, insert("west")))
    assert (done.left, effects(bank.database)) == (["east"], ["east", "west"])


def lose_at_the_vote(monkeypatch, cutter):
    vote = import_module("raftcoord.client").Transaction.vote

    def lose_and_vote(*arguments):
        monkeypatch.undo()
        cutter.cut_all()
        vote(*arguments)

    monkeypatch.setattr("raftcoord.client.Transaction.vote", lose_and_vote)


@through("postgres session", "postgres connection", "mariadb session", "mariadb connection")
def test_a_long_lived_session_goes_on_without_a_rollback(bank, variant, cutter, monkeypatch):
    def transfer(label):
        with sql.transaction(bank.client, {"east": db}) as done:
            execute(db, insert(label))
        return done.left

    db = cutter.database.connect(variant)
    lose_at_the_vote(monkeypatch, cutter)
    assert (transfer("1"), transfer("2")) == (["east"], [])
    cutter.cut_all()
    with pytest.raises(Exception, match=r"(?i)connection|server"):
        transfer("3")
    transfer("4")
    assert (bank.recover_released(), numbers(bank.database)) == (["committed"], [1, 2, 4])


@on("postgres", "mariadb")
def test_later_work_that_is_lost_fails_the_sessions_commit(database, cutter, raftcoord_client):
    for add, error in (
        (lambda: execute(session, insert("later")), OperationalError),
        (lambda: sql.send(session, MAIL), OutcomeUnknown),
    ):
        with cutter.database.connect("session") as session:
            with sql.transaction(raftcoord_client, {"east": session}):
                execute(session, insert("done"))
            add()
            cutter.cut_all()
            with pytest.raises(error):
                session.commit()
    assert (effects(database), count_rows(database, "outbox")) == (["done"] * 2, 0)


@through("postgres session", "mariadb session")
def test_a_second_block_on_a_session_cannot_roll_back_and_commit_alone(bank, variant):
    db = bank.database.connect(variant)
    with sql.transaction(bank.client, {"east": db}):
        pass
    with pytest.raises(Exception, match=r"two-phase|XAER_RMFAIL"):
        with sql.transaction(bank.client, {"east": db}):
            db.rollback()
            execute(db, insert("alone"))
            db.commit()
    assert effects(bank.database) == []


@through(*BLOCKING, *ASYNCHRONOUS, "postgres asyncpg", "postgres asyncpg connection")
def test_step_fails_although_the_loss_was_caught(database, variant, cutter, raftcoord_cluster):
    async def catch_loss(pool, *, refuses):
        async with pool.request() as db, db.step(DO) as step:
            cutter.cut_all()
            with suppress(Exception):
                await db.work("lost")
            if refuses:
                step.refuse("the work has failed")

    async def main(_):
        async with Pool(cutter.database, variant) as pool:
            for refuses in False, True:
                with pytest.raises(Exception) as raised:
                    await catch_loss(pool, refuses=refuses)
                assert raised.type.__module__ != "builtins", "not a driver's, an ORM's or our error"
            async with pool.request() as db, db.step(DO):
                await db.work("next")

    serve(raftcoord_cluster, variant, main)
    assert effects(database) == ["next"]


@on("postgres", "mariadb")
def test_djangos_atomic_fails_although_the_loss_was_caught(database, cutter):
    django = cutter.database.connect("django")
    with pytest.raises(import_module("django.db").Error), atomic(django):
        execute(django, insert("lost"))
        cutter.cut_all()
        with suppress(Exception):
            sql.send(django, MAIL)
    execute(django, insert("next"))
    assert effects(database) == ["next"]


@pytest.mark.parametrize("is_in_block", [False, True])
@through(
    *("postgres asyncpg session", "postgres psycopg_async", "postgres psycopg_async session"),
    *("postgres asyncpg", "mariadb asyncmy session", "mysql aiomysql"),
)
def test_a_frozen_database_does_not_hold_a_cancelled_request(
    bank, variant, cutter, raftcoord_cluster, monkeypatch, is_in_block
):
    monkeypatch.setattr(cancellation, "GRACE", 0.1)

    async def main(client):
        async with Pool(cutter.database, variant) as pool:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit, pool.request() as db:
                    async with transaction(client, east=db) as done:
                        await db.execute(WITHDRAWAL)
                        cutter.is_frozen = True
                        limit.reschedule(asyncio.get_running_loop().time() + 0.05)
                        if is_in_block:
                            await asyncio.Event().wait()
            cutter.is_frozen = False
            assert done.decision == "abort"
            async with pool.request() as db, transaction(client, east=db):
                await db.execute(WITHDRAWAL)

    serve(raftcoord_cluster, variant, main)
    assert bank.amount() == 70
