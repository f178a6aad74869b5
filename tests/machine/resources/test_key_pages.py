"""Reads in pages beside writes: what they show, and how many changes they decode."""

from collections import Counter
from random import Random

import pytest

from raftcoord import commands as c
from raftcoord.commands import KeyBounds, Span
from raftcoord.errors import RevisionForgotten
from raftcoord.machine.keys import change_index, reads
from raftcoord.machine.keys.records import KeyChange, unpack
from raftcoord.shared.incremental import finish
from tests.machine.helpers import copy_of
from tests.machine.resources.keys_helpers import ALL, Keys, decoded, delete

JOBS = Span.of_prefix(b"jobs/")


@pytest.fixture
def keys():
    return Keys()


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr(change_index, "BLOCK_SIZE", 8)
    monkeypatch.setattr(change_index, "MAX_UNINDEXED", 2)


def put_all(keys, prefix, count):
    for first in range(0, count, 100):
        keys.commit(*(c.PutKey(b"%b%04d" % (prefix, first + at), b"v") for at in range(100)))


def count_decoded(keys, monkeypatch):
    """Return version and key → how often that change is decoded from now on."""
    table, counts = keys.machine.key_store.history.table, Counter()
    decode = table._unpack

    def counting(packed) -> KeyChange:
        change = decode(packed)
        counts[change.version, change.key] += 1
        return change

    monkeypatch.setattr(table, "_unpack", counting)
    return counts


def pages(keys, span, position, size):
    while span is not None:
        found = finish(reads.read_span(keys.machine, span, position, size))
        yield decoded(found)
        span = found.rest


def test_all_pages_together_decode_a_change_of_another_prefix_once(keys, monkeypatch):
    monkeypatch.setattr(change_index, "MAX_UNINDEXED", 0)
    put_all(keys, b"jobs/", 200)
    position = keys.machine.key_store.history.end
    put_all(keys, b"before/", 1_500)
    counts = count_decoded(keys, monkeypatch)
    listed = 0
    for number, page in enumerate(pages(keys, JOBS, position, 10)):
        listed += len(page)
        put_all(keys, b"later/%d/" % number, 100)
    assert listed == 200
    assert len(counts) > 3_000
    assert max(counts.values()) == 1


def test_a_page_does_not_restore_the_deleted_keys_of_all_later_pages(keys, monkeypatch):
    monkeypatch.setattr(reads, "ROWS_PER_YIELD", 50)
    put_all(keys, b"jobs/", 2_000)
    position, before = keys.machine.key_store.history.end, keys.values()
    keys.commit(delete(b"jobs/"))
    counts = count_decoded(keys, monkeypatch)
    listed = list(pages(keys, JOBS, position, 50))
    assert max(map(len, listed)) <= 100
    assert [row for page in listed for row in page.items()] == list(before.items())
    assert max(counts.values()) == 2, "once for the index, and once for its entry"


def test_small_reads_of_deleted_keys_share_their_searches(keys):
    """A list of folders seeks each with a small read, and a search passes all later changes."""
    put_all(keys, b"jobs/", 3_000)
    position = keys.machine.key_store.history.end
    keys.commit(delete(b"jobs/"))
    assert len(list(pages(keys, JOBS, position, 32))) <= 3


def test_a_page_decodes_only_the_first_change_of_a_busy_key(keys, monkeypatch):
    keys.put(b"jobs/busy", b"old")
    position = keys.machine.key_store.history.end
    for _ in range(5):
        keys.commit(*[c.PutKey(b"jobs/busy", b"new")] * 100)
    list(pages(keys, JOBS, position, 10))
    counts = count_decoded(keys, monkeypatch)
    assert list(pages(keys, JOBS, position, 10)) == [{b"jobs/busy": b"old"}]
    assert counts.total() == 1


def test_a_read_of_the_recent_past_builds_no_index(keys):
    put_all(keys, b"jobs/", 200)
    version = keys.machine.key_store.version
    keys.put(b"jobs/new")
    assert len(keys.values(version)) == 200
    assert not keys.machine.key_store.change_index._blocks


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("writes_between", [3, 19, 21, 50])
def test_the_index_follows_a_history_that_drops_changes(keys, monkeypatch, writes_between):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 20)
    store, states = keys.machine.key_store, {}
    for number in range(300):
        version = keys.put(b"%d" % (number % 7), b"%d" % number).version
        states[version] = keys.values()
        if number % writes_between == 0:
            oldest = max(store.history.oldest, min(states))
            assert keys.values(oldest) == states[oldest]
            assert len(store.change_index._blocks) <= 4


def test_a_partial_block_starts_again_after_a_gap_of_dropped_changes(keys, monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 150)
    for prefix in (b"a/", b"b/"):
        put_all(keys, prefix, 300)
        version, before = keys.machine.key_store.version, keys.values()
        put_all(keys, prefix + b"later/", 100)
        assert keys.values(version) == before


@pytest.mark.usefixtures("small_blocks")
def test_an_indexed_change_that_was_dropped_fails_the_read(keys, monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 100)
    put_all(keys, b"jobs/", 100)
    steps = reads.read_span(keys.machine, JOBS, 1)
    assert finish(reads.read_span(keys.machine, JOBS, 1)).keys == []
    for _ in range(3):
        next(steps)
    for _ in range(10):
        keys.put(b"other")
    for late in (steps, reads.read_span(keys.machine, Span.of_prefix(b"unchanged/"), 1)):
        with pytest.raises(RevisionForgotten):
            finish(late)


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", range(20))
def test_pages_show_one_version_despite_writes_between_their_steps(keys, monkeypatch, seed):
    monkeypatch.setattr(reads, "ROWS_PER_YIELD", 3)
    random, machine = Random(seed), keys.machine

    def any_key():
        return b"%02d" % random.randrange(60)

    def write():
        key = any_key()
        put = c.PutKey(key, any_key(), ttl=random.choice([0, 0, 30]))
        keys.time += 1
        keys.commit(random.choice([put] * 9 + [delete(key)] * 2 + [delete(key[:1])]))
        if random.random() < 0.02:
            list(machine.become(copy_of(machine)))  # a snapshot from the leader

    def beside_writes(steps):
        try:
            while True:
                next(steps)
                if random.random() < 0.2:
                    write()
        except StopIteration as end:
            return end.value

    states = {}
    for _ in range(80):
        write()
        rows = machine.key_store.rows(ALL, 100)
        states[machine.key_store.history.end] = {key: unpack(rows[key]) for key in rows}
    for position, state in random.sample(list(states.items()), 3):
        rest, listed = ALL, []
        while rest is not None:
            found = beside_writes(reads.read_span(machine, rest, position, random.randint(1, 5)))
            listed += [(key, unpack(found.rows[key])) for key in found.keys]
            rest = found.rest
        assert listed == list(state.items())
