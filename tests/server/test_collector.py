"""The garbage collector skips a large state, and still frees cycles in the end."""

import asyncio
import gc
import itertools
import weakref
from collections.abc import Callable, Iterator
from itertools import count
from types import SimpleNamespace

import pytest

from raftcoord.server.collector import (
    BACKLOG_THRESHOLD,
    SLOW_PASS,
    THAW_AFTER,
    THRESHOLDS,
    PassLimit,
    allow_for_backlog,
    limit_passes,
)
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.flow.start_queue import STARTS_PER_TURN, StartQueue
from raftcoord.server.handling.request import PACED_BODY, Request
from tests.server.harness import in_loop


class Connection:
    def __init__(self) -> None:
        self.cycle = self


@pytest.fixture(autouse=True)
def restored_collector() -> Iterator[None]:
    before = gc.callbacks.copy()
    thresholds = gc.get_threshold()
    yield
    gc.callbacks[:] = before
    gc.set_threshold(*thresholds)
    gc.unfreeze()


def dropped_after_a_pass(limit: PassLimit) -> Callable[[], object]:
    """Return a weak reference to a cycle that has survived one pass and is garbage now."""
    connection = Connection()
    gc.callbacks.append(limit)
    gc.collect()
    return weakref.ref(connection)


def test_survivors_of_a_quick_pass_are_collected_by_the_next() -> None:
    alive = dropped_after_a_pass(PassLimit(count(0, SLOW_PASS / 2).__next__))
    gc.collect()
    assert alive() is None


def test_survivors_of_a_slow_pass_are_skipped_until_the_thaw() -> None:
    now = 0.0
    alive = dropped_after_a_pass(PassLimit(count(0, SLOW_PASS * 2).__next__, lambda: now))
    for now in range(0, int(THAW_AFTER), 60):
        gc.collect()
        assert alive() is not None, now
    now = THAW_AFTER
    gc.collect()
    assert alive() is None


def test_survivors_of_a_slow_young_pass_are_skipped_too():
    connection, before = Connection(), gc.get_freeze_count()
    gc.callbacks.append(PassLimit(count(0, SLOW_PASS * 2).__next__))
    gc.collect(0)
    assert gc.get_freeze_count() > before
    assert not any(one is connection for one in gc.get_objects())


async def thresholds_of_a_backlog(is_behind: bool = False) -> tuple[int, int]:
    """Return the first threshold while requests wait to start, and afterwards."""
    queue = StartQueue(is_behind=lambda: is_behind)
    for connection in range(3 * STARTS_PER_TURN):
        if not queue.admit():
            queue.enter("", connection, 0)
    await asyncio.sleep(0)
    during = gc.get_threshold()[0]
    while queue.length:
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    return during, gc.get_threshold()[0]


@in_loop
async def test_passes_are_rarer_during_a_backlog_unless_entries_pile_up() -> None:
    limit_passes()
    assert await thresholds_of_a_backlog() == (BACKLOG_THRESHOLD, THRESHOLDS[0])
    assert await thresholds_of_a_backlog(is_behind=True) == (THRESHOLDS[0], THRESHOLDS[0])


@in_loop
async def test_long_work_ends_the_higher_threshold() -> None:
    def steps():
        yield from range(10)

    limit_passes()
    allow_for_backlog(True)
    await Pacer(itertools.count().__next__).run(steps())
    assert gc.get_threshold()[0] == THRESHOLDS[0]


@in_loop
async def test_an_in_memory_node_leaves_the_thresholds_of_its_process_alone() -> None:
    gc.callbacks.clear()
    gc.set_threshold(777)
    assert await thresholds_of_a_backlog() == (777, 777)


@in_loop
async def test_no_pass_interrupts_a_large_body_or_a_step_of_long_work() -> None:
    def step():
        yield
        return gc.isenabled()

    decoder = SimpleNamespace(decode=lambda *_, **__: gc.isenabled())
    assert not await Request("POST", "/", {}, data=bytes(PACED_BODY + 1)).body(decoder)
    assert not await Pacer().run(step())
    assert gc.isenabled()
