"""Sorted keys, deadlines, savepoints and the digest."""

from itertools import pairwise
from random import Random
from weakref import WeakSet

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcoord.machine.store import deadlines as deadlines_module
from raftcoord.machine.store import sorted_keys
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.sorted_keys import SortedKeys
from raftcoord.machine.store.tables import FREED, SCANNED_BYTES, PackedTable, Record, Store, Table


class Item(Record, frozen=True):
    value: int


def chunk_sizes(keys: SortedKeys[int]) -> list[int]:
    """Return the size of each chunk, after checking the index that a search uses to find it."""
    chunks, index = keys._chunks, keys._lasts
    assert index == [chunk[-1] for chunk in chunks if chunk]
    return [len(chunk) for chunk in chunks]


class Blob(Record, frozen=True):
    value: bytes


@pytest.mark.parametrize("size", [1, 100_000, 2 * SCANNED_BYTES])
def test_a_scan_decodes_few_large_records_at_once(size: int) -> None:
    store = Store()
    table = PackedTable(store, "blobs", int, Blob, survives_restore=True)
    count = 300 if size < SCANNED_BYTES else 3
    table.rows = dict.fromkeys(range(count), msgspec.msgpack.encode(Blob(bytes(size))))
    batches = list(table.scan())
    assert [key for keys, _ in batches for key in keys] == list(range(count))
    for keys, records in batches:
        assert len(keys) == len(records) <= max(SCANNED_BYTES // size, 1)


@pytest.mark.parametrize("seed", range(20))
def test_sorted_keys_are_a_sorted_set(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_keys, "CHUNK", 8)
    random = Random(seed)
    keys: SortedKeys[int] = SortedKeys()
    reference: set[int] = set()
    for step in range(800):
        key = random.randrange(150)
        growing = step // 200 % 2 == 0
        present = random.randrange(10) < (8 if growing else 2)
        keys.update([key], [key] if present else [])
        (reference.add if present else reference.discard)(key)
        if step % 5 == 0:
            assert list(keys.after(None)) == sorted(reference)
            assert list(keys.after(key)) == sorted(item for item in reference if item > key)
            assert len(keys) == len(reference)
            assert keys.rank(key) == sum(item < key for item in reference)
            assert list(map(keys.at_rank, range(len(reference)))) == sorted(reference)
            assert 0 not in chunk_sizes(keys)


@pytest.mark.parametrize("count", [0, 1, 7, 8, 9, 500])
def test_sorted_keys_are_filled_by_steps(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """No step sorts all keys: with a million of them the loop would stop for a second."""
    for name, value in {"CHUNK": 8, "RUN": 16, "SAMPLED": 4}.items():
        monkeypatch.setattr(sorted_keys, name, value)
    wanted = list(range(count))
    for shuffled in (wanted, wanted[::-1], Random(count).sample(wanted, count)):
        keys: SortedKeys[int] = SortedKeys()
        sizes = [len(keys) for _ in keys.fill(shuffled)] + [len(keys)]
        assert max(after - before for before, after in pairwise([0, *sizes])) <= 4 * 16
        assert list(keys.after(None)) == wanted
        assert max(chunk_sizes(keys), default=0) <= 8


def drained(deadlines: Deadlines, store: Store) -> list[tuple[int, int]]:
    found = []
    while (entry := deadlines.first()) is not None:
        found.append(entry[:2])
        deadlines.disarm(entry[2])
        store.commit()
        deadlines.compact()
    return found


@given(st.integers(0, 2**32))
def test_deadlines_come_in_order_however_often_they_moved(seed: int) -> None:
    random, store = Random(seed), Store()
    deadlines = Deadlines(store)
    with pytest.MonkeyPatch.context() as patch:
        # Small values keep the heap migration running most of the time.
        patch.setattr(deadlines_module, "SLACK", 2)
        patch.setattr(deadlines_module, "MOVED_PER_PUSH", 1)
        for _ in range(300):
            key = ("lock", random.randrange(40))
            savepoint = store.savepoint()
            if random.randrange(3):
                deadlines.arm(key, random.randrange(50))
            else:
                deadlines.disarm(key)
            if random.randrange(4) == 0:
                store.rollback(savepoint)
            store.commit()
            deadlines.compact()
            assert all(at >= deadlines.not_before for at, _, _ in deadlines.armed.values())
            assert deadlines.first() == min(deadlines.armed.values(), default=None)
        expected = sorted((at, number) for at, number, _ in deadlines.armed.values())
        assert drained(deadlines, store) == expected


def test_deadlines_that_move_for_ever_do_not_pile_up() -> None:
    store = Store()
    deadlines = Deadlines(store)
    for number in range(10):
        deadlines.arm(("session", number), 10**9)
    sizes = []
    for turn in range(20_000):
        deadlines.arm(("session", turn % 7), turn if turn % 2 else 10**9 - turn)
        store.commit()
        deadlines.compact()
        sizes.append(len(deadlines.heap) + len(deadlines._former))
    assert max(sizes) < 3_000
    assert len(deadlines.armed) == 10
    expected = sorted((at, number) for at, number, _ in deadlines.armed.values())
    assert drained(deadlines, store) == expected


def test_count_is_removed_at_zero_and_restored_by_a_rollback() -> None:
    store, counts = Store(), {"a": 1, "b": 1}
    savepoint = store.savepoint()
    for key, amount in [("a", -1), ("a", 5), ("b", -1), ("c", 2)]:
        store.add(counts, key, amount)
    store.rollback(savepoint)
    store.commit()
    assert counts == {"a": 1, "b": 1}
    for key, amount in [("a", -1), ("a", 5), ("b", -1), ("c", 2)]:
        store.add(counts, key, amount)
    store.commit()
    assert counts == {"a": 5, "c": 2}


def test_equal_deadlines_come_in_the_order_of_arming() -> None:
    store = Store()
    deadlines = Deadlines(store)
    for number in (5, 3, 9, 1):
        deadlines.arm(("x", number), 100)
    deadlines.arm(("x", 3), 100)
    keys = []
    while (entry := deadlines.first()) is not None:
        keys.append(entry[2][1])
        deadlines.disarm(entry[2])
    assert keys == [5, 9, 1, 3]


@given(st.integers(0, 2**32))
def test_rollback_restores_rows_order_and_digest(seed: int) -> None:
    random, store = Random(seed), Store()
    table: Table[int, Item] = Table(store, "t", int, Item, survives_restore=False, ordered=True)
    index: dict[int, int] = {}

    def change() -> None:
        key = random.randrange(8)
        choice = random.randrange(4)
        if choice == 0 and table.get(key) is not None:
            store.delete(table, key)
        elif choice == 1:
            store.unset(index, key)
        elif choice == 2:
            store.set(index, key, random.randrange(1, 9))
            store.emit("kind", "key", None)
        else:
            store.put(table, key, Item(random.randrange(9)))

    def picture() -> object:
        return (
            list(table.rows.items()),
            list(index.items()),
            store.digest,
            store.clock,
            len(store.events),
        )

    for _ in range(12):
        for _ in range(random.randrange(6)):
            change()
        before, savepoint = picture(), store.savepoint()
        for _ in range(random.randrange(6)):
            change()
        store.clock += 5
        if random.randrange(2):
            store.rollback(savepoint)
            assert picture() == before
        if random.randrange(2):
            store.commit()
            assert None not in table.rows.values()
            assert None not in index.values()
            assert table.order is not None
            assert list(table.order.after(None)) == sorted(table.rows)


def test_the_digest_sees_every_change() -> None:
    seen = set()
    for changes in (
        [(1, 5)],
        [(1, 6)],
        [(2, 5)],
        [(1, 5), (1, None)],
        [(1, 5), (1, 5)],
        [(1, 5), (2, 5)],
        [(2, 5), (1, 5)],
    ):
        store = Store()
        table: Table[int, Item] = Table(store, "t", int, Item, survives_restore=False)
        for key, value in changes:
            if value is None:
                store.delete(table, key)
            else:
                store.put(table, key, Item(value))
        seen.add(store.digest)
    assert len(seen) == 7


def test_the_rows_that_a_large_entry_replaces_are_freed_over_several_commits() -> None:
    class Row:
        pass

    store, index = Store(), {}
    alive: WeakSet[Row] = WeakSet()
    for _ in range(3 * FREED + 1):
        store.set(index, "key", Row())
        alive.add(index["key"])
    counts = []
    for _ in range(4):
        store.commit()
        counts.append(len(alive))
    assert counts == [2 * FREED + 2, FREED + 2, 2, 1]
