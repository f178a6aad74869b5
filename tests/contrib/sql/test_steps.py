"""A step's work and its record commit together, exactly once."""

import itertools
import time
from contextlib import suppress
from functools import partial

import pytest
from msgspec.structs import replace

from raftcoord.client import Malformed, Misused
from raftcoord.contrib import sql
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.programs import (
    AUTOCOMMIT,
    CONFIRM,
    DO,
    MAIL,
    SERVERS,
    UNDO,
    VARIANTS,
    apply,
    count_rows,
    effects,
    finish,
    insert,
    isolate,
    run,
)

pytestmark = pytest.mark.usefixtures("tables")
LEVELS = "read committed", "repeatable read", "serializable"


async def request(db, message=DO, *, refuses=False):
    async with db.step(message) as step:
        await db.work("undo" if step.undo else "do" if step.do else "unconditional")
        await db.call("send", MAIL)
        if refuses:
            step.refuse("sold out")
        step.result = "ä"
    return step.response.status, step.response.body


@through(*VARIANTS, *AUTOCOMMIT)
def test_each_request_takes_effect_once(database, variant):
    async def work(db):
        with pytest.raises(KeyError):
            async with db.step() as step:
                await db.work("failed")
                raise KeyError
        with pytest.raises(Misused, match="has not committed"):
            _ = step.response
        refusals = [await request(db, replace(DO, uid="2"), refuses=each) for each in (True, False)]
        return refusals + [await request(db, message) for message in (DO, DO, UNDO, UNDO, DO)]

    result = rb'"\u00e4"'
    expected = [(409, b'"sold out"')] * 2 + [(200, result)] * 4 + [(409, result)]
    assert run(database, variant, work) == expected
    assert (effects(database), count_rows(database, "outbox")) == (["do", "undo"], 2)


def test_every_order_of_do_and_undo(database):
    db, expected = database.connect(), []
    for number, order in enumerate(itertools.product((DO, UNDO), repeat=4)):
        for at, message in enumerate(order):
            response = apply(db, replace(message, uid=str(number), meta={"label": f"{number} "}))
            assert response.status == (409 if message is DO and UNDO in order[:at] else 200)
        if order[0] is DO:
            expected += [f"{number} do", f"{number} undo"] if UNDO in order else [f"{number} do"]
    assert effects(database) == sorted(expected)


def test_a_confirmation_needs_a_reservation(database):
    db = database.connect()
    with pytest.raises(Misused, match=r"confirm .*stock .*transaction 1"):
        apply(db, CONFIRM)
    (body,) = {apply(db, message).body for message in (DO, DO, CONFIRM, CONFIRM, DO)}
    with sql.step(db, DO) as step:
        assert step.result == int(body)
        execute(db, insert("unconditional"))
    assert effects(database) == ["confirm", "do"]


def test_a_refusal_is_rolled_back_and_repeated(database):
    db = database.connect()
    with sql.step(db, DO) as step, suppress(Exception):
        execute(db, insert("do"))
        with pytest.raises(Exception, match="missing"):
            execute(db, "select missing from effects")
        step.refuse("\0ä")
    for response in (step.response, apply(db, DO)):
        assert (response.status, response.body) == (409, rb'"\u0000\u00e4"')
    assert (apply(db, UNDO).status, effects(database)) == (200, [])
    with pytest.raises(Misused, match="cannot be refused"):
        apply(db, replace(CONFIRM, ask=None, uid="2", meta={"refuses": True}))


def test_only_outbox_keys_identify_a_message(database):
    db = database.connect()
    for key, uid in itertools.product(("raftcoord/outbox/1", "daily"), "aab"):
        apply(db, replace(CONFIRM, ask=None, key=key, uid=uid, meta={"label": f"{key} "}))
    assert effects(database) == ["daily do", "daily do", "raftcoord/outbox/1 do"]


def test_similar_names_are_different_steps(database):
    db, names = database.connect(), ("resume", "Resume", "résumé", "resume ", "🙂", "🙃")
    for name in names * 2:
        apply(db, replace(DO, participant=name))
        apply(db, replace(DO, uid=name))
    assert effects(database) == ["do"] * 2 * len(names)


@on("mysql", "mariadb", "sqlite")
def test_a_long_key_is_rejected_instead_of_truncated(database):
    db = database.connect()
    for last in "ab":
        apply(db, replace(DO, uid="a" * 511 + last))
    with pytest.raises(Malformed, match="longer than 512 bytes"):
        apply(db, replace(DO, uid="ä" * 257))
    assert effects(database) == ["do", "do"]


def test_a_large_result_is_kept_for_repeats_and_the_undo(database):
    db, result = database.connect(), "ä" * 100_000
    with sql.step(db, DO) as first:
        first.result = result
    with sql.step(db, DO) as repeat:
        assert not repeat.do
    assert (repeat.response.status, repeat.response.body) == (200, first.response.body)
    with sql.step(db, UNDO) as step:
        assert (step.undo, step.result) == (True, result)


