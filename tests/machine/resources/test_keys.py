"""Keys: commits, lifetimes, the history, limits and restores."""

from itertools import pairwise
from random import Random

import pytest

from raftcoord import commands as c
from raftcoord.commands import KeyBounds, SessionBounds, Span
from raftcoord.errors import (
    GuardFailed,
    LimitReached,
    NotACounter,
    RevisionForgotten,
    SessionGone,
    UnknownKey,
)
from raftcoord.machine import execution
from raftcoord.machine.keys import history, reads
from raftcoord.machine.keys.keys import DELETED_PER_YIELD
from raftcoord.machine.successor import LEAP
from raftcoord.shared.incremental import finish
from tests.machine.compatibility.replay import owner_of_bound
from tests.machine.helpers import check_indexes, copy_of, packed
from tests.machine.resources.helpers import HOUR, MIB
from tests.machine.resources.keys_helpers import ALL, Keys, decoded, delete
from tests.machine.slices_helpers import entry_of, pauses
from tests.machine.store.helpers import successor_of


@pytest.fixture
def keys():
    cluster = Keys()
    yield cluster
    check_indexes(cluster.machine)
    assert not cluster.machine.alarms


@pytest.mark.parametrize(
    ("start", "end", "prefix"),
    [
        (b"/a/", b"/a0", b"/a/"),
        (b"/a/", b"/a1", b"/a"),
        (b"/a/x", b"/a0", b"/a/"),
        (b"/a/", b"/a0\0", b"/a"),
        (b"a", b"a\0", b"a"),
        (b"a", b"ab", b"a"),
        (b"a\xff", b"b", b"a"),
        (b"a", c.AFTER_ALL_KEYS, b""),
        (b"", c.AFTER_ALL_KEYS, b""),
    ],
)
def test_the_prefix_of_a_span_covers_all_its_keys(start, end, prefix):
    assert Span(start, end).prefix() == prefix


def test_a_stale_holder_cannot_write_even_without_a_successor(keys):
    token = keys.call(c.AcquireLock("import", "a", ttl=1_000)).token
    guards = (c.Guard("import", token),)
    assert keys.commit(c.PutKey(b"offset", b"1"), guards=guards).counts == (1,)
    keys.time += 1_000
    assert isinstance(keys.commit(c.PutKey(b"offset", b"2"), guards=guards), GuardFailed)
    keys.call(c.AcquireLock("import", "a", ttl=1_000))
    assert isinstance(keys.commit(delete(b""), guards=guards), GuardFailed)
    assert keys.values() == {b"offset": b"1"}


def test_a_guard_on_a_ring_key_needs_its_owner(keys):
    keys.call(c.JoinRing("shards", "a"))
    for member, outcome in (("a", c.KeysCommitted), ("b", GuardFailed)):
        guard = c.Guard(ring="shards", key="7", member=member)
        assert isinstance(keys.commit(c.PutKey(b"7", b""), guards=(guard,)), outcome)


def test_nested_conditions_see_the_state_before_the_commit(keys):
    is_absent = c.Comparison(Span.of_key(b"a"), "version", "=", (0,))
    has_value = c.Comparison(Span.of_key(b"a"), "value", "!=", value=b"x")
    inner = c.Choice((is_absent, has_value), (c.PutKey(b"then", b""),), (c.PutKey(b"else", b""),))
    reply = keys.commit(c.Choice((is_absent,), (c.PutKey(b"a", b"1"), inner)))
    assert reply.failed == (0, 2)
    assert list(keys.values()) == [b"a", b"else"]


def test_only_a_commit_that_changes_keys_raises_the_version(keys):
    before = keys.put(b"a").version
    assert keys.commit(delete(b"b")).version == before
    assert keys.commit(c.PutKey(b"b", b""), delete(b"a")).version == before + 1


