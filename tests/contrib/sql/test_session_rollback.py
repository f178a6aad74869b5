"""After a failed block, a SQLAlchemy session is as after `session.rollback()`.

The same random programs run in plain transactions and in the library's, and are compared.
"""

import asyncio
import random
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from sqlalchemy import event, inspect, text
from sqlalchemy.exc import DataError, DBAPIError, PendingRollbackError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, make_transient, mapped_column

from raftcoord.client import Misused
from raftcoord.contrib import sql
from raftcoord.errors import Malformed, TransactionDecided
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.pools import Pool, serve, transaction
from tests.contrib.sql.programs import DO, Effect, effects

SEEDS = (
    pytest.param(range(20), id="first seeds"),
    pytest.param(range(20, 60), id="further seeds", marks=pytest.mark.before_release),
)
ATTEMPTS = 6
STATES = "transient", "pending", "persistent"
_uids = count()


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    pieces: Mapped[int]


@pytest.fixture
def engine(database):
    database.do("create table items (id int primary key, pieces int)")
    sql.setup(database.connect())
    return database.engine()


@contextmanager
def plain(session, fails_late):
    try:
        yield
        session.flush()
        if fails_late:
            raise KeyError
    except KeyError:
        session.rollback()
        raise
    session.commit()


def in_transaction(client):
    @contextmanager
    def block(session, fails_late):
        try:
            with sql.transaction(client, {"east": session}) as begun:
                yield
                if fails_late:
                    client.attach(begun.id).rollback()
        except TransactionDecided:
            raise KeyError from None

    return block


@contextmanager
def in_step(session, fails_late):
    try:
        with sql.step(session, replace(DO, uid=str(next(_uids)))) as step:
            yield
            if fails_late:
                step.result = object()
    except Malformed:
        raise KeyError from None


class Program:
    """Random attempts on a few objects, which announces their flushes after a commit."""

    def __init__(self, seed, session):
        self.history = []
        self._chance = random.Random(seed)
        self._session = session
        self._numbers = count(100)
        self._items = [Item(id=number, pieces=0) for number in range(8)]
        self._flushed = set()
        self._rollbacks = 0
        event.listen(session, "before_flush", self._collect)
        event.listen(session, "after_rollback", self._forget)
        event.listen(session, "after_commit", self._announce)

    def _collect(self, session, *_):
        self._flushed |= {self._items.index(item) for item in session.new}

    def _forget(self, session):
        if not session.in_nested_transaction():
            self._rollbacks += 1
            self._flushed.clear()

    def _announce(self, session):
        if not session.in_nested_transaction():
            self.history.append(("announced", sorted(self._flushed)))
            self._flushed.clear()

    def _on_commit(self, session):
        if not session.in_nested_transaction():
            self.history.append("the block's listener")

    def _states(self):
        return [
            next((it for it in STATES if getattr(inspect(item), it)), "gone")
            for item in self._items
        ]

    def _change(self, *actions):
        number = self._chance.randrange(len(self._items))
        item, state = self._items[number], self._states()[number]
        action = self._chance.choice(actions)
        if action == "flush":
            self._session.flush()
        elif action == "savepoint":
            savepoint = self._session.begin_nested()
            self._change("set", "delete")
            self._session.flush()
            self._chance.choice((savepoint.commit, savepoint.rollback))()
        elif state == "transient":
            make_transient(item)  # a savepoint may have left its attributes expired
            item.id = next(self._numbers)
            item.pieces = 1
            self._session.add(item)
        elif state != "persistent" or item in self._session.deleted:
            return
        elif action == "delete":
            self._session.delete(item)
        else:
            setattr(item, "id" if action == "move" else "pieces", next(self._numbers))

    def attempt(self, block, *, is_plain, is_bound):
        chance, session = self._chance, self._session
        for _ in range(chance.randrange(3)):
            self._change("set", "delete")
        end = chance.choice(("commit", "fails early", "fails late"))
        actions = "set", "delete", "flush", *(() if is_bound else ("move", "savepoint"))
        try:
            with block(session, end == "fails late"):
                session.connection()  # without a transaction, no rollback has an event
                session.flush()
                for _ in range(chance.randrange(8)):
                    self._change(*actions)
                if chance.random() < 0.5:
                    event.listen(session, "after_commit", self._on_commit)
                self._rollbacks = 0
                if end == "fails early":
                    raise KeyError
        except KeyError:
            values = [inspect(item).dict.get("pieces") for item in self._items]
            self.history.append((end, values, self._rollbacks > 0))
            if is_plain:
                self._drop_listener()
            getattr(session, chance.choice(("commit", "rollback", "flush")))()
        else:
            if not is_plain:
                session.commit()
            self._drop_listener()
        keys = [inspect(item).identity for item in self._items]
        self.history.append((end, self._states(), keys))

    def _drop_listener(self):
        if event.contains(self._session, "after_commit", self._on_commit):
            event.remove(self._session, "after_commit", self._on_commit)


