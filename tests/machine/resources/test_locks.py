"""Cases of locks that need more commands than a story can show."""

import pytest

from raftcoord.commands import AcquireLock, Granted, Queued, ReleaseLock
from raftcoord.commands.locks import LockBounds
from raftcoord.errors import LimitReached, LockHeld, NotHolder
from raftcoord.machine.execution import EXPIRIES_PER_ENTRY
from tests.machine.helpers import Driver


@pytest.fixture
def backlogged():
    """A machine whose first entry after 100 ms cannot collect any later expiry."""
    driver = Driver()
    for number in range(EXPIRIES_PER_ENTRY):
        driver.do(AcquireLock(f"other/{number}", "x", ttl=100))
    return driver


@pytest.mark.parametrize(("delay", "taken"), [(0, 1), (5_000, 2)])
def test_a_holder_replaces_its_expired_permit_before_it_is_collected(backlogged, delay, taken):
    first = backlogged.do(AcquireLock("s", "a", ttl=200, limit=2, delay=delay))
    backlogged.time = 300
    second = backlogged.do(AcquireLock("s", "a", ttl=9_000, limit=2))
    assert second.token > first.token
    assert backlogged.machine.locks.table["s"].taken == taken
    assert isinstance(backlogged.do(ReleaseLock("s", "a", first.token)), NotHolder)
    other = backlogged.do(AcquireLock("s", "b", ttl=9_000, limit=2))
    assert isinstance(other, LockHeld if delay else Granted)
    assert not backlogged.machine.alarms


def test_an_expired_waiter_blocks_no_reader_before_it_is_collected(backlogged):
    backlogged.do(AcquireLock("l", "a", ttl=9_000, mode="shared"))
    assert isinstance(backlogged.do(AcquireLock("l", "b", ttl=9_000, wait=200)), Queued)
    backlogged.time = 300
    applied = backlogged.send(AcquireLock("l", "c", ttl=9_000, mode="shared"))
    kinds = [event.kind for event in applied.events if event.key == "l"]
    assert kinds == ["lock.wait-ended", "lock.granted"]


def test_a_reentry_beyond_the_limit_keeps_the_count():
    driver, acquire = Driver(), AcquireLock("l", "a", ttl=9_000, reentrant=True)
    *_, last = (driver.do(acquire) for _ in range(LockBounds.REENTRIES))
    assert last.count == LockBounds.REENTRIES
    assert isinstance(driver.do(acquire), LimitReached)
    assert driver.do(ReleaseLock("l", "a", last.token)).count == LockBounds.REENTRIES - 1
