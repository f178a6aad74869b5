"""The history of keys from feature level 5 on: stubs, its limit, and the first version."""

from itertools import pairwise

import pytest

from raftcoord import commands as c
from raftcoord.commands import KeyBounds, Span
from raftcoord.errors import RevisionForgotten
from raftcoord.machine import Machine, budget, execution
from raftcoord.machine.budget import MIN_BUFFER
from raftcoord.machine.keys import history, reads
from raftcoord.machine.keys.records import NO_ENTRY
from raftcoord.machine.successor import LEAP, Successor, without_history
from raftcoord.shared.incremental import finish
from tests.machine.helpers import Driver, check_indexes, copy_of, packed
from tests.machine.resources.helpers import HOUR, MIB
from tests.machine.resources.keys_helpers import Keys, decoded, delete, values
from tests.machine.store.helpers import successor_of

LARGE = bytes(200_000)
JOBS = Span.of_prefix(b"jobs/")


class Upgraded(Keys):
    @property
    def history(self):
        return self.machine.key_store.history

    def upgrade(self):
        self.do(c.RaiseLevel(c.HISTORY_LIMIT))
        return self

    def flood(self, count=10):
        for _ in range(count):
            self.put(b"large", LARGE)

    def watch(self, span, since, **options):
        found = []
        while since < self.history.version:
            more, since = self.history.after(since, span, **options)
            found += more
        return found

    def read(self, span, version):
        position = self.history.position_after(version)
        return decoded(finish(reads.read_span(self.machine, span, position)))

    def idle(self, milliseconds=0):
        """Let time pass, with an entry only when a deadline asks for one."""
        self.time += milliseconds
        while (due := self.machine.next_deadline()) is not None and due <= self.time:
            self.machine = copy_of(self.machine)
            self.tick()


@pytest.fixture
def keys():
    cluster = Upgraded().upgrade()
    cluster.call(c.SetBudget({"history": MIB}))
    yield cluster
    check_indexes(cluster.machine)
    assert cluster.history.size == sum(map(len, cluster.history.table.rows.values()))
    assert not cluster.machine.alarms


def test_large_values_leave_the_history_of_other_prefixes(keys):
    since = keys.put(b"jobs/1", b"old").version
    keys.flood()
    keys.put(b"jobs/1", b"new")
    keys.machine = copy_of(keys.machine)
    assert keys.history.size <= MIB
    assert [change.key for change in keys.watch(JOBS, since, needs_old=True)] == [b"jobs/1"]
    assert keys.read(JOBS, since) == {b"jobs/1": b"old"}
    with pytest.raises(RevisionForgotten):
        keys.watch(Span.of_key(b"large"), since)
    assert keys.watch(Span.of_key(b"large"), keys.history.oldest)


def test_only_a_discarded_entry_that_is_needed_fails(keys):
    empty, written = keys.history.version, keys.put(b"jobs/1").version
    keys.commit(delete(b"jobs/"))
    keys.flood()
    assert [change.new for change in keys.watch(JOBS, written)] == [NO_ENTRY]
    assert keys.read(JOBS, empty) == {}
    assert finish(reads.count_span(keys.machine, JOBS, keys.history.position_after(written))) == 1
    for needs_it in (
        lambda: keys.watch(JOBS, empty),
        lambda: keys.watch(JOBS, written, needs_old=True),
        lambda: keys.read(JOBS, written),
        lambda: finish(reads.check_resumable(keys.machine, JOBS, empty)),
    ):
        with pytest.raises(RevisionForgotten):
            needs_it()


def test_stubs_are_dropped_beyond_the_number_of_changes(keys, monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 40)
    since = keys.history.version
    keys.flood(40)
    assert keys.watch(JOBS, since) == []
    keys.flood(1)
    with pytest.raises(RevisionForgotten):
        keys.watch(JOBS, since)


def test_stubs_of_long_keys_leave_space_for_values(keys):
    for number in range(30):
        keys.commit(*(c.PutKey(b"%1000d" % (100 * number + at), bytes(1_000)) for at in range(100)))
    assert keys.history.size <= MIB
    assert keys.history.version - keys.history.oldest >= 3


def test_a_small_limit_also_bounds_the_number_of_changes(keys):
    for _ in range(80):
        keys.commit(*(c.PutKey(b"%d" % number, b"") for number in range(100)))
    assert 6_000 < len(keys.history.table) <= MIB // history.BYTES_PER_CHANGE


def test_an_idle_cluster_discards_the_values_of_a_closed_session(keys):
    session = keys.session()
    for number in range(20):
        before = keys.put(b"%d" % number, LARGE, session=session).version
    keys.call(c.CloseSession(session))
    keys.idle(history.OVERSIZE_GRACE - 1)
    assert len(keys.watch(Span.of_prefix(b""), before, needs_old=True)) == 20
    keys.idle(1)
    assert len(packed(keys.machine)) < 1.1 * MIB
    assert len(keys.watch(Span.of_prefix(b""), before)) == 20


def test_each_large_version_has_its_own_grace(keys):
    puts = [c.PutKey(b"%d" % number, LARGE) for number in range(6)]
    keys.commit(*puts)
    keys.idle(history.OVERSIZE_GRACE - 1)
    version = keys.commit(*puts).version
    keys.idle(history.OVERSIZE_GRACE - 1)
    assert keys.history.oldest == version - 1


