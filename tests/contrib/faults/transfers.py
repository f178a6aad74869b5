"""Program that moves money between two databases until it is killed.

    python -m tests.contrib.faults.transfers NODES EAST WEST SEED

A database is a DSN of PostgreSQL, or `mysql:` and the path of a socket. Each line of the output is
`begun ID`, `committed ID`, `aborted ID ERROR` or `unknown ID ERROR`. The id is 0 if the transfer
failed before its block.
"""

from __future__ import annotations

import logging
import os
import random
import sys
import time
from contextlib import closing
from typing import Any

import psycopg
import pymysql

from raftcoord.client import Client, Misused
from raftcoord.contrib.sql import transaction
from raftcoord.errors import OutcomeUnknown, RaftcoordError, TransactionDecided

ACCOUNTS = 50
TIMEOUT = 2.0
"""Seconds for one transfer. It is short, so that the parts of a frozen client end soon."""
ERRORS = RaftcoordError, Misused, psycopg.Error, pymysql.Error
"""The errors that a fault may cause. Any other, such as `Damaged`, ends the program."""
RECONNECT_DELAY = 0.1


def connect(database: str) -> Any:
    """Open a connection to a database, which is named as on the command line."""
    if database.startswith("mysql:"):
        socket = database.removeprefix("mysql:")
        return pymysql.connect(unix_socket=socket, user="root", database="test", ssl_disabled=True)
    return psycopg.connect(database)


def main(nodes: str, east: str, west: str, seed: str) -> None:
    """Transfer amounts in an endless loop."""
    logging.disable(logging.WARNING)  # most faults leave a part to recovery, which is logged
    chance = random.Random(seed)
    with Client(nodes) as client:
        while True:
            try:
                with closing(connect(east)) as one, closing(connect(west)) as other:
                    while move(client, one, other, chance):
                        pass
            except ERRORS:
                time.sleep(RECONNECT_DELAY)


def move(client: Client, east: Any, west: Any, chance: random.Random) -> bool:
    """Transfer a random amount between two random accounts. Return whether to keep connected."""
    amount, number = chance.randint(1, 9), 0
    try:
        with transaction(client, {"east": east, "west": west}, ttl=2, timeout=TIMEOUT) as begun:
            number = begun.id
            report("begun", number)
            for connection, change in (east, -amount), (west, amount):
                cursor, account = connection.cursor(), chance.randint(1, ACCOUNTS)
                query = "update accounts set amount = amount + %s where id = %s"
                cursor.execute(query, [change, account])
                cursor.execute("insert into moves values (%s, %s)", [number, amount])
    except ERRORS as error:
        outcome = "unknown" if isinstance(error, OutcomeUnknown) else "aborted"
        report(outcome, number, type(error).__name__)
        return isinstance(error, TransactionDecided)
    report("committed", number)
    return True


def report(*words: object) -> None:
    """Print a line in one write, which a kill cannot split."""
    os.write(sys.stdout.fileno(), f"{' '.join(map(str, words))}\n".encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
