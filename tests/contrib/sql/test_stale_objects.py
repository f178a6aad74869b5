"""A fence rereads the objects that a SQLAlchemy session has loaded before it."""

import enum
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, ClassVar
from weakref import WeakSet

import pytest
from sqlalchemy import JSON, ForeignKey, Numeric, PickleType, String, create_engine, event, select
from sqlalchemy.ext.declarative import ConcreteBase
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    composite,
    mapped_column,
    query_expression,
    relationship,
    selectinload,
    with_expression,
)
from sqlalchemy.orm.exc import StaleDataError

from raftcoord.client import Misused
from raftcoord.contrib import sql
from raftcoord.contrib.sql.orms import kept_objects, stored_rows
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.pollers.rounds import poll
from tests.contrib.sql.programs import MYSQL, finish, run


class Base(DeclarativeBase):
    pass


class Plan(enum.Enum):
    FREE = 1


@dataclass
class Span:
    low: int
    high: int


class Avatar:
    """A value without `__eq__`."""


class Account(Base):
    __tablename__ = "accounts"
    __mapper_args__: ClassVar[Any] = {"polymorphic_on": "kind", "polymorphic_identity": "plain"}
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    kind: Mapped[str] = mapped_column(String(10))
    balance: Mapped[int] = mapped_column("cents", default=100)
    visits: Mapped[int] = mapped_column(default=0)
    notes: Mapped[str] = mapped_column(String(10), default="old", deferred=True)
    seen: Mapped[datetime | None]
    plan: Mapped[Plan | None]
    price: Mapped[Decimal | None] = mapped_column(Numeric(10, 2))
    options = mapped_column(MutableDict.as_mutable(JSON), default=dict)
    span = composite(Span, mapped_column("low", default=0), mapped_column("high", default=0))
    avatar = mapped_column(PickleType)
    rank: Mapped[int] = query_expression()
    seats: Mapped[list["Seat"]] = relationship(lazy="raise", passive_deletes=True)


class Savings(Account):
    __tablename__ = "savings"
    __mapper_args__: ClassVar[Any] = {"polymorphic_identity": "savings"}
    id: Mapped[int] = mapped_column(ForeignKey("accounts.id"), primary_key=True)
    rate: Mapped[int] = mapped_column(default=1)


class Trial(Account):
    __mapper_args__: ClassVar[Any] = {"polymorphic_identity": "trial"}
    days: Mapped[int | None]


class Seat(Base):
    __tablename__ = "seats"
    line: Mapped[str] = mapped_column(String(1), primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True)
    price: Mapped[int] = mapped_column(default=0)
    account: Mapped[int | None] = mapped_column(ForeignKey("accounts.id"))


class Ride(Base):
    __tablename__ = "rides"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    driver_id: Mapped[int | None] = mapped_column(ForeignKey("accounts.id"))
    driver: Mapped[Account | None] = relationship()
    tour_id: Mapped[int | None] = mapped_column(ForeignKey("tours.id"))


class Tour(Base):
    __tablename__ = "tours"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    rides: Mapped[list[Ride]] = relationship()


class Page(Base):
    __tablename__ = "pages"
    id: Mapped[int] = mapped_column(primary_key=True)
    size: Mapped[int] = mapped_column(default=0)
    version: Mapped[int] = mapped_column()
    __mapper_args__: ClassVar[Any] = {"version_id_col": version}


@pytest.fixture
def engine(database, tables):
    made = database.engine()
    Base.metadata.create_all(made)
    return made


@pytest.fixture
def session(engine):
    """Provide a session that keeps its objects across commits, and so has no old snapshot."""
    with Session(engine, expire_on_commit=False) as made:
        yield made


@pytest.fixture
def queries(engine):
    """Provide the list of the engine's further queries."""
    found = []

    @event.listens_for(engine, "before_cursor_execute")
    def record(connection, cursor, statement, *_):
        if statement.startswith("SELECT"):
            found.append(statement)

    return found