@pytest.mark.parametrize("change", ["history", "memory", "level"])
def test_an_idle_cluster_reaches_a_lower_limit_in_steps(change, monkeypatch):
    monkeypatch.setattr(history, "MAX_CHANGES", 100)
    monkeypatch.setattr(execution, "CHANGES_PER_ENTRY", 50)
    keys = Upgraded(memory=8 * MIB) if change == "level" else Upgraded().upgrade()
    for _ in range(1_000):
        keys.put(b"key", bytes(4_000))
    if change == "level":
        keys.upgrade()
    else:
        keys.call(c.SetBudget({change: MIN_BUFFER}))
    oldest = [keys.history.version - 1_000]
    while keys.machine.next_deadline() <= keys.time:
        keys.tick()
        oldest.append(keys.history.oldest)
    assert max(later - earlier for earlier, later in pairwise(oldest)) <= 100
    assert 0.9 * MIN_BUFFER < keys.history.size <= MIN_BUFFER


def test_the_default_limit_follows_the_budget(keys):
    def limit(**limits):
        return keys.call(c.SetBudget(limits)).limits.get("history")

    assert limit(memory=128 * MIB) == MIB
    assert limit(history=None) == 16 * MIB
    assert [limit(memory=size * MIB) for size in (1, 4_096, 0)] == [4 * MIB, 32 * MIB, 32 * MIB]
    assert limit(history=0) is None
    used = keys.put(b"large", LARGE) and keys.machine.budget.used
    keys.flood(100)
    assert keys.history.size > 32 * MIB
    assert keys.machine.budget.used < used + 1_000


def test_the_limit_needs_level_5():
    command = c.SetBudget({"history": MIB})
    assert c.LEVELS.since(command, c.LEVELS.version(command, 4)) == 5
    assert "history" not in Upgraded().call(c.SetBudget({})).limits


def test_the_feed_follows_the_budget_from_level_5_on(monkeypatch):
    monkeypatch.setattr(budget, "MIN_BUFFER", 0)
    keys = Upgraded(memory=MIB)
    for number in range(500):
        keys.call(c.AcquireLock(f"{number:200}", "o" * 200, ttl=HOUR))
    assert keys.machine.feed.size > MIB // 8
    keys.upgrade()
    assert MIB // 9 < keys.machine.feed.size <= MIB // 8
    keys.call(c.SetBudget({"memory": 0}))
    for number in range(500, 600):
        keys.call(c.AcquireLock(f"{number:200}", "o" * 200, ttl=HOUR))
    assert keys.machine.feed.size > MIB // 8
    keys.call(c.SetBudget({"memory": MIB}))
    assert MIB // 9 < keys.machine.feed.size <= MIB // 8


def founded(random):
    keys = Upgraded()
    Driver.__init__(keys)
    if random is not None:
        keys.do(c.FoundCluster(random))
    keys.do(c.RaiseLevel(c.KEY_STORE))
    return keys


def test_each_founding_has_its_own_versions():
    one, other = (founded(random).upgrade() for random in (1 << 40, 1 << 41))
    low, high = sorted((one, other), key=lambda keys: keys.history.version)
    first = high.history.version
    assert 1 < low.history.version < first < 1 << 30
    assert high.put(b"a").version == first + 1
    for since in (0, 1, first - 1, first):
        assert high.changes(since) == [(first + 1, b"a")]
    assert high.values(1) == {}
    for since in (2, low.history.version):
        with pytest.raises(RevisionForgotten):
            high.changes(since)
    with pytest.raises(RevisionForgotten):
        low.history.check_future(first)
    low.history.check_future(low.history.version + 1_000)


def test_a_watch_from_the_start_fails_once_a_change_is_dropped(keys, monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 1)
    keys.flood(2)
    with pytest.raises(RevisionForgotten):
        keys.watch(JOBS, 0)


def test_a_written_store_and_one_without_a_founding_keep_their_versions():
    written = founded(7)
    written.put(b"a")
    written.commit(delete(b"a"))
    assert written.upgrade().history.version == 3
    assert founded(None).upgrade().history.version == 1


def test_a_restored_key_has_its_version_from_the_backup(keys):
    keys.flood()
    version = keys.history.version
    keys.machine = successor_of(keys.machine)
    assert keys.machine.key_store.get(b"large").version == version
    assert keys.put(b"a").version == version + LEAP + 1
    for since in (0, version):
        with pytest.raises(RevisionForgotten):
            keys.watch(JOBS, since)


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_backup_lacks_deleted_values_and_restores_the_same_state(is_upgraded):
    keys = Upgraded().upgrade() if is_upgraded else Upgraded()
    keys.put(b"deleted", b"old password")
    keys.commit(delete(b"deleted"))
    keys.call(c.AcquireLock("a", "old owner", ttl=1))
    keys.idle(HOUR)
    keys.flood()
    backup = list(without_history(keys.machine.pack()))
    for secret in (b"old password", b"old owner"):
        assert secret in packed(keys.machine)
        assert secret not in b"".join(backup)
    states = []
    for chunks in (backup, keys.machine.pack()):
        successor = Successor()
        successor.restore(chunks)
        states.append(b"".join(successor.found_cluster("old")))
    assert states[0] == states[1]
    restored = Machine()
    restored.restore(states[:1])
    assert values(restored) == {b"large": LARGE}
