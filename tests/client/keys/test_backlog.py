"""A blocking watch reads many changes per visit to the background thread, and hides that."""

from __future__ import annotations

import gc
import os
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice, repeat
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client, Misused, RevisionForgotten, backlog
from raftcoord.client.backlog import Backlog, Loan
from raftcoord.client.runtime.background import Background
from raftcoord.client.sync import watches
from raftcoord.client.sync.keys import KeyWatch
from raftcoord.client.transport.stream import Response
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster


@pytest.fixture
def client(cluster: InspectedCluster) -> Iterator[Client]:
    with cluster.client() as client:
        yield client


@pytest.fixture
def watch(client: Client) -> Iterator[KeyWatch]:
    with client.keys.watch(timeout=WAIT_TIMEOUT) as watch:
        yield watch


def receive(watch: KeyWatch, *commits: str) -> None:
    """Let a message arrive for each commit, whose letters are its keys. `!` is a gap."""

    async def deliver() -> None:
        for version, keys in enumerate(commits, 1):
            changes = [{"key": key, "version": version} for key in keys]
            data = {"version": version, "changes": changes}
            event = "resync" if keys == "!" else ""
            position = watch._stream._last_event_id
            message = {"event": event, "id": position, "data": data}
            watch._stream._on_message(Response(206, 0, message))

    watch._core.background.run(deliver())


def keys_of(changes: Any) -> str:
    return "".join(change.key for change in changes)


@pytest.mark.parametrize("by_commit", [False, True])
def test_one_visit_serves_many_reads(
    watch: KeyWatch, monkeypatch: pytest.MonkeyPatch, by_commit: bool
) -> None:
    receive(watch, *"a" * 2 * backlog.LENT_AT_ONCE)
    visits, wait = [], Background.wait
    monkeypatch.setattr(Background, "wait", lambda *given: visits.append(1) or wait(*given))
    reads: Iterator[Any] = watch.commits() if by_commit else watch
    list(islice(reads, 2 * backlog.LENT_AT_ONCE))
    assert len(visits) == 2


@pytest.mark.parametrize("by_commit", [False, True])
def test_a_reader_that_keeps_up_needs_no_visit_for_a_change_that_has_arrived(
    watch: KeyWatch, monkeypatch: pytest.MonkeyPatch, by_commit: bool
) -> None:
    visits, wait = [], Background.wait
    monkeypatch.setattr(Background, "wait", lambda *given: visits.append(1) or wait(*given))
    reads = map(keys_of, watch.commits() if by_commit else zip(watch))
    for key in "abc":
        receive(watch, key)
        assert next(reads) == key
    assert len(visits) == 1


@pytest.mark.parametrize("at_once", [1, 2, 100])
def test_changes_and_whole_commits_alternate(
    watch: KeyWatch, monkeypatch: pytest.MonkeyPatch, at_once: int
) -> None:
    monkeypatch.setattr(backlog, "LENT_AT_ONCE", at_once)
    receive(watch, "abcd", "efg", "hi", "j")
    commits = watch.commits()
    assert next(watch).key == "a"
    assert [keys_of(next(commits)) for _ in "12"] == ["bcd", "efg"]
    assert next(watch).key == "h"
    assert keys_of(next(watch.commits())) == "i"
    assert next(watch).key == "j"


@pytest.mark.parametrize("by_commit", [False, True])
def test_each_gap_is_raised_once_in_its_place(watch: KeyWatch, by_commit: bool) -> None:
    receive(watch, "a", "b", "!", "!", "c")
    reads = map(keys_of, watch.commits() if by_commit else zip(watch))
    assert [next(reads), next(reads)] == ["a", "b"]
    for version in 3, 4:
        with pytest.raises(RevisionForgotten, match=f"version {version}"):
            next(reads)
    assert next(reads) == "c"


def test_a_watch_that_has_raised_a_gap_is_freed(client: Client) -> None:
    with client.keys.watch() as watch:
        receive(watch, "!")
        with pytest.raises(RevisionForgotten) as raised:
            next(watch)
        assert raised.value.fields["oldest"] == 1
    reference = weakref.ref(watch)
    del watch, raised
    gc.collect()
    assert reference() is None


def test_a_closed_watch_ends_after_the_changes_that_have_arrived(watch: KeyWatch) -> None:
    receive(watch, "abc")
    next(watch)
    watch.close()
    assert keys_of(watch) == "bc"


@pytest.mark.parametrize("reason", ["closed", "forked"])
def test_lent_changes_hide_no_misuse(
    client: Client, watch: KeyWatch, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    receive(watch, "abc")
    next(watch)
    with monkeypatch.context() as patch:
        if reason == "closed":
            client.close()
        else:
            patch.setattr(os, "getpid", os.getppid)
        with pytest.raises(Misused) as raised:
            next(watch)
    assert raised.value.fields["reason"] == reason


def test_each_read_at_exit_passes_the_check_that_stops_daemon_threads(
    client: Client, watch: KeyWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    receive(watch, "abc")
    next(watch)
    checks = []
    monkeypatch.setattr(Background, "_stop_daemons", lambda _: checks.append(1))
    client._core.background.end_with_process()
    assert next(watch).key == "b"
    assert checks


def test_threads_get_each_change_once_and_in_order(
    client: Client, watch: KeyWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backlog, "LENT_AT_ONCE", 7)
    names = [f"{number:03}" for number in range(600)]
    found: list[list[str]] = [[], [], []]

    def read(reads: Iterator[Any], into: list[str]) -> None:
        for changes in reads:
            into += [change.key for change in changes]

    with ThreadPoolExecutor() as pool:
        readers = pool.map(read, [zip(watch), zip(watch), watch.commits()], found)
        try:
            for first in range(0, len(names), 30):
                client.keys.commit(dict.fromkeys(names[first : first + 30], 1))
            wait_for(lambda: sum(map(len, found)) >= len(names), "all changes", interval=0.005)
        finally:
            watch.close()
        list(readers)
    assert sorted(name for keys in found for name in keys) == names
    assert all(keys == sorted(keys) for keys in found)


def test_a_reader_that_is_overtaken_keeps_its_deadline(
    watch: KeyWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    receive(watch, "a")
    clock, wait = [0.0], Background.wait
    watch._timeout = 10 * WAIT_TIMEOUT

    def overtaken(*given: Any) -> Any:
        result = wait(*given)
        watch._singles.take()
        clock[0] += watch._timeout
        return result

    monkeypatch.setattr(watches, "monotonic", lambda: clock[0])
    monkeypatch.setattr(Background, "wait", overtaken)
    with ThreadPoolExecutor() as pool:
        try:
            error = pool.submit(next, watch).exception(WAIT_TIMEOUT)
        finally:
            watch.close()
    assert isinstance(error, TimeoutError)


def test_lent_changes_count_for_the_limits_until_they_are_read() -> None:
    changes: Backlog[str] = Backlog()
    loan: Loan[str, str] = Loan(lambda found: zip(found, repeat(1)))
    changes.add(["a"], 100)
    changes.add(["b", "c"], 20)
    changes.lend(loan)
    assert (changes.size, len(changes)) == (120, 3)
    loan.take()
    assert changes.size == 20
    loan.take()
    assert len(changes) == 1