@pytest.mark.parametrize(
    ("last", "error"),
    [
        (c.PutKey(b"z", b"", session=7), SessionGone),
        (c.PutKey(b"z", None), UnknownKey),
        (c.PutKey(b"z", b"", keep_lifetime=True), UnknownKey),
        (c.AddToKey(b"new", 1), NotACounter),
        (c.AddToKey(b"highest", 1), NotACounter),
    ],
)
def test_a_rejected_operation_undoes_the_earlier_ones(keys, last, error):
    keys.put(b"old", session=keys.session())
    version = keys.put(b"highest", b"%d" % (2**63 - 1)).version
    before = keys.values()
    assert isinstance(keys.commit(c.PutKey(b"new", b"x", ttl=5), delete(b"old"), last), error)
    assert (keys.values(), keys.changes(version)) == (before, [])


def test_a_span_has_the_keys_of_its_own_commit_and_batch(keys):
    keys.commit(c.PutKey(b"a/0", b""), c.PutKey(b"a/9", b""))
    commands = [
        c.CommitKeys((c.PutKey(b"a/1", b""), c.DeleteKeys(Span.of_key(b"a/9")))),
        c.CommitKeys((c.PutKey(b"a/2", b""), c.PutKey(b"b", b""), delete(b"a/"))),
    ]
    parts = [c.encode_part(c.Part(seq, command)) for seq, command in enumerate(commands, 100)]
    replies = keys.apply(c.encode_batch("n1", 1, 102, 100, parts)).reply.replies
    assert replies[1].counts == (1, 1, 3)
    assert list(keys.values()) == [b"b"]


def test_a_counter_starts_at_zero_and_keeps_its_first_ttl(keys):
    assert keys.commit(c.AddToKey(b"n", 5, ttl=1_000), c.AddToKey(b"n", -7)).sums == (5, -2)
    keys.time += 999
    assert keys.commit(c.AddToKey(b"n", 1, ttl=1_000)).sums == (-1,)
    keys.time += 1
    assert keys.commit(c.AddToKey(b"n", 1)).sums == (1,)


def test_a_put_replaces_the_ttl(keys):
    for key in (b"ends\xff", b"stays"):
        keys.put(key, ttl=1_000)
    keys.put(b"stays")
    keys.machine, keys.time = copy_of(keys.machine), 1_000
    keys.tick()
    assert list(keys.values()) == [b"stays"]


@pytest.mark.parametrize("expires", [False, True])
def test_keys_end_with_their_session_in_one_version(keys, expires):
    ending, other = keys.session(2_000), keys.session()
    for key in (b"z", b"moved", b"detached", b"a"):
        keys.put(key, session=ending)
    keys.put(b"moved", session=other)
    version = keys.put(b"detached").version
    keys.machine, keys.time = copy_of(keys.machine), 2_000 * expires
    keys.call(c.CloseSession(ending))
    keys.tick()
    assert keys.changes(version) == [(version + 1, b"a"), (version + 1, b"z")]
    assert list(keys.values()) == [b"detached", b"moved"]


def test_a_full_session_can_still_replace_its_keys(keys, monkeypatch):
    monkeypatch.setattr(SessionBounds, "HOLDINGS", 1)
    session = keys.session()
    keys.put(b"a", session=session)
    assert keys.put(b"b", session=session).fields["field"] == "holdings"
    assert keys.put(b"a", b"new", session=session).counts == (1,)


@pytest.mark.parametrize(("bound", "limit"), [("COMMIT_KEYS", 4), ("COMMIT_BYTES", 4_500)])
def test_a_large_deletion_is_rejected_whole_unless_it_has_a_limit(keys, monkeypatch, bound, limit):
    for number in range(5):
        keys.put(b"%d" % number, bytes(1_000))
    monkeypatch.setattr(owner_of_bound(bound), bound, limit)
    everything = c.Comparison(ALL, "version", ">", (0,))
    for operation in (delete(b""), c.Choice((everything,))):
        assert keys.commit(operation).fields["limit"] == limit
    replies = [keys.commit(delete(b"", limit=count)) for count in (100, 1)]
    assert [(reply.counts, reply.more) for reply in replies] == [((4,), True), ((1,), False)]


