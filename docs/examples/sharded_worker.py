"""Workers that divide shards evenly among themselves, and commit each batch of a shard once.

Call `work` in any number of processes. When a worker joins or leaves, a shard moves only after its
task has returned. If a worker dies or stalls, its shards move after TTL seconds.

    raftcoord local up --detach
    python sharded_worker.py

To test the worker while processes freeze and nodes die:

    raftcoord local chaos --check "python sharded_worker.py check" -- python sharded_worker.py work
"""

import multiprocessing
import os
import socket
import sqlite3
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path

from raftcoord.client import Client, Partition, Unavailable
from raftcoord.contrib import sql

RING = "examples/workers"
SHARDS = [f"shard-{number}" for number in range(6)]
TTL = 3  # seconds until a silent worker loses its shards; use 15 or more in production
DATABASE = Path("shards.db")


def connect(database: Path) -> sqlite3.Connection:
    db = sqlite3.connect(database, timeout=30)
    db.execute("create table if not exists batches (shard, number, worker)")
    return db


def consume(database: Path, worker: str, shard: Partition) -> None:
    """Process a shard's batches in order, until the shard is revoked.

    A stalled worker still writes after its shard has moved. The fence rejects that write, provided
    that the next worker has also fenced its read. The client logs the resulting `GuardFailed`.
    """
    with closing(connect(database)) as db:
        while not shard.revoked.is_set():
            with db:
                sql.fence(db, shard)
                query = "select count(*) from batches where shard = ?"
                (number,) = db.execute(query, [shard.id]).fetchone()
            time.sleep(0.3)  # stands for the work, during which no transaction is open
            with db:
                sql.fence(db, shard)
                db.execute("insert into batches values (?, ?, ?)", [shard.id, number, worker])


def work(database: Path, name: str) -> None:
    """Process this worker's shards until SIGTERM, or until another worker joins under its name."""
    with Client() as client:
        ring = client.ring(RING)
        ring.configure(partitions=SHARDS, handoff=True)
        with ring.join(name, ttl=TTL, run=partial(consume, database, name)) as member:
            member.lost.wait()


# The demonstration: three processes join, one leaves, and one dies.


def check(database: Path) -> None:
    """Exit with an error unless each shard has batches, and none was committed twice."""
    with closing(connect(database)) as db:
        batches = Counter(db.execute("select shard, number from batches"))
    if repeated := [batch for batch, commits in batches.items() if commits > 1]:
        sys.exit(f"batches that were committed twice: {repeated}")
    if idle := set(SHARDS) - {shard for shard, _ in batches}:
        sys.exit(f"shards without a batch: {sorted(idle)}")
    print(f"each of {len(batches)} batches was committed once")


def demonstrate(client: Client, database: Path) -> None:
    ring = client.ring(RING)
    ring.configure(partitions=SHARDS, handoff=True)
    running: dict[str, BaseProcess] = {}

    def report(event: str) -> None:
        """Wait until each shard's latest batch is by its owner, and print the shares."""
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            assert all(process.is_alive() for process in running.values())
            with closing(connect(database)) as db:
                latest = dict(db.execute("select shard, worker from batches order by number"))
            if ring.members().keys() == running.keys() and latest == ring.get_many(SHARDS):
                shares = dict(sorted(Counter(latest.values()).items()))
                print(f"{event}: shards per worker {shares}")
                return
            time.sleep(0.05)
        raise TimeoutError(f"the shards have not moved 30 seconds after {event}")

    for name in "ABC":
        spawn = multiprocessing.get_context("spawn")
        running[name] = spawn.Process(target=work, args=(database, name), daemon=True)
        running[name].start()
        report(f"{name} joins")
    running.pop("A").terminate()
    report("A leaves")
    running.pop("B").kill()
    report("B is killed")
    running["C"].terminate()
    running["C"].join()
    check(database)


def main() -> None:
    match sys.argv[1:]:
        case []:
            with Client(retry_timeout=5) as client, tempfile.TemporaryDirectory() as folder:
                demonstrate(client, Path(folder) / DATABASE)
        case ["work"]:
            work(DATABASE, f"{socket.gethostname()}-{os.getpid()}")
        case ["check"]:
            check(DATABASE)
        case _:
            sys.exit("usage: python sharded_worker.py [work | check]")


if __name__ == "__main__":
    try:
        main()
    except Unavailable:
        sys.exit("No cluster responds. Start one with `raftcoord local up`.")
