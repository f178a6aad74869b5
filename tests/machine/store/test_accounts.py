"""The counted bytes are close to those that CPython allocates, and snapshots load at any size."""

import gc
import sys
import tracemalloc
from uuid import UUID

import pytest

from raftcoord import commands as c
from raftcoord.commands import KeyBounds
from raftcoord.machine import Machine
from raftcoord.machine.store import snapshot
from raftcoord.machine.store.feed import Feed
from raftcoord.machine.store.tables import Store, Table
from tests.machine.resources.helpers import HOUR, Cluster

RECORDS = 1_200
META = {"host": "web-17.example", "pid": 4711, "tags": ["eu-west", "blue"]}


def acquire(name, owner="worker-1", **options):
    return c.AcquireLock(name, owner, ttl=HOUR, **options)


def keyed_cycle(cluster, number):
    grant = cluster.call(acquire(f"orders/{number:08}"), key=str(UUID(int=2 * number)))
    release = c.ReleaseLock(grant.name, grant.owner, grant.token)
    return cluster.call(release, key=str(UUID(int=2 * number + 1)))


def join(cluster, number, **options):
    address = f"10.0.0.{number % 30}:6379"
    return cluster.call(c.JoinRing(f"cache-{number // 30}", f"w-{number}", 1.0, address, **options))


def join_with_handoff(cluster, number):
    if number % 30 == 0:
        cluster.call(c.PutRing(f"cache-{number // 30}", 8, handoff=True))
    return join(cluster, number, session=cluster.call(c.OpenSession(HOUR)).id)


def join_with_partitions(cluster, number):
    if number == 0:
        cluster.do(c.RaiseLevel(c.LEVELS.highest))
    if number % 30 == 0:
        names = tuple(f"tenant-{number + each}" for each in range(100))
        cluster.call(c.PutRing(f"cache-{number // 30}", partitions=names))
    return join(cluster, number)


def put_key(cluster, number, **lifetime):
    put = c.PutKey(b"services/web/%08d" % number, bytes(40), **lifetime)
    return cluster.call(c.CommitKeys((put,)))


def put_ephemeral_key(cluster, number):
    if number % 600 == 0:
        cluster.session = cluster.call(c.OpenSession(HOUR)).id
    return put_key(cluster, number, session=cluster.session)


CASES = {
    "slots": lambda cluster, n: cluster.call(c.ClaimSlot("webhooks", f"evt_{n:020}", "web", HOUR)),
    "sessions": lambda cluster, n: cluster.call(c.OpenSession(HOUR)),
    "sessions-with-meta": lambda cluster, n: cluster.call(c.OpenSession(HOUR, META)),
    "locks": lambda cluster, n: cluster.call(acquire(f"orders/{n:08}", meta=META)),
    "readers": lambda cluster, n: cluster.call(acquire(f"{n // 10}", f"w-{n}", mode="shared")),
    "waiters": lambda cluster, n: cluster.call(acquire(f"{n // 100}", f"w-{n}", wait=HOUR)),
    "elections": lambda cluster, n: cluster.call(acquire(f"{c.ELECTION_PREFIX}{n:08}", f"w-{n}")),
    "idempotency-keys": keyed_cycle,
    "keys": put_key,
    "keys-with-ttl": lambda cluster, n: put_key(cluster, n, ttl=HOUR),
    "keys-with-session": put_ephemeral_key,
    "rings": lambda cluster, n: cluster.call(c.PutRing(f"cache-{n:08}")),
    "members": join,
    "members-with-handoff": join_with_handoff,
    "members-with-partitions": join_with_partitions,
}


@pytest.mark.parametrize("case", CASES)
def test_counted_bytes_are_within_a_quarter(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Feed, "add", lambda *arguments: None)  # it has a fixed limit of its own
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 1)  # and so has the history of keys
    cluster = Cluster()
    gc.collect()
    blocks = sys.getallocatedblocks()
    tracemalloc.start()
    try:
        for number in range(RECORDS):
            assert isinstance(CASES[case](cluster, number), c.Reply)
        gc.collect()
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    allocated += 8 * (sys.getallocatedblocks() - blocks)  # the mean rounding to 16 bytes
    assert cluster.machine.budget.used == pytest.approx(allocated, rel=0.25)


def test_large_payloads_are_charged_in_steps() -> None:
    cluster, cart = Cluster(), {"lines": [{"id": number} for number in range(5_000)]}
    for _ in range(8):
        cluster.call(c.BeginTransaction(("db",), HOUR, meta=cart))
    store = cluster.machine._store
    assert sum(1 for _ in store.charge_loaded(store.tables["transactions"])) >= 8


def test_snapshot_of_large_rows_loads() -> None:
    class WithBlobs(Machine):
        def __init__(self, *levels) -> None:
            super().__init__(*levels)
            self.blobs = Table(self._store, "blobs", int, bytes, survives_restore=True)

    machine, copy = WithBlobs(), WithBlobs()
    store: Store = machine._store
    blob = bytes(snapshot.FRAME_LIMIT // snapshot.ROWS_PER_FRAME + 1)
    for number in range(snapshot.ROWS_PER_FRAME + 2):
        store.put(machine.blobs, number, blob if number else b"small")
    store.commit()
    copy.restore(machine.pack())
    assert copy.blobs.rows == machine.blobs.rows
    assert copy.budget.used == machine.budget.used