@pytest.mark.parametrize(
    ("database", "level"),
    [*itertools.product(SERVERS, LEVELS), ("sqlite", "serializable")],
    indirect=["database"],
)
def test_concurrent_requests(database, rivals, level):
    """Except on MySQL, the first round also competes to create the table."""

    def respond(message, db, during=lambda: None):
        isolate(database, db, level)
        return apply(db, message, during).body

    def overlap(name, *messages):
        def during():
            waiting.extend(rivals.start(partial(respond, message)) for message in others)

        waiting = []
        first, *others = (replace(each, uid=name, meta={"label": name}) for each in messages)
        assert {respond(first, database.connect(), during)} == {each.result() for each in waiting}

    overlap("a ", DO, DO, DO)
    overlap("b ", DO, UNDO, DO, UNDO)
    overlap("c ", UNDO, DO)
    assert effects(database) == ["a do", "b do", "b undo"]


@through(*SERVERS, "sqlite", "mysql django", "mariadb session", "mariadb autocommit")
def test_one_of_three_duplicates_works_after_the_first_rolls_back(database, variant, rivals):
    """In InnoDB, the duplicates then deadlock."""
    apply(database.connect(), replace(UNDO, uid="creates the table"))
    with suppress(KeyError), sql.step(database.connect(), DO):
        waiting = [rivals.start(apply, variant) for _ in range(3)]
        raise KeyError
    assert len({each.result().body for each in waiting}) == 1
    assert effects(database) == ["do"]


@on(*SERVERS)
def test_different_requests_do_not_wait_for_each_other(database):
    first, second = database.connect(), database.connect()
    apply(first, replace(UNDO, uid="creates the table"))
    apply(first, DO, lambda: apply(second, replace(DO, uid="1-b", expires_in=5.0)))
    assert effects(database) == ["do", "do"]


def test_a_wait_ends_with_the_timeout_of_the_transaction(database):
    first, second = database.connect(), database.connect()
    apply(first, replace(UNDO, uid="creates the table"))
    began = time.monotonic()
    with sql.step(first, DO), pytest.raises(Exception, match=r"timeout|database is locked"):
        apply(second, replace(DO, expires_in=0.01))
    assert time.monotonic() - began < 30  # the connections' own limits are 50 s or more
    assert (apply(second, DO).status, effects(database)) == (200, [])


@pytest.mark.parametrize("fault", ["closed", "early", "no JSON"])
def test_a_failed_block_has_no_response(database, fault):
    db = database.connect()
    with pytest.raises((db.Error, Misused, Malformed)), sql.step(db, DO) as step:
        execute(db, insert("failed"))
        match fault:
            case "closed":
                db.close()
            case "early":
                _ = step.response
            case "no JSON":
                step.result = object()
    with pytest.raises(Misused, match="has not committed"):
        _ = step.response
    assert (apply(database.connect("autocommit")).status, effects(database)) == (200, ["do"])


@through(
    *(each for each in (*VARIANTS, *AUTOCOMMIT) if each.startswith("postgres")),
    *(f"{kind} {each}" for kind in ("mysql", "sqlite") for each in ("", "autocommit", "django")),
    *("mariadb session", "mariadb async session", "sqlite session", "sqlite async"),
)
def test_a_block_that_rolls_back_in_sql_is_repeated(database, variant):
    async def fail(db):
        with pytest.raises(Exception, match=r"(?i)transaction|savepoint"):
            async with db.step() as step:
                await db.work("failed")
                with suppress(Exception):
                    await db.execute("rollback")
        with pytest.raises(Misused, match="has not committed"):
            _ = step.response

    run(database, variant, fail)
    assert (run(database, variant, request)[0], effects(database)) == (200, ["do"])


@through(*SERVERS, "mysql session", "mariadb django", "mariadb autocommit")
def test_work_committed_by_sql_is_not_repeated(database, variant):
    """SQLite rejects the commit instead."""
    db = database.connect(variant)
    with pytest.raises(Exception, match=r"(?i)was ended|savepoint"):
        apply(db, DO, lambda: execute(db, "commit"))
    with pytest.raises(Misused, match="check its work"):
        apply(db, DO)
    assert effects(database) == ["do"]


@through(
    *(f"postgres {each}" for each in ("psycopg2 session", "async session")),
    *(f"postgres {each} autocommit" for each in ("psycopg2 session", "async session")),
    *("mysql session", "mariadb async session", "mariadb session autocommit"),
    *("sqlite session", "sqlite async session"),
)
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_session_cannot_end_the_transaction(database, variant, ending):
    async def end(db):
        async with db.step():
            await db.work("early")
            await finish(getattr(db.connection, ending)())
            await db.work("late")

    with pytest.raises(Misused, match="do not commit or roll back"):
        run(database, variant, end)
    assert (run(database, variant, request)[0], effects(database)) == (200, ["do"])


@through(*VARIANTS)
def test_a_busy_connection_is_rejected_and_keeps_its_work(database, variant):
    async def work(db):
        async with db.transaction():
            await db.work("earlier")
            with pytest.raises(Misused) as caught:
                await request(db)
            assert (caught.value.fields["reason"], effects(database)) == ("in-transaction", [])

    run(database, variant, work)
    assert effects(database) == ["earlier"]