def stored(session, *objects):
    session.add_all(objects)
    session.commit()
    return objects


def fence(session):
    sql.fence(session, name="accounts", token=1)


@through(
    *(f"postgres {driver} session" for driver in ("psycopg", "psycopg2", "asyncpg")),
    *("postgres psycopg_async session", "mysql pymysql session", "mariadb asyncmy session"),
    *("sqlite session", "sqlite aiosqlite session"),
)
def test_update_of_the_previous_holder_is_not_lost(database, variant, session):
    stored(session, Account(id=1))

    async def work(db):
        account = await finish(db.connection.get(Account, 1))
        database.do("update accounts set cents = 90")
        if database.kind in MYSQL:  # end the snapshot, but keep the object
            getattr(db.connection, "sync_session", db.connection).expire_on_commit = False
            await finish(db.connection.commit())
        await db.call("fence", name="accounts", token=1)
        account.balance -= 10
        await finish(db.connection.commit())

    run(database, variant, work)
    assert database.do("select cents from accounts") == [(80,)]


@on(*MYSQL)
def test_object_from_an_old_snapshot_is_rejected_and_then_current(database, session):
    stored(session, Account(id=1))
    account = session.scalars(select(Account)).one()
    rival = database.connect()
    fence(rival)
    execute(rival, "update accounts set cents = 90")
    rival.commit()
    with pytest.raises(Misused, match="read before"):
        fence(session)
    session.rollback()
    fence(session)
    assert account.balance == 90


@on("sqlite")
def test_pending_changes_are_kept_and_not_flushed(database, session):
    (account,) = stored(session, Account(id=1))
    account.visits = 5
    database.do("update accounts set cents = 90, visits = 1")
    fence(session)
    assert (account.balance, account.visits, account in session.dirty) == (90, 5, True)
    session.commit()
    assert database.do("select cents, visits from accounts") == [(90, 5)]


def test_composite_keys(database, session):
    seats = stored(session, *(Seat(line=line, number=n) for line in "ab" for n in (1, 2)))
    database.do("update seats set price = number where line = 'b'")
    fence(session)
    assert [seat.price for seat in seats] == [0, 0, 1, 2]


def test_subclasses_in_their_own_and_in_the_same_table(database, session):
    one, two, trial = stored(session, Savings(id=1), Savings(id=2), Trial(id=3, days=30))
    database.do("update accounts set cents = id, days = 29", "update savings set rate = 5 * id")
    fence(session)
    assert (one.balance, one.rate, two.balance, two.rate) == (1, 5, 2, 10)
    assert (trial.balance, trial.days) == (3, 29)


@on("sqlite")
def test_deferred_column_is_read_only_where_it_is_loaded(database, session, queries):
    stored(session, Account(id=1), Account(id=2))
    session.expunge_all()
    one, two = session.scalars(select(Account).order_by(Account.id))
    assert one.notes == "old"
    database.do("update accounts set notes = 'new'")
    queries.clear()
    fence(session)
    assert (vars(one)["notes"], "notes" in vars(two)) == ("new", False)
    assert sorted("notes" in query for query in queries) == [False, True]


@on("sqlite")
def test_relationships_and_expressions_stay_loaded(database, session):
    stored(session, Account(id=1, seats=[Seat(line="a", number=1)]))
    session.expunge_all()
    options = selectinload(Account.seats), with_expression(Account.rank, Account.id + 6)
    account = session.scalars(select(Account).options(*options)).one()
    database.do("update accounts set cents = 90", "update seats set price = 3")
    fence(session)
    assert (account.balance, account.rank, account.seats[0].price) == (90, 7, 3)


@on("sqlite")
def test_mutable_and_composite_values_follow(database, session):
    (account,) = stored(session, Account(id=1, span=Span(1, 2)))
    database.do("""update accounts set options = '{"a": 1}', high = 3""")
    fence(session)
    assert (account.span, account in session.dirty) == (Span(1, 3), False)
    account.options["b"] = 2
    session.commit()
    assert session.scalar(select(Account.options)) == {"a": 1, "b": 2}


