"""The fault `freeze-holder` of `raftcoord local chaos`, with real copies and a scripted cluster."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import time
from collections.abc import AsyncIterator, Callable
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from raftcoord.local.chaos import catching, overtaking
from raftcoord.local.chaos.catching import Catcher
from raftcoord.local.chaos.copies import Copy
from raftcoord.local.chaos.families import MOST_LISTED, Families, family_of
from raftcoord.local.chaos.leases import Lease, Session, read_sessions
from raftcoord.local.chaos.observer import until
from raftcoord.local.chaos.overtaking import Overtaker
from raftcoord.local.chaos.run import ENOUGH_BY_CHANCE, gap_in_fencing_test
from raftcoord.local.chaos.schedule import KINDS
from raftcoord.local.processes import descendants
from raftcoord.shared import system
from tests.cluster.helpers import is_frozen
from tests.platforms import require_linux

TIMEOUT = 60


@pytest.fixture(autouse=True)
def _linux() -> None:
    require_linux("the state of a process")


def scripted(clients: list[int], leases: Callable[[], list[Lease]]) -> Any:
    """Return an observer of a cluster in which each of these processes has a session."""

    class Scripted:
        async def ask(self, query: object) -> object:
            await asyncio.sleep(0.01)
            return {pid: Session(0, pid) for pid in clients} if query is read_sessions else leases()

    return Scripted()


@contextlib.asynccontextmanager
async def running(script: str, count: int) -> AsyncIterator[tuple[Copy, list[int]]]:
    """Provide a copy, and the ids of its `count` processes, parents first."""
    with contextlib.closing(Copy(1, ["sh", "-c", script], os.environ, print)) as copy:
        assert await until(lambda: len(copy.tree.processes()) == count, TIMEOUT)
        yield copy, [process.pid for process in copy.tree.processes()]


def test_holder_is_frozen_with_its_helpers_but_without_rivals() -> None:
    async def main() -> None:
        async with running("(sleep 600 & sleep 600; :); :", 4) as (copy, pids):
            parent, holder, helper, rival = pids
            assert {process.pid for process in descendants(holder)} == {helper, rival}
            observer = scripted([holder, rival], lambda: [Lease("job", 1, holder, 0, holder)])
            search = Catcher(observer, [copy]).catches(Random(1), TIMEOUT)
            async with contextlib.aclosing(search):
                assert (await anext(search)).is_at_work
                assert await until(lambda: is_frozen(holder) and is_frozen(helper), TIMEOUT)
                assert not any(map(is_frozen, (parent, rival)))
            assert not any(map(is_frozen, pids))

    asyncio.run(main())


def test_holder_that_no_list_shows_in_time_is_found_by_freezing_it() -> None:
    async def main() -> None:
        async with running("while :; do :; done", 1) as (copy, [pid]):
            lease = Lease("job", 1, pid, 0, pid)
            observer = scripted([pid], lambda: [lease] if is_frozen(pid) else [])
            search = Catcher(observer, [copy]).catches(Random(1), TIMEOUT)
            async with contextlib.aclosing(search):
                catch = await anext(search)
            assert (catch.lease, catch.is_at_work) == (lease, False)

    asyncio.run(main())


def test_without_proc_a_holder_is_caught_at_work_although_no_two_looks_show_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(system, "LINUX", False)
    leases = [Lease("job", 0, None, 0, None)]

    async def main() -> None:
        async with running("while :; do :; done", 1) as (copy, [pid]):

            def new_section_unless_frozen() -> list[Lease]:
                if not is_frozen(pid):
                    leases.append(Lease("job", len(leases), pid, 0, pid))
                return leases[-1:]

            search = Catcher(scripted([pid], new_section_unless_frozen), [copy])
            async with contextlib.aclosing(search.catches(Random(1), TIMEOUT)) as catches:
                assert (await anext(catches)).is_at_work

    asyncio.run(main())


def test_holders_that_may_not_have_begun_their_work_count_only_in_numbers() -> None:
    assert "too short" in str(gap_in_fencing_test(KINDS, overtaken=5, at_work=0))
    assert gap_in_fencing_test(KINDS, overtaken=1, at_work=1) is None
    assert gap_in_fencing_test(KINDS, overtaken=ENOUGH_BY_CHANCE, at_work=0) is None


@pytest.mark.parametrize("names", ["aaaaa", "abcde"], ids=["one family", "five families"])
def test_only_every_fourth_holder_waits_for_the_release_of_its_successor(names: str) -> None:
    events: list[str] = []
    successor: list[list[Lease]] = []
    held: list[Lease] = []

    def say(event: str) -> None:
        events.append(event)
        if event.startswith("froze"):
            successor[:] = [[], *[[Lease(held[0].subject, 2, None, 0, None)]] * 3]

    async def main() -> None:
        async with running("exec sleep 600", 1) as (copy, [pid]):
            observer = scripted([pid], lambda: successor.pop() if successor else held)
            overtaker, unread = Overtaker(observer, [copy], say), []
            for name in names:
                held[:] = [Lease(name, 1, pid, 0, pid)]
                await overtaker.freeze_holder(Random(1), 1, TIMEOUT)
                unread.append(len(successor))
                successor.clear()
            assert (unread, overtaker.overtaken) == ([3, 3, 3, 0, 3], 5), events

    asyncio.run(main())


def lease_on(subject: str, expires_at: float = 0) -> Lease:
    return Lease(subject, 1, None, expires_at, None)


def test_rare_lock_takes_turns_with_common_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overtaking, "SEARCH_TIMEOUT", TIMEOUT)
    subjects = [*(f"steps/order/{number}" for number in range(100)), "stock/bolt"]
    events: list[str] = []
    readings = 0

    async def main() -> None:
        nonlocal readings
        async with running("exec sleep 600", 1) as (copy, [pid]):

            def leases() -> list[Lease]:
                nonlocal readings
                readings += 1
                if events and events[-1].startswith("froze"):
                    return [Lease(subject, 2, None, 0, None) for subject in subjects]
                # A search sees the rare lock once, and then not for ten readings.
                held = subjects[:-1] if 1 < readings <= 11 else subjects
                return [Lease(subject, 1, pid, 0, pid) for subject in held]

            overtaker = Overtaker(scripted([pid], leases), [copy], events.append)
            for _ in range(4):
                readings = 0
                await overtaker.freeze_holder(Random(1), 1, 2 * TIMEOUT)
            assert sum("holds stock/bolt" in event for event in events) == 2, events
            summary = "overtaken by family: steps/order/* (2), stock/* (2)"
            assert overtaker.families.summary() == [summary]

    asyncio.run(main())


def test_search_takes_another_holder_if_the_family_whose_turn_it_is_stays_away(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 0.0
    monkeypatch.setattr(catching, "time", SimpleNamespace(monotonic=lambda: now))

    async def main() -> None:
        async with running("exec sleep 600", 1) as (copy, [pid]):

            def one_second_per_reading() -> list[Lease]:
                nonlocal now
                now += 1
                return [Lease("job", 1, pid, 0, pid)]

            catcher = Catcher(scripted([pid], one_second_per_reading), [copy])
            catcher.families.see([lease_on("migration")])
            catcher.families.turns["job"] = 5
            async with contextlib.aclosing(catcher.catches(Random(1), 20)) as catches:
                assert (await anext(catches)).lease.subject == "job"
            assert 10 < now < 20
            assert catcher.families.due(math.inf) == {"job"}

    asyncio.run(main())


def test_lease_that_outlasts_the_deadline_gets_no_turn() -> None:
    families, now = Families(), time.monotonic()
    families.see([lease_on("job", now + 3), lease_on("election boss", now + 3600)])
    assert families.due(deadline=now + 600) == {"job"}


@pytest.mark.parametrize(
    ("subject", "family"),
    [
        ("counter", "counter"),
        ("stock/bolt", "stock/*"),
        ("report:north", "report:*"),
        ("shop/steps/order/17", "shop/steps/order/*"),
        ("orders/17/lock", "orders/*/*"),
        ("order-5d1c7f0e-8a43-4b6e-9c21-3f7a90b2e6d4", "order-*"),
    ],
)
def test_family_omits_last_part_and_ids(subject: str, family: str) -> None:
    assert family_of(lease_on(subject)) == family


def test_summary_names_a_bounded_number_of_families_never_overtaken() -> None:
    families = Families()
    families.see(lease_on(letter * 500) for letter in "abcdefghijklmnopqrstuvwxyz")
    families.overtaken["stock/*"] += 1
    overtaken, missed = families.summary()
    assert overtaken == "overtaken by family: stock/* (1)"
    assert missed.startswith("seen, but never overtaken: aaa")
    assert missed.endswith(f", and {26 - MOST_LISTED} more")
    assert len(missed) < 600