@pytest.mark.parametrize(("spare", "count"), [(0, 2), (-1, 1)])
def test_a_deletion_may_reach_the_limit_of_bytes_exactly(keys, monkeypatch, spare, count):
    keys.commit(*(c.PutKey(b"%d" % number, bytes(100)) for number in range(3)))
    two = sum(map(len, keys.machine.key_store.rows(ALL, 2).values()))
    monkeypatch.setattr(owner_of_bound("COMMIT_BYTES"), "COMMIT_BYTES", two + spare)
    assert keys.commit(delete(b"", limit=100)).counts == (count,)


def test_a_full_store_accepts_deletions_and_values_of_the_same_size():
    keys, names = Keys(keys=MIB), iter(range(10_000))
    keys.put(b"growing")
    keys.fill(lambda: keys.put(b"%d" % next(names), bytes(10_000)))
    assert keys.put(b"0", b"x" * 10_000).counts == (1,)
    for grown in (c.PutKey(b"growing", bytes(100)), c.PutKey(b"growing", b"v", ttl=HOUR)):
        keys.call(c.SetBudget({"keys": 0}))
        keys.put(b"ballast", bytes(200_000))
        keys.call(c.SetBudget({"keys": MIB}))
        assert isinstance(keys.commit(grown), LimitReached)
    assert keys.commit(delete(b"ballast")).counts == (1,)
    assert keys.commit(delete(b"1")).counts[0] > 1
    assert not isinstance(keys.put(b"new"), LimitReached)


@pytest.mark.parametrize(("bound", "limit"), [("KEY_HISTORY", 40), ("KEY_HISTORY_BYTES", 10_000)])
def test_the_history_drops_its_oldest_changes(keys, monkeypatch, bound, limit):
    monkeypatch.setattr(owner_of_bound(bound), bound, limit)
    states = {keys.put(b"%d" % (n % 7), b"%100d" % n).version: keys.values() for n in range(100)}
    keys.machine = copy_of(keys.machine)
    oldest = keys.machine.key_store.history.oldest
    assert 20 < max(states) - oldest <= 42
    for version in range(oldest, max(states) + 1):
        assert keys.values(version) == states[version]
    with pytest.raises(RevisionForgotten):
        keys.changes(oldest - 1)