@on("sqlite")
@pytest.mark.parametrize("kind", [Account, Savings])
def test_deleted_row_is_not_found_but_its_object_stays_readable(database, session, kind):
    gone, changed = stored(session, kind(id=1), kind(id=2))
    database.do("delete from savings", "delete from accounts")
    fence(session)
    assert (gone.id, gone.balance) == (1, 100)
    assert session.get(kind, 1) is None
    changed.balance -= 10
    with pytest.raises(StaleDataError):
        session.commit()


@on("sqlite")
def test_row_that_is_inserted_again_is_reread(database, session):
    (seat,) = stored(session, Seat(line="a", number=1))
    database.do("delete from seats")
    fence(session)
    session.commit()
    database.do("insert into seats values ('a', 1, 5, null)")
    fence(session)
    assert seat.price == 5


@on("sqlite")
def test_concrete_subclass(database, session):
    class Fleet(DeclarativeBase):
        pass

    class Car(ConcreteBase, Fleet):
        __tablename__ = "cars"
        __mapper_args__: ClassVar[Any] = {"polymorphic_identity": "car", "concrete": True}
        id: Mapped[int] = mapped_column(primary_key=True)
        miles: Mapped[int]

    class Van(Car):
        __tablename__ = "vans"
        __mapper_args__: ClassVar[Any] = {"polymorphic_identity": "van", "concrete": True}
        id: Mapped[int] = mapped_column(primary_key=True)
        miles: Mapped[int] = mapped_column()

    Fleet.metadata.create_all(session.bind)
    car, van = stored(session, Car(id=1, miles=0), Van(id=1, miles=0))
    database.do("update cars set miles = 1", "update vans set miles = 2")
    fence(session)
    assert (car.miles, van.miles) == (1, 2)


@on("sqlite")
def test_version_counter_still_reports_the_conflict(database, session):
    (page,) = stored(session, Page(id=1))
    database.do("update pages set size = 5, version = 2")
    fence(session)
    assert (page.size, page.version) == (5, 1)
    page.size += 1
    with pytest.raises(StaleDataError):
        session.commit()


def test_values_keep_the_form_that_the_program_has_assigned(database, session):
    if database.kind == "postgres":
        execute(session, "set timezone = 'UTC'")
    seen = datetime(2027, 1, 2, 3, 4, 5, 678_000, UTC)
    (account,) = stored(session, Account(id=1, seen=seen, price=19.999, plan="FREE"))
    fence(session)
    assert (account.seen, account.price * 2.0, account.plan) == (seen, 40, "FREE")
    session.commit()
    database.do("update accounts set seen = '2027-01-02 03:04:07.000000'")
    fence(session)
    assert account.seen.second == 7


@on("sqlite")
def test_key_in_another_form_than_the_stored_one(database, session):
    accounts = stored(session, Account(id="1"), Account(id="2"))
    database.do("update accounts set cents = id")
    fence(session)
    assert [account.balance for account in accounts] == [1, 2]


@on("sqlite")
def test_session_on_the_fenced_connection_is_reread(database, engine):
    with engine.connect() as connection, Session(connection, expire_on_commit=False) as session:
        (account,) = stored(session, Account(id=1))
        database.do("update accounts set cents = 90")
        fence(connection)
        assert account.balance == 90


@on("sqlite")
def test_other_databases_and_other_sessions_are_left_alone(database, engine, session):
    (account,) = stored(session, Account(id=1))
    elsewhere = create_engine("sqlite://")
    Base.metadata.create_all(elsewhere)
    database.do("update accounts set cents = 90", "insert into pages values (1, 5, 1)")
    with Session(engine, binds={Page: elsewhere}, expire_on_commit=False) as other:
        (page,) = stored(other, Page(id=1))
        fence(other)
        assert (page.size, account.balance) == (0, 100)
    elsewhere.dispose()