def history_of(observer, engine, seed, block, *, is_bound):
    execute(observer, "delete from items")
    with ExitStack() as stack:
        bind = stack.enter_context(engine.connect()) if is_bound else engine
        program = Program(seed, stack.enter_context(Session(bind, autoflush=False)))
        for _ in range(ATTEMPTS):
            program.attempt(block, is_plain=block is plain, is_bound=is_bound)
            program.history.append(execute(observer, "select * from items order by id"))
    return program.history


@pytest.mark.parametrize("seeds", SEEDS)
@pytest.mark.parametrize("is_bound", [False, True], ids=["own connection", "bound"])
@pytest.mark.parametrize(
    ("database", "kind"),
    [
        ("postgres", "transaction"),
        ("mariadb", "transaction"),
        ("postgres", "step"),
        ("mariadb", "step"),
    ],
    indirect=["database"],
)
def test_random_programs_end_as_in_plain_transactions(
    database, engine, raftcoord_client, kind, is_bound, seeds
):
    block = in_step if kind == "step" else in_transaction(raftcoord_client)
    observer = database.connect("autocommit")
    for seed in seeds:
        expected = history_of(observer, engine, seed, plain, is_bound=is_bound)
        assert history_of(observer, engine, seed, block, is_bound=is_bound) == expected, seed


@on("postgres")
def test_bound_session_keeps_the_objects_of_an_earlier_block(engine, raftcoord_client):
    block = in_transaction(raftcoord_client)
    item = Item(id=1, pieces=1)
    with engine.connect() as connection, Session(connection) as session:
        with block(session, False):
            session.add(item)
        with suppress(KeyError), block(session, False):
            raise KeyError
        assert inspect(item).persistent


@on("postgres")
def test_failure_before_the_block_drops_a_new_object(database, engine, raftcoord_client):
    with Session(engine) as session:
        session.add(Item(id=1, pieces=1))
        with pytest.raises(Malformed), sql.transaction(raftcoord_client, {"": session}):
            pytest.fail("the block has run")
        session.commit()
    assert database.do("select * from items") == []


@on("postgres")
def test_block_sees_the_row_of_an_object_from_before_it(engine, raftcoord_client):
    with Session(engine, autoflush=False) as session:
        session.add(Item(id=1, pieces=1))
        with sql.transaction(raftcoord_client, {"east": session}):
            assert session.execute(text("select * from items")).all() == [(1, 1)]


@on("postgres")
def test_failure_before_the_block_cancels_a_deletion(database, engine, raftcoord_client):
    database.do("insert into items values (1, 1)")
    with Session(engine) as session:
        item = session.get(Item, 1)
        session.commit()
        session.delete(item)
        with pytest.raises(Malformed), sql.transaction(raftcoord_client, {"": session}):
            pytest.fail("the block has run")
        session.commit()
    assert database.do("select * from items") == [(1, 1)]


@on("postgres", "mariadb")
def test_retries_work_inside_the_sessions_own_block(database, engine, raftcoord_client):
    """A failure reverts neither the objects of an earlier block, nor the session's transaction."""
    block, first, second = (
        in_transaction(raftcoord_client),
        Item(id=1, pieces=1),
        Item(id=2, pieces=2),
    )
    with Session(engine) as session, session.begin():
        session.add(first)
        with block(session, False):
            pass
        for fails_late in True, False:
            with suppress(KeyError), block(session, fails_late):
                session.add_all([first, second])
    assert database.do("select * from items order by id") == [(1, 1), (2, 2)]


@on("postgres")
def test_failure_reverts_the_objects_of_a_savepoint_that_is_still_open(engine, raftcoord_client):
    with Session(engine) as session:
        with pytest.raises(KeyError), sql.transaction(raftcoord_client, {"east": session}):
            session.begin_nested()
            session.add(item := Item(id=1, pieces=1))
            session.flush()
            raise KeyError
        assert inspect(item).transient


@pytest.mark.parametrize("fails_in_flush", [False, True])
@on("postgres")
def test_object_from_before_the_block_keeps_its_attributes(
    engine, raftcoord_client, fails_in_flush
):
    with Session(engine) as session:
        session.add(item := Item(id=1, pieces=1))
        with (
            pytest.raises((KeyError, DataError)),
            sql.transaction(raftcoord_client, {"a": session}),
        ):
            item.pieces = 2**40 if fails_in_flush else 2
            session.flush()
            raise KeyError
        assert (inspect(item).transient, item.id) == (True, 1)


@on("postgres")
def test_sessions_other_database_keeps_step_with_its_objects(
    new_database, engine, raftcoord_client
):
    """That database takes no part, so only the session's own commit ends its transaction."""
    other = new_database("postgres")
    other.do("create table effects (action text primary key)")
    block, before, inside = in_transaction(raftcoord_client), Effect(action="a"), Effect(action="b")
    with Session(engine, binds={Effect: other.engine()}) as session:
        session.add(before)
        session.flush()
        with block(session, False):
            pass
        session.rollback()
        session.add(before)
        session.flush()
        for fails_late in True, False:
            with suppress(KeyError), block(session, fails_late):
                session.add_all([before, inside])
        session.commit()
    assert effects(other) == ["a", "b"]


