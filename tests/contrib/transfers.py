"""Program that moves money between two databases until it is killed.

    python -m tests.contrib.transfers NODES EAST_DSN WEST_DSN

Prints `begun` before each transfer and `done` after it.
"""

from __future__ import annotations

import random
import sys

import psycopg

from raftcoord.client import Client
from raftcoord.contrib.postgres import transaction
from raftcoord.errors import RaftcoordError


def main(nodes: str, east: str, west: str) -> None:
    """Transfer amounts in an endless loop."""
    with Client(nodes) as client:
        while True:
            try:
                with psycopg.connect(east) as one, psycopg.connect(west) as other:
                    while True:
                        print("begun", flush=True)
                        move(client, one, other)
                        print("done", flush=True)
            except (RaftcoordError, psycopg.Error) as error:
                print("failed", type(error).__name__, flush=True)


def move(client: Client, one: psycopg.Connection, other: psycopg.Connection) -> None:
    """Transfer a random amount between two random accounts."""
    amount, account, to = random.randint(1, 9), random.randint(1, 50), random.randint(1, 50)
    with transaction(client, {"east": one, "west": other}, ttl=2, timeout=5) as begun:
        for connection, sign, row in ((one, -1, account), (other, 1, to)):
            connection.execute("set local lock_timeout = '2s'")
            connection.execute(
                "update accounts set amount = amount + %s where id = %s", [sign * amount, row]
            )
            connection.execute("insert into moves values (%s, %s)", [str(begun.id), amount])


if __name__ == "__main__":
    main(*sys.argv[1:])
