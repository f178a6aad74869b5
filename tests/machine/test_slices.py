"""Long entries pause, stay invisible while they are paused, and have the same result."""

from pathlib import Path
from random import Random
from typing import Any, get_args

import pytest

from raftcoord.commands import (
    LEVELS,
    TRACKED,
    AcquireLock,
    AdvanceClock,
    BeginTransaction,
    CloseSession,
    CommitTransaction,
    Envelope,
    ForceRelease,
    Guard,
    JoinRing,
    OpenSession,
    PutRing,
    RaiseLevel,
    StepRun,
    VoteTransaction,
    encode,
)
from raftcoord.hashring import ALGORITHMS, HashRing, circle
from raftcoord.machine import Applied, Machine
from raftcoord.machine.rings import points
from raftcoord.machine.transactions import listing
from raftcoord.machine.transactions.table import Selection
from raftcoord.shared.incremental import finish
from tests.machine.helpers import Driver, check_indexes, copy_of, packed
from tests.machine.logs import LogMaker
from tests.machine.slices_helpers import entry_of, pauses
from tests.machine.stories_helpers import STORIES
from tests.machine.story import Story


@pytest.fixture
def hashed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the number of points of each call of the hash function."""
    counts: list[int] = []
    md5 = ALGORITHMS["md5"]

    def counted(member: bytes, first: int, end: int) -> list[bytes]:
        counts.append(end - first)
        return md5.points(member, first, end)

    monkeypatch.setitem(ALGORITHMS, "md5", md5._replace(points=counted))
    return counts


def session_in_two_rings() -> Machine:
    driver = Driver()
    for _ in range(2):
        driver.do(OpenSession(60_000))
    driver.do(AcquireLock("x", "a", 1))
    driver.do(AcquireLock("x", "b", 2, ttl=1_000, wait=30_000))
    for ring in "rs":
        driver.do(PutRing(ring, 32, handoff=True))
        driver.do(JoinRing(ring, "a", session=1))
        driver.do(JoinRing(ring, "b", session=2))
    return driver.machine


def visible(machine: Machine) -> str:
    """Return the snapshot of a machine, and the results of its reads and listings."""
    rings, transactions = machine.rings, machine.transactions
    ring_names = [name for name, _ in rings.page()]
    found = [
        packed(machine),
        (machine.revision, machine.level, machine.digest(), machine.next_deadline()),
        (machine.alarms, machine.feed.after(max(machine.revision - 3, 0))),
        (machine.sessions.page(), machine.sessions.holdings),
        (machine.locks.page(), machine.elections.page(), machine.once.under("", 100)),
        [(rings.get(name), rings.lookup(name, ("k",), 2)) for name in ring_names],
        [listing.page(transactions, state) for state in (None, *get_args(Selection))],
        machine.access.page_of_identities("", None, 100),
        machine.access.page_of_roles("", None, 100),
    ]
    return repr(found)


def apply_with_pauses(machine: Machine, *entry: Any, steps: int = 12) -> Applied:
    """Pause at every step, and check that the entry is invisible.

    Args:
        steps: pauses at which to check, after which only every 200th is checked.
    """
    before = visible(machine)
    number = 0
    while (applied := machine.apply_slice(*entry, lambda: True)) is None:
        number += 1
        if number <= steps or not number % 200:
            assert visible(machine) == before
    return applied


def check_log(seed: int, length: int, steps: int) -> None:
    whole, sliced = Machine(), Machine()
    maker = LogMaker(Random(seed), whole)
    for number in range(length):
        if number == 10:
            entry = maker.raised()
        else:
            entry = maker.batch()[0] if number > 10 and number % 3 == 0 else maker.entry()
        assert apply_with_pauses(sliced, *entry, steps=steps) == whole.apply(*entry)
    assert packed(sliced) == packed(whole)
    check_indexes(sliced)


@pytest.mark.parametrize("seed", range(2))
def test_pauses_change_neither_the_visible_state_nor_the_result(seed: int) -> None:
    check_log(seed, 100, steps=12)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2, 8))
def test_no_step_of_a_long_log_is_visible(seed: int) -> None:
    check_log(seed, 200, steps=10**9)


@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
def test_a_story_is_the_same_with_pauses(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Machine, "apply", apply_with_pauses)
    assert Story(restoring=False).run(path.read_text()) == path.read_text()


def test_a_saga_is_the_same_with_pauses() -> None:
    machines = whole, sliced = Machine(), Machine()
    urls = dict.fromkeys("ab", "http://127.0.0.1/")
    saga = BeginTransaction(("a", "b"), 1_000, "auto", session=1, callbacks=urls, ask="in_order")
    commands = [RaiseLevel(TRACKED), OpenSession(9_000), saga, saga, saga]
    commands += [VoteTransaction(1, {"a": "commit"}), CloseSession(1), AdvanceClock(1)]
    for index, command in enumerate(commands, 1):
        envelope = Envelope("n1", 1, index, index, "", command, LEVELS.version(command, TRACKED))
        entry = index, 1, 200 * index, encode(envelope)
        assert apply_with_pauses(sliced, *entry) == whole.apply(*entry)
    assert len({visible(machine) for machine in machines}) == 1
    assert listing.page(whole.transactions, "undoing")[0]


def test_readers_see_the_end_of_a_session_all_at_once() -> None:
    machine = session_in_two_rings()

    def read() -> object:
        owned = [finish(machine.rings.owned(ring, "b").ranges) for ring in "rs"]
        return owned, machine.rings.lookup("r", ("k",), 2), machine.locks.get("x")

    before = read()
    seen = [read() for _ in pauses(machine, entry_of(machine, CloseSession(1)))]
    assert len(seen) > 64, "each range that moves is a step"
    assert seen == [before] * len(seen)
    assert [holder.owner for holder in machine.locks.get("x").holders] == ["b"]
    assert [machine.rings.settled(ring, "k") for ring in "rs"] == ["b", "b"]
    check_indexes(machine)


def test_a_snapshot_replaces_a_paused_entry() -> None:
    machine, leader = session_in_two_rings(), session_in_two_rings()
    entry = entry_of(machine, CloseSession(1))
    leader.apply(*entry)
    steps = pauses(machine, entry)
    for _ in range(20):
        next(steps)
    machine.restore(leader.pack())
    following = entry_of(leader, CloseSession(2))
    assert machine.apply(*following) == leader.apply(*following)
    assert packed(machine) == packed(leader)


def test_a_forced_release_pauses_between_grants() -> None:
    driver = Driver()
    for number in range(20):
        driver.do(AcquireLock("x", f"w{number}", ttl=9_000, mode="shared"))
    machine = driver.machine
    seen = [
        machine.locks.get("x").taken for _ in pauses(machine, entry_of(machine, ForceRelease("x")))
    ]
    assert len(seen) >= 20
    assert set(seen) == {20}
    assert machine.locks.get("x").holders == ()


def test_a_search_for_deadlocks_pauses_between_holders() -> None:
    driver = Driver()
    for number in range(20):
        driver.do(AcquireLock("x", f"w{number}", ttl=9_000, mode="shared"))
    driver.do(AcquireLock("y", "a", ttl=9_000))
    waiting = entry_of(driver.machine, AcquireLock("x", "a", ttl=9_000, wait=9_000))
    assert len(list(pauses(driver.machine, waiting))) >= 20
    assert driver.machine.locks.get("x").queue == 1


@pytest.mark.parametrize("command", ["begin", "commit", "step", "join"])
def test_a_command_hashes_a_cold_ring_in_steps(command: str, hashed: list[int]) -> None:
    driver = Driver()
    driver.do(OpenSession(60_000))
    driver.do(PutRing("r", 1_024, handoff=command == "join"))
    for number in range(5):
        driver.do(JoinRing("r", f"m{number}", session=1))
    guard = Guard(ring="r", key="k", member=driver.machine.rings.settled("r", "k") or "m0")
    begin = BeginTransaction(("p",), 9_000, "on_request", votes={"p": "commit"}, guards=(guard,))
    driver.do(begin)
    driver.do(BeginTransaction(("p",), 9_000, "auto", guards=(guard,), key="steps/s/1"))
    commands = {
        "begin": begin,
        "commit": CommitTransaction(1),
        "step": StepRun("steps/s/", 1, "w", token=1, id=2, participant="p", vote="commit"),
        "join": JoinRing("r", "n", session=1),
    }
    restarted = copy_of(driver.machine)
    hashed.clear()
    done = 0
    for _ in pauses(restarted, entry_of(restarted, commands[command])):
        assert sum(hashed) - done <= circle.PER_YIELD
        done = sum(hashed)
    assert done == sum(hashed) > circle.PER_YIELD


def test_concurrent_lookups_hash_a_ring_once(hashed: list[int]) -> None:
    driver = Driver()
    for number in range(3):
        driver.do(JoinRing("r", f"m{number}"))
    lookups = [driver.machine.rings.find("r", (str(key),)) for key in range(5)]
    for lookup in lookups[:3]:
        next(lookup)
    lookups.pop(0).close()  # its client has disconnected
    assert all(finish(lookup)[0].members for lookup in lookups)
    assert sum(hashed) == 3 * 128


def test_queries_keep_their_version_while_the_ring_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(points, "CACHE_BYTES", 0)
    machine = session_in_two_rings()
    rings, keys = machine.rings, tuple(map(str, range(100)))

    def queries() -> list:
        return [
            rings.owned("r", "b").ranges,
            rings.plan("r", 1).ranges,
            rings.whole("r", None, 16).shares,
            rings.find("r", keys, 2),
        ]

    expected = [finish(query) for query in queries()]
    finish(rings.points("s"))  # evicts the other ring
    pending = queries()
    machine.apply(*entry_of(machine, JoinRing("r", "c", session=2)))
    assert [finish(query) for query in pending] == expected


def test_a_change_of_many_chunks_is_made_in_steps() -> None:
    points = [number.to_bytes(4) for number in range(4 * circle.PER_YIELD)]
    whole, gone = circle.Circle([tuple(points)]), points[:: circle.CHUNK]
    assert len(list(whole.changed(gone, []))) == 4
    assert list(finish(whole.changed(gone, []))) == sorted(set(points) - set(gone))


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_large_changes_give_the_points_of_a_new_ring(algorithm: str) -> None:
    ring = HashRing({}, 1_024, algorithm)
    for weights in ({"a": 5, "b": 1}, {"a": 4.5, "b": 1}, {"a": 1, "b": 6}, {"b": 6.1, "c": 0.1}):
        before, ring = ring, ring.changed(weights, {})
        assert set(finish(before.differences(ring))) == set(before.circle) ^ set(ring.circle)
        expected = [
            point + member.encode()
            for member, count in ring.algorithm.counts(weights, 1_024).items()
            for point in ring.algorithm.points(member.encode(), 0, count)
        ]
        assert list(ring.circle) == sorted(expected)