@pytest.mark.filterwarnings("error::sqlalchemy.exc.SAWarning")
@on("postgres")
def test_failure_in_the_sessions_other_database_aborts(
    database, new_database, engine, raftcoord_client
):
    other = new_database("postgres").engine()
    with (
        Session(engine, binds={Effect: other}) as session,
        pytest.raises(DBAPIError, match="aborted"),
    ):
        with sql.transaction(raftcoord_client, {"east": session}):
            session.add(Item(id=1, pieces=1))
            with suppress(DBAPIError):
                session.get(Effect, "without a table")
    assert database.do("select * from items") == []


@on("mariadb")
def test_caught_deadlock_in_the_sessions_other_database_aborts(
    database, new_database, rivals, raftcoord_client
):
    """Unlike PostgreSQL, InnoDB accepts further statements after it has rolled back."""

    def cross(rival):
        # InnoDB rolls back the transaction that has changed fewer rows.
        execute(rival, "update hits set n = 1 where id > 1")
        execute(rival, "update hits set n = 1 where id = 1")
        rival.rollback()

    def hit(number):
        statement = text(f"update hits set n = 2 where id = {number}")
        session.execute(statement, bind_arguments={"mapper": Effect})

    database.do(
        "create table hits (id int primary key, n int)",
        "insert into hits select seq, 0 from seq_1_to_50",
    )
    east = new_database("postgres")
    east.do("create table items (id int primary key, pieces int)")
    sql.setup(east.connect())
    with (
        Session(east.engine(), binds={Effect: database.engine()}) as session,
        pytest.raises(DBAPIError, match=r"SAVEPOINT .* does not exist"),
        sql.transaction(raftcoord_client, {"east": session}),
    ):
        session.add(Item(id=1, pieces=1))
        hit(1)
        crossing = rivals.start(cross)
        with pytest.raises(DBAPIError, match="Deadlock"):
            hit(2)
        crossing.result()
    assert east.do("select * from items") == []


@on("postgres")
def test_caught_loss_of_the_connection_raises_sqlalchemys_error(engine):
    with (
        Session(engine) as session,
        pytest.raises(PendingRollbackError),
        sql.step(session, DO),
        suppress(DBAPIError),
    ):
        session.execute(text("select pg_terminate_backend(pg_backend_pid())"))


@on("postgres")
def test_blocks_leave_no_listener_behind(engine, raftcoord_client):
    with Session(engine) as session:
        with sql.transaction(raftcoord_client, {"east": session}):
            pass
        with suppress(KeyError), sql.transaction(raftcoord_client, {"east": session}):
            raise KeyError
        assert len(session.dispatch.after_begin) == 0


@on("postgres")
def test_block_keeps_a_mock_of_flush(engine, raftcoord_client):
    with Session(engine) as session, patch.object(session, "flush", wraps=session.flush) as mock:
        with sql.transaction(raftcoord_client, {"east": session}):
            assert session.flush is mock


@on("postgres")
def test_failure_before_the_block_keeps_the_listeners(engine, raftcoord_client):
    calls = []
    with Session(engine) as session:
        for name in "after_rollback", "after_soft_rollback", "after_commit":
            event.listen(session, name, lambda *_, name=name: calls.append(name))
        with pytest.raises(Malformed), sql.transaction(raftcoord_client, {"": session}):
            pytest.fail("the block has run")
        session.commit()
    assert calls == ["after_rollback", "after_soft_rollback", "after_commit"]


@on("postgres")
def test_refusal_of_a_busy_session_leaves_its_transaction_alone(database, engine, raftcoord_client):
    with Session(engine) as session:
        event.listen(session, "after_rollback", lambda _: pytest.fail("nothing was rolled back"))
        session.add(item := Item(id=1, pieces=1))
        session.flush()
        with pytest.raises(Misused), sql.transaction(raftcoord_client, {"east": session}):
            pass
        session.commit()
        assert inspect(item).persistent
    assert database.do("select * from items") == [(1, 1)]


@through("postgres asyncpg session")
def test_cancellation_after_the_decision_keeps_the_objects(
    database, engine, variant, raftcoord_cluster, monkeypatch
):
    acknowledge = sql.two_phase.stages.acknowledge

    async def main(client):
        task = asyncio.current_task()

        async def cancel_and_acknowledge(*arguments):
            task.cancel()
            await acknowledge(*arguments)

        monkeypatch.setattr(sql.two_phase.stages, "acknowledge", cancel_and_acknowledge)
        async with Pool(database, variant) as pool, pool.request() as db:
            with pytest.raises(asyncio.CancelledError):
                async with transaction(client, east=db):
                    db.connection.add(item := Item(id=1, pieces=1))
            task.uncancel()
            await db.connection.rollback()
            assert inspect(item).persistent
            assert await db.connection.scalar(text("select count(*) from items")) == 1

    serve(raftcoord_cluster, variant, main)