@on("sqlite")
def test_rows_are_read_in_batches_and_expired_ones_not_at_all(
    database, session, queries, monkeypatch
):
    monkeypatch.setattr(stored_rows, "BATCH_SIZE", 2)
    monkeypatch.setattr(kept_objects, "MAX_KEPT", 1)
    accounts = stored(session, *(Account(id=n) for n in range(5)))
    session.expire_on_commit = True
    database.do("update accounts set cents = id")
    fence(session)
    fence(session)
    assert ([each.balance for each in accounts], len(queries)) == ([0, 1, 2, 3, 4], 2 * 3)
    session.commit()
    fence(session)
    assert len(queries) == 2 * 3


@on("sqlite")
def test_column_that_a_new_object_has_omitted_is_reread(database, session):
    (seat,) = stored(session, Seat(line="a", number=1))
    database.do("update seats set account = 7")
    fence(session)
    assert seat.account == 7


@pytest.fixture
def low_limit(monkeypatch):
    monkeypatch.setattr(kept_objects, "MAX_KEPT", 2)
    monkeypatch.setattr(kept_objects, "_warned", WeakSet())


@pytest.fixture
def skipped(session, low_limit):
    """Provide an object that the next fence skips."""
    accounts = stored(session, *(Account(id=n, avatar=Avatar()) for n in range(3)))
    session.info["accounts"] = accounts  # the session refers to them only weakly
    fence(session)
    session.commit()
    return accounts[0]


def sessions_on(*kinds):
    return through(*(f"{kind} {mode}session" for kind in kinds for mode in ("", "async ")))


@on("sqlite")
def test_many_kept_objects_are_reread_in_one_transaction(database, session, low_limit, caplog):
    accounts = []
    for n in range(5):
        accounts += stored(session, Account(id=n))
        database.do(f"update accounts set cents = {n}")
        fence(session)
    assert [each.balance for each in accounts] == [2, 2, 2, 3, 4]
    (warning,) = caplog.messages
    assert "more than 2 objects of Account" in warning


@on("postgres")
def test_second_fence_of_that_transaction_rereads_them_again(database, session, low_limit):
    accounts = stored(session, *(Account(id=n) for n in range(3)))
    fence(session)
    database.do("update accounts set cents = 90")
    sql.fence(session, name="inner", token=1)
    assert [each.balance for each in accounts] == [90, 90, 90]


@sessions_on("postgres", "mysql", "sqlite")
def test_flush_of_a_skipped_object_loses_no_update(database, variant, engine, low_limit):
    async def work(db):
        session = db.connection
        getattr(session, "sync_session", session).expire_on_commit = False
        session.add_all(accounts := [Account(id=n) for n in range(3)])
        await finish(session.commit())
        for account in accounts[:2]:
            await db.call("fence", name="accounts", token=1)
            account.balance -= 1
            await finish(session.commit())
        database.do("update accounts set cents = 90 where id = 2")
        await db.call("fence", name="accounts", token=1)
        accounts[2].balance -= 1
        for _ in range(2):
            with pytest.raises(Misused, match=r"Account.balance of the row \(2,\)") as caught:
                await finish(session.commit())
        assert caught.value.fields["reason"] == "stale"
        await finish(session.rollback())

    run(database, variant, work)
    assert database.do("select cents from accounts order by id") == [(99,), (99,), (90,)]


@on("sqlite")
def test_relationship_of_a_skipped_object_loses_no_update(database, session, low_limit):
    driver, _ = stored(session, Account(id=1), Account(id=2))
    rides = stored(session, *(Ride(id=n, driver_id=None) for n in range(3)))
    fence(session)
    session.commit()
    database.do("update rides set driver_id = 2 where id = 1")
    fence(session)
    rides[0].driver = driver
    session.flush()
    rides[0].driver = None
    session.flush()
    rides[1].driver = driver
    with pytest.raises(Misused, match=r"Ride\.driver_id"):
        session.flush()


