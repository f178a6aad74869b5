"""Survey of the work that waits for clients, participants or the operator.

The scans yield to the event loop, and their results have a bounded size.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from heapq import nlargest
from typing import Final, NamedTuple, TypeVar

from raftcoord.machine.machine import Machine
from raftcoord.machine.transactions.callbacks import Callback
from raftcoord.server.gateway.gateway import Gateway

SCAN_STEP: Final = 5_000
"""Rows examined per iteration of the event loop."""
LISTED_HANDOFFS: Final = 10
PERSISTENT: Final = 3
"""Failed attempts from which a callback is a problem. With the backoff they take about 3 s."""
STILL_WORKING: Final = frozenset(("the response status was 202", "the response was ONGOING"))
"""Recorded errors of attempts to which the participant responded that it needs more time."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class OwedHandoff(NamedTuple):
    """A ring member that has not acknowledged the loss of keys for `seconds`."""

    seconds: float
    ring: str
    member: str
    session: int


class Handoffs(NamedTuple):
    """Outstanding handoffs.

    Attributes:
        owed: number of members that owe one.
        overdue: number of those that exceed the configured age.
        oldest: the `LISTED_HANDOFFS` oldest, oldest first.
    """

    owed: int
    overdue: int
    oldest: list[OwedHandoff]


class Failures(NamedTuple):
    """Callbacks that fail.

    Attributes:
        callbacks: number of pending callbacks whose last attempt failed.
        transactions: number of transactions with a callback that fails persistently.
        first: transaction id, participant and record of the oldest such callback.
    """

    callbacks: int
    transactions: int
    first: tuple[int, str, Callback] | None


class Backlog(NamedTuple):
    """Result of one survey."""

    handoffs: Handoffs
    failures: Failures


async def survey(gateway: Gateway, max_handoff_age: float) -> Backlog:
    """Scan the ring members and callbacks. With `max_handoff_age` 0, no handoff is overdue."""
    return Backlog(await _handoffs(gateway, max_handoff_age), await _failures(gateway.machine))


async def _handoffs(gateway: Gateway, max_age: float) -> Handoffs:
    machine, ages = gateway.machine, gateway.handoff_ages
    owed = overdue = 0
    oldest: list[OwedHandoff] = []
    async for rows in _slices(machine.rings.handoff.incarnations.rows):
        found = [
            OwedHandoff(ages.of(ring, one), ring, one.member, one.session)
            for (ring, _), one in rows
            if one.waited_for and machine.sessions.live(one.session) is not None
        ]
        owed += len(found)
        overdue += sum(0 < max_age < one.seconds for one in found)
        oldest = nlargest(LISTED_HANDOFFS, oldest + found)
    return Handoffs(owed, overdue, oldest)


async def _failures(machine: Machine) -> Failures:
    callbacks = 0
    numbers: set[int] = set()
    first = None
    async for rows in _slices(machine.transactions.callbacks.table.rows):
        for (number, participant), callback in rows:
            if callback.attempts:
                callbacks += 1
                if callback.attempts >= PERSISTENT and callback.error not in STILL_WORKING:
                    numbers.add(number)
                    if first is None or number < first[0]:
                        first = number, participant, callback
    return Failures(callbacks, len(numbers), first)


async def _slices(rows: Mapping[_K, _V]) -> AsyncIterator[Iterator[tuple[_K, _V]]]:
    """Yield the present rows in slices, and run the event loop between them."""
    keys, values = list(rows), list(rows.values())  # a list of pairs would allocate each pair
    while keys:
        yield zip(keys[-SCAN_STEP:], values[-SCAN_STEP:], strict=True)
        del keys[-SCAN_STEP:], values[-SCAN_STEP:]
        if keys:
            await asyncio.sleep(0)


def backup_age(machine: Machine) -> float:
    """Return the seconds since the last recorded backup; infinity if there is none."""
    last = machine.backups.last
    return float("inf") if last is None else max(time.time() - last / 1000, 0.0)
