"""Two-phase commit with acknowledgements: a transfer between two SQLite files.

Each `Account` is a participant. It records a transaction before it votes, and marks the record only
after it has acknowledged the decision. `settle` can therefore finish any interrupted transaction.
For PostgreSQL and MySQL, `raftcoord.contrib.sql.transaction` does all this for you.

    raftcoord local up --detach
    python two_phase_commit.py
"""

import logging
import multiprocessing
import os
import sqlite3
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

from raftcoord.client import (
    Client,
    Forgotten,
    OutcomeLost,
    RaftcoordError,
    Transaction,
    Unavailable,
    UnknownTransaction,
)

SCHEMA = """create table if not exists entries (
    id integer primary key, amount integer not null, decision text, acknowledged integer default 0
)"""
PREPARE = """insert into entries (id, amount) select :id, :amount where :amount + (
    select total(amount) from entries where decision = 'commit' or (decision is null and amount < 0)
) >= 0"""


class InsufficientFunds(Exception):
    """Refusal to prepare a withdrawal."""


class Account:
    """A participant with a database of its own, in which each statement commits by itself."""

    def __init__(self, path: Path) -> None:
        self.name = path.stem
        self.db = sqlite3.connect(path, isolation_level=None)
        # By default, a power loss can undo the last commit, and with it a promise to the cluster.
        self.db.execute("pragma synchronous = extra")
        self.db.execute(SCHEMA)

    def balance(self) -> int:
        query = "select total(amount) from entries where decision = 'commit'"
        return int(self.db.execute(query).fetchone()[0])

    def prepare(self, number: int, amount: int) -> None:
        """Store a change so that its commit cannot fail: a withdrawal reserves its amount."""
        if not self.db.execute(PREPARE, {"id": number, "amount": amount}).rowcount:
            raise InsufficientFunds(f"{self.name} cannot pay {-amount}")

    def unsettled(self) -> list[int]:
        return [row[0] for row in self.db.execute("select id from entries where not acknowledged")]

    def settle(self, client: Client, number: int) -> None:
        """Wait for the decision, apply it and acknowledge it. Repeating this is safe."""
        transaction = client.attach(number)
        try:
            decision = transaction.wait()
        except Forgotten:  # the cluster keeps a commit until every participant has applied it
            decision = "abort"
        apply = "update entries set decision = ? where id = ? and decision is null"
        self.db.execute(apply, (decision, number))
        with suppress(Forgotten):
            transaction.acknowledge(self.name)
        self.db.execute("update entries set acknowledged = 1 where id = ?", (number,))


def transfer(client: Client, source: Account, target: Account, amount: int, ttl: int = 15) -> None:
    """Change both accounts or neither. If this process dies, abort after `ttl` seconds.

    The block commits at its end, and aborts if it raises. After `OutcomeUnknown`, the transfer may
    have committed: a retry could pay twice.
    """
    prepared = []
    try:
        with client.transaction([source.name, target.name], ttl=ttl) as transaction:
            for account, change in ((target, amount), (source, -amount)):
                account.prepare(transaction.id, change)
                prepared.append(account)
                transaction.vote(account.name)
    finally:
        for account in prepared:
            # An error here would make a committed transfer look failed. `recover` finishes it.
            with suppress(RaftcoordError, sqlite3.Error):
                account.settle(client, transaction.id)


def recover(client: Client, account: Account) -> None:
    """Finish the transactions that a crash or an outage has interrupted. Call it regularly."""
    for number in account.unsettled():
        try:
            account.settle(client, number)
        except (OutcomeLost, UnknownTransaction) as error:  # the cluster was restored or replaced
            logging.getLogger(__name__).error("settle entry %d by hand: %s", number, error)


# The demonstration: a commit, an abort, and a crash on each side of the decision.


def crash_in_transfer(folder: Path, is_decided: bool) -> None:
    """Begin a transfer, and die after its decision, or else before its first vote."""
    source, target = Account(folder / "checking.db"), Account(folder / "savings.db")
    # The ttl must outlast a commit on a slow machine. An abort only gets faster with a short one.
    owner, method, ttl = (source, "settle", 5) if is_decided else (Transaction, "vote", 2)
    with Client() as client, patch.object(owner, method, lambda *_: os._exit(1)):
        transfer(client, source, target, 10, ttl)


def demonstrate(client: Client, folder: Path) -> None:
    checking, savings = Account(folder / "checking.db"), Account(folder / "savings.db")
    checking.db.execute("insert into entries values (0, 100, 'commit', 1)")

    def check(event: str, *expected: int) -> None:
        print(f"{event}: checking {checking.balance()}, savings {savings.balance()}")
        assert (checking.balance(), savings.balance()) == expected

    transfer(client, checking, savings, 30)
    check("a transfer of 30 commits", 70, 30)
    with suppress(InsufficientFunds):
        transfer(client, checking, savings, 500)
    check("a transfer of 500 aborts", 70, 30)

    for is_decided, event, *expected in (
        (True, "a process dies after the decision, and recovery commits", 60, 40),
        (False, "a process dies before the decision, and recovery rolls back", 60, 40),
    ):
        spawn = multiprocessing.get_context("spawn")
        process = spawn.Process(target=crash_in_transfer, args=(folder, is_decided))
        process.start()
        process.join()
        assert checking.unsettled() or savings.unsettled()
        recover(client, checking)
        recover(client, savings)
        check(event, *expected)

    for (number,) in savings.db.execute("select id from entries"):
        assert client.attach(number).wait(0, until="finished")
    print("no transaction awaits an acknowledgement")


if __name__ == "__main__":
    try:
        with Client(retry_timeout=5) as client, tempfile.TemporaryDirectory() as folder:
            demonstrate(client, Path(folder))
    except Unavailable:
        sys.exit("No cluster responds. Start one with `raftcoord local up`.")
