"""The change feed: retention, compaction, and a presentation for every kind of event."""

import re
from pathlib import Path

import pytest

import raftcoord.machine
from raftcoord.commands import bounds
from raftcoord.errors import WaitCancelled
from raftcoord.machine import Event, Machine
from raftcoord.machine.events import SHOWN, LockReleased, RequestId, WaitEnded
from raftcoord.machine.store.feed import DROPPED_AT_ONCE, READ_AT_ONCE, Feed
from tests.machine.logs import make
from tests.memory import kept_bytes, kept_entries

MACHINE = Path(raftcoord.machine.__file__).parent


def released(token: int, owner: str = "w") -> Event:
    return Event("lock.released", "a", LockReleased(token, None, owner, "released"))


def hidden() -> Event:
    return Event("lock.wait-ended", "a", WaitEnded((RequestId("n", 1, 1),), WaitCancelled("gone")))


def revisions(feed: Feed, since: int) -> list[int]:
    found: list[int] = []
    while groups := feed.after(found[-1] if found else since):
        found += [revision for revision, _ in groups]
    return found


def test_every_kind_of_event_has_a_row() -> None:
    source = "".join(path.read_text() for path in MACHINE.rglob("*.py"))
    kinds = set(re.findall(r"""emit\(\s*"([a-z.-]+)\"""", source))
    assert {"lock.granted", "session.ended", "transaction.begun", "alarm"} <= kinds
    missing = kinds - SHOWN.keys()
    assert not missing, f"declare on a Collection how watchers see {sorted(missing)}"
    assert not SHOWN.keys() - kinds, "these events are never emitted"


def test_a_reader_finds_all_that_came_after_its_revision() -> None:
    feed = Feed()
    for revision in range(1, 5 * READ_AT_ONCE, 3):
        feed.add(revision, (released(revision), released(revision)))
    for since in (0, 1, 2, 3, 2 * READ_AT_ONCE, 5 * READ_AT_ONCE - 3, 5 * READ_AT_ONCE):
        assert revisions(feed, since) == [
            revision for revision in range(1, 5 * READ_AT_ONCE, 3) if revision > since
        ]
    assert feed.after(0)[0] == (1, (released(1), released(1)))


def test_compaction_drops_oldest_events_and_records_the_revision(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "FEED", 1_000)
    feed = Feed()
    for revision in range(1, 3 * DROPPED_AT_ONCE):
        feed.add(revision, (released(revision),))
        assert len(feed) == min(revision, 1_000)
        assert feed.forgotten == max(revision - 1_000, 0)
        assert kept_entries(feed) <= 1_000 + DROPPED_AT_ONCE
    assert feed.knows(feed.forgotten)
    assert not feed.knows(feed.forgotten - 1)
    assert revisions(feed, feed.forgotten) == list(range(feed.forgotten + 1, revision + 1))


def test_a_revision_is_forgotten_as_a_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED", 3)
    feed = Feed()
    for revision in (1, 2):
        feed.add(revision, (released(revision), released(revision)))
    assert feed.forgotten == 1
    assert revisions(feed, feed.forgotten) == [2]


def test_bytes_are_bounded_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED_BYTES", 100_000)
    feed = Feed()
    for revision in range(1, 2_001):
        feed.add(revision, (released(revision, "w" * 1_000),))
    assert 0 < kept_bytes(feed) <= 100_000
    assert revisions(feed, feed.forgotten) == list(range(feed.forgotten + 1, 2_001))


def test_one_event_that_is_too_large_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED_BYTES", 100)
    feed = Feed()
    feed.add(7, (released(7, "w" * 200),))
    assert (len(feed), feed.forgotten) == (0, 7)
    feed.add(8, (released(8),))
    assert revisions(feed, 7) == [8]


def test_hidden_events_are_not_stored() -> None:
    feed = Feed()
    feed.add(1, (hidden(), Event("lock.released", "\x01e", released(1).data)))
    assert len(feed) == 0


def test_a_restored_machine_keeps_the_same_feed() -> None:
    log = make(21, 400)
    one, other = Machine(), Machine()
    for number, entry in enumerate(log):
        one.apply(*entry)
        other.apply(*entry)
        if number % 37 == 0:
            other.restore(list(other.pack()))
    assert len(one.feed) > 100
    assert list(other.pack()) == list(one.pack())