@on("sqlite")
@pytest.mark.parametrize("is_new", [False, True])
def test_collection_with_a_skipped_object_loses_no_update(database, session, low_limit, is_new):
    own, _ = stored(session, Tour(id=1), Tour(id=2))
    rides = stored(session, *(Ride(id=n, tour_id=None) for n in range(3)))
    fence(session)
    session.commit()
    database.do("update rides set tour_id = 2 where id = 1")
    fence(session)
    own.rides.append(rides[0])
    session.flush()
    if is_new:
        session.add(Tour(id=3, rides=[rides[1]]))
    else:
        own.rides.append(rides[1])
    with pytest.raises(Misused, match=r"Ride\.tour_id"):
        session.flush()


def after_another_flush(session, account):
    account.visits += 1
    session.flush()
    account.balance -= 1


STALE_CHANGES = {
    "same value": lambda _, account: setattr(account, "balance", 100),
    "former null": lambda _, account: setattr(account, "price", 1),
    "in place": lambda _, account: account.options.update(b=2),
    "second flush": after_another_flush,
}
RIVAL = """update accounts set cents = 90, price = 2, options = '{"a": 1}'"""


@on("sqlite")
@pytest.mark.parametrize("change", STALE_CHANGES.values(), ids=STALE_CHANGES)
def test_each_way_to_overwrite_is_rejected(database, session, skipped, change):
    fence(session)
    session.refresh(skipped)  # replaces the JSON value that this fence has copied
    session.commit()
    database.do(RIVAL)
    fence(session)
    change(session, skipped)
    with pytest.raises(Misused, match="would overwrite"):
        session.commit()


def after_a_refresh(session, account):
    session.refresh(account)
    account.balance -= 1
    account.options["b"] = 2


def twice(session, account):
    session.refresh(account)
    for price in Decimal("1.001"), 3:  # the database rounds the first
        account.price = price
        session.flush()


def after_the_transaction(session, account):
    session.commit()
    account.balance = 0


CORRECT_CHANGES = {
    "refreshed": after_a_refresh,
    "twice": twice,
    "unfenced": after_the_transaction,
    "other column": lambda _, account: setattr(account, "visits", 1),
    "computed in SQL": lambda _, account: setattr(account, "balance", Account.balance - 1),
    "incomparable": lambda _, account: setattr(account, "avatar", Avatar()),
}


@on("sqlite")
@pytest.mark.parametrize("change", CORRECT_CHANGES.values(), ids=CORRECT_CHANGES)
def test_correct_change_of_a_skipped_object_passes(database, session, skipped, change):
    database.do(RIVAL)
    fence(session)
    assert skipped.balance == 100
    change(session, skipped)
    session.commit()


@on("sqlite")
def test_written_object_is_reread_by_the_next_fence(database, session, skipped):
    fence(session)
    skipped.balance -= 1
    session.commit()
    database.do(RIVAL)
    fence(session)
    assert skipped.balance == 90


@on("sqlite")
def test_own_changes_in_place_are_no_conflict(session, skipped):
    for n in range(4):
        fence(session)
        skipped.options[str(n)] = n
        session.commit()
    assert len(session.scalar(select(Account.options).where(Account.id == 0))) == 4


@sessions_on("postgres", "mariadb", "sqlite")
def test_round_rereads_the_objects_of_its_session(database, variant, session):
    stored(session, Account(id=1))

    async def work(db):
        getattr(db.connection, "sync_session", db.connection).expire_on_commit = False
        account = await finish(db.connection.get(Account, 1))
        await finish(db.connection.commit())
        database.do("update accounts set cents = 90")

        async def debit(_):
            account.balance -= 10

        await poll(db, debit)

    run(database, variant, work)
    assert database.do("select cents from accounts") == [(80,)]