def test_a_large_commit_displaces_many_small_changes_over_several_entries(keys, monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY_BYTES", 100_000)
    monkeypatch.setattr(history, "MAX_CHANGES", 100)
    monkeypatch.setattr(execution, "CHANGES_PER_ENTRY", 50)
    for number in range(1_000):
        keys.put(b"%d" % number)
    version = keys.put(b"large", bytes(100_000)).version
    oldest = [0]
    for _ in range(20):
        oldest.append(keys.machine.key_store.history.oldest)
        keys.machine = copy_of(keys.machine)
        keys.tick()
    oldest.append(keys.machine.key_store.history.oldest)
    assert max(later - earlier for earlier, later in pairwise(oldest)) <= 100
    assert oldest[-1] == version - 1
    assert keys.changes(version - 1) == [(version, b"large")]


def test_the_history_keeps_all_of_the_latest_version(keys, monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 2)
    version = keys.commit(*(c.PutKey(b"%d" % number, b"") for number in range(100))).version
    assert len(keys.changes(version - 1)) == 100
    keys.put(b"later")
    with pytest.raises(RevisionForgotten):
        keys.changes(version - 1)


def test_a_read_in_steps_ignores_writes_and_snapshots_in_between(keys, monkeypatch):
    monkeypatch.setattr(reads, "ROWS_PER_YIELD", 2)
    keys.commit(*(c.PutKey(b"%d" % number, b"old") for number in range(10)))
    before = keys.values()
    steps = reads.read_span(keys.machine, ALL, keys.machine.key_store.history.end)
    for number in range(4):
        next(steps)
        keys.commit(delete(b"%d" % (9 - number)), c.PutKey(b"7", b"new"), c.PutKey(b"6x", b"new"))
        list(keys.machine.become(copy_of(keys.machine)))
    assert decoded(finish(steps)) == before


@pytest.mark.parametrize("seed", range(25))
def test_counts_and_partial_reads_show_their_version_despite_writes(keys, monkeypatch, seed):
    monkeypatch.setattr(reads, "ROWS_PER_YIELD", 7)
    random, machine = Random(seed), keys.machine

    def any_key():
        return b"%02d" % random.randrange(40)

    def write():
        key = any_key()
        keys.commit(random.choice([c.PutKey(key, any_key())] * 3 + [delete(key), delete(key, 1)]))

    def between_writes(steps):
        try:
            while True:
                next(steps)
                write()
        except StopIteration as end:
            return end.value

    states = {}
    for _ in range(40):
        write()
        states[machine.key_store.version] = keys.values()
    # Each read adds writes that all later ones must undo, so the cost grows exponentially.
    for version, state in random.sample(list(states.items()), 12):
        position = machine.key_store.history.position_after(version)
        span, count, from_end = Span(any_key(), any_key()), random.randint(1, 4), version % 2 == 0
        wanted = sorted(((key, state[key]) for key in state if key in span), reverse=from_end)
        assert between_writes(reads.count_span(machine, span, position)) == len(wanted)
        steps = reads.read_at_least(machine, span, position, count, from_end=from_end)
        found = between_writes(steps)
        assert len(found.keys) >= min(count, len(wanted))
        read = sorted(decoded(found).items(), reverse=from_end)
        assert read == [one for one in wanted if found.rest is None or one[0] not in found.rest]
        assert read == wanted[: len(read)]


def test_a_deletion_does_not_search_in_the_first_step_of_its_entry(keys, monkeypatch):
    keys.put(b"a/1")
    store, searches = keys.machine.key_store, []
    rows = store.rows
    monkeypatch.setattr(store, "rows", lambda *given: searches.append(given) or rows(*given))
    entry = entry_of(keys.machine, c.CommitKeys((delete(b"a/"),)))
    assert [len(searches) for _ in pauses(keys.machine, entry)][:1] == [0]
    assert len(searches) == 1


@pytest.mark.parametrize(("size", "steps"), [(0, 1), (DELETED_PER_YIELD, 50)])
def test_a_step_of_a_deletion_takes_many_small_keys_or_one_large_key(keys, size, steps):
    def count_pauses(prefix):
        entry = entry_of(keys.machine, c.CommitKeys((delete(prefix),)))
        return len(list(pauses(keys.machine, entry)))

    keys.put(b"one")
    keys.commit(*(c.PutKey(b"a/%d" % number, bytes(size)) for number in range(50)))
    assert count_pauses(b"a/") - count_pauses(b"one") == steps - 1


def test_a_paused_commit_is_invisible(keys):
    keys.commit(*(c.PutKey(b"a/%d" % number, bytes(DELETED_PER_YIELD)) for number in range(5)))
    before, whole = keys.values(), copy_of(keys.machine)
    entry = entry_of(keys.machine, c.CommitKeys((c.PutKey(b"a/x", b""), delete(b"a/"))))
    assert [keys.values() for _ in pauses(keys.machine, entry)].count(before) > 5
    whole.apply(*entry)
    assert packed(keys.machine) == packed(whole)


def test_a_restore_keeps_the_keys_and_their_expiry(keys):
    keys.put(b"kept")
    keys.put(b"timed", ttl=HOUR)
    version = keys.put(b"ephemeral", session=keys.session(), ttl=HOUR).version
    keys.machine = successor_of(keys.machine)
    assert list(keys.values()) == [b"ephemeral", b"kept", b"timed"]
    with pytest.raises(RevisionForgotten):
        keys.changes(version)
    assert keys.changes(version + LEAP - 1) == [], "etcd's clients watch from the current version"
    keys.time = HOUR
    keys.tick()
    assert list(keys.values()) == [b"kept"]
    assert [at - version - LEAP for at, _ in keys.changes(version + LEAP - 1)] == [1, 2]


def test_a_rule_for_keys_needs_level_4():
    def level(kind):
        command = c.PutRole("r", (c.Rule("read", kind),))
        return c.LEVELS.since(command, c.LEVELS.version(command, 3))

    assert (level("locks"), level("keys")) == (2, 4)
