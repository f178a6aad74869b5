"""Two-phase commit through each blocking driver of MySQL, its pools, SQLAlchemy and Django."""

from __future__ import annotations

from importlib import import_module
from typing import Any

import pytest

from raftcoord.client.extensions import request
from raftcoord.contrib.sql import branch, fence, recover, setup, transaction
from raftcoord.contrib.sql.two_phase import joined
from raftcoord.errors import GuardFailed
from tests.contrib.sql.banks import WITHDRAWAL, Bank
from tests.contrib.sql.databases import execute, on, through

# MariaDB keeps a prepared part with its connection, so it has the harder cases.
each_variant = through(
    "mariadb pymysql autocommit",
    "mariadb mysqldb",
    "mariadb mysqlconnector",
    "mariadb mysqlconnector pool",
    "mariadb pymysql connection",
    "mariadb mysqlconnector session",
    "mariadb django",
    "mysql mysqldb session",
    "mysql mysqlconnector pool",
    "mysql django",
)


@each_variant
def test_a_part_commits_or_rolls_back_and_is_recovered(bank: Bank, variant: str) -> None:
    connection = bank.database.connect(variant)
    setup(connection)
    with transaction(bank.client, {"east": connection}) as done:
        fence(connection, name="lock", token=2)
        execute(connection, WITHDRAWAL)
    assert (bank.amount(), done.left, bank.state(done.id)) == (70, [], "finished")
    with pytest.raises(KeyError), transaction(bank.client, {"east": connection}):
        execute(connection, WITHDRAWAL)
        raise KeyError
    # The library, SQLAlchemy or Django reports the caught error.
    with pytest.raises(Exception, match=r"ended inside|invalid savepoint|'atomic' block"):
        with transaction(bank.client, {"east": connection}):
            execute(connection, WITHDRAWAL)
            with pytest.raises(GuardFailed):
                fence(connection, name="lock", token=1)
    assert bank.amount() == 70
    bank.decided()[1].abandon()
    assert [part.outcome for part in recover(bank.client, connection)] == ["committed"]
    assert bank.amount() == 40


def return_and_take(connection: Any, variant: str) -> Any:
    """Close a connection as its user would. Return the next one from its pool, if it has one."""
    words = variant.split()
    name = connection.pool_name if "pool" in words else None
    connection.close()
    if name is not None:
        return import_module("mysql.connector").connect(pool_name=name)
    if "connection" in words:
        return connection.engine.connect()
    return connection if "session" in words or "django" in words else None


@each_variant
def test_a_part_that_is_left_to_recovery_never_enters_a_pool(
    bank: Bank, variant: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_reuse(left: Any) -> Any:
        taken = return_and_take(left, variant) or bank.database.connect(variant)
        with transaction(bank.client, {"east": taken}):
            pass
        return taken

    connection = bank.database.connect(variant)
    begun = bank.leave_undecided(connection)
    connection = check_reuse(connection)
    begun.vote("other")
    assert (bank.recover_released(), bank.amount()) == (["committed"], 70)

    def request_and_interrupt(*arguments: Any) -> None:
        request(*arguments)
        raise KeyboardInterrupt

    begun = bank.client.tcc({"east": None})
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        with branch(bank.client, begun.id, "east", connection):
            execute(connection, WITHDRAWAL)
            patch.setattr(joined, "request", request_and_interrupt)  # it sends the vote
    connection = check_reuse(connection)
    assert (bank.recover_released(), bank.amount()) == (["committed"], 40)
    connection.close()


@through("mariadb mysqldb", "mariadb mysqlconnector", "mysql mysqldb", "mysql mysqlconnector")
def test_a_part_is_released_although_its_user_keeps_the_connection(
    bank: Bank, variant: str
) -> None:
    connection = bank.database.connect(variant)
    bank.leave_undecided(connection).vote("other")
    assert (bank.recover_released(), bank.amount()) == (["committed"], 70)
    with pytest.raises(Exception, match=r"open a new one|gone away|not available"):
        with transaction(bank.client, {"east": connection}):
            pass


@on("mariadb")
def test_an_orm_over_mysql_connectors_pool_does_not_strand_a_part(bank: Bank) -> None:
    """The ORM's way to drop a connection only returns it to that pool, which resets it."""
    engine = bank.database.engine("mysqlconnector", pool_name=bank.database.name, pool_size=1)
    with engine.connect() as connection:
        bank.leave_undecided(connection).vote("other")
    assert (bank.recover_released(), bank.amount()) == (["committed"], 70)
    with engine.connect() as connection, transaction(bank.client, {"east": connection}):
        pass
