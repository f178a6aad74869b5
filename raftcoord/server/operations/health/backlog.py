"""Survey of the work that waits for clients, participants or the operator.

The scans yield to the event loop, and their results have a bounded size.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from itertools import compress
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeVar

from raftcoord.commands import Meta
from raftcoord.machine.machine import Machine
from raftcoord.machine.transactions.callbacks import Callback
from raftcoord.machine.transactions.failures import Failure
from raftcoord.server.config.sections import HealthConfig
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.health import sagas
from raftcoord.server.operations.health.relays import FailingRelays
from raftcoord.server.operations.health.sagas import RunSurveyor, StalledRuns

SCAN_BATCH: Final = 5_000
"""Rows examined per iteration of the event loop."""
ROWS_PER_SECOND: Final = 20_000
"""A survey is reused for one second per this many rows, which take 8 to 60 ms to scan."""
LISTED_HANDOFFS: Final = 10
PERSISTENT: Final = 3
"""Failed attempts from which a participant is a problem. With the backoff they take about 3 s."""
STILL_WORKING: Final = frozenset(("the response status was 202", "the response was ONGOING"))
"""Recorded errors of attempts to which the participant responded that it needs more time."""

_K = TypeVar("_K")
_V = TypeVar("_V")
_FailureRows = list[Mapping[tuple[int, str], Callback | Failure]]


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
    """Participants that fail, in their callbacks or by their own reports.

    Attributes:
        callbacks: number of participants whose last attempt failed.
        transactions: number of transactions with a participant that fails persistently.
        first: transaction id, name and record of the oldest such participant.
        ids: the transactions with a participant whose last attempt failed, sorted.
    """

    callbacks: int
    transactions: int
    first: tuple[int, str, Callback | Failure] | None
    ids: list[int]


class IdlePoller(NamedTuple):
    """A poller whose last worker left its ring `seconds` ago."""

    ring: str
    seconds: float


class Backlog(NamedTuple):
    """Result of one survey."""

    handoffs: Handoffs
    failures: Failures
    pollers: list[IdlePoller]
    relays: FailingRelays
    runs: StalledRuns


class Surveyor:
    """Source of surveys, which reuses the result of a large one: the console polls every 2 s."""

    def __init__(self) -> None:
        self._running = asyncio.Lock()
        self._last: tuple[Handoffs, Failures, list[IdlePoller], FailingRelays] | None = None
        self._valid_until = 0.0
        self._runs = RunSurveyor()
        self._failures = Failures(0, 0, None, [])
        self._failure_rows: _FailureRows = [{}, {}]

    async def survey(
        self, gateway: Gateway, health: HealthConfig, *, must_be_complete: bool = False
    ) -> Backlog:
        """Scan the rings, their members, the callbacks, the sessions and the runs of sagas.

        Args:
            must_be_complete: wait for a long scan of the runs. The result before it can be of any
                age, or empty.
        """
        max_wait = None if must_be_complete else sagas.MAX_WAIT
        machine, now = gateway.machine, asyncio.get_running_loop().time
        runs = await self._runs.survey(gateway, health.max_step_age, max_wait)
        async with self._running:
            if self._last is None or now() >= self._valid_until:
                handoffs = await _handoffs(gateway, health.max_handoff_age)
                rows = len(machine.rings.handoff.incarnations) + await self._scan_failures(machine)
                rows += len(machine.rings.table) + len(machine.sessions.table)
                pollers = await _idle_pollers(gateway)
                self._last = handoffs, self._failures, pollers, await _relays(machine)
                self._valid_until = now() + rows // ROWS_PER_SECOND
            return Backlog(*self._last, runs)

    async def _scan_failures(self, machine: Machine) -> int:
        """Update the failures, and return the number of rows that this has scanned."""
        callbacks = machine.transactions.callbacks
        tables: _FailureRows = [callbacks.table.rows, callbacks.failures.table.rows]
        # A change replaces a record, so this compares only pointers while participants wait.
        if tables == self._failure_rows:
            return 0
        copies: _FailureRows = [dict(table) for table in tables]
        self._failures = await _failures(copies)
        self._failure_rows = copies
        return sum(map(len, copies))


async def _handoffs(gateway: Gateway, max_age: float) -> Handoffs:
    machine, ages = gateway.machine, gateway.handoff_ages
    owed = overdue = 0
    oldest: list[OwedHandoff] = []
    async for rows in _slices(machine.rings.handoff.incarnations.rows, "waited_for"):
        for (ring, _), one in rows:
            if machine.sessions.live(one.session) is None:
                continue
            age = ages.of(ring, one)
            owed += 1
            member = machine.rings.members.get((ring, one.member))
            if member is not None and poller_status(member.meta) is not None:
                continue  # its timeout ends the wait, and it goes on polling meanwhile
            overdue += 0 < max_age < age
            if len(oldest) < LISTED_HANDOFFS or age > oldest[-1].seconds:
                oldest.append(OwedHandoff(age, ring, one.member, one.session))
                oldest = sorted(oldest, reverse=True)[:LISTED_HANDOFFS]
    return Handoffs(owed, overdue, oldest)


async def _idle_pollers(gateway: Gateway) -> list[IdlePoller]:
    """Return the pollers without workers, by name. Only the last member marks a ring as theirs."""
    rings = gateway.machine.rings
    found = []
    async for rows in _slices(rings.table.rows, "settings.handoff"):
        for name, ring in rows:
            change = rings.changes.get((name, ring.version))
            meta = change and change.before and change.before.meta
            # A call of `work(once=True)` is meant to leave the ring empty.
            if not meta or poller_status(meta) is None or meta.get("once"):
                continue
            if not rings.current_members(name):
                found.append(IdlePoller(name, gateway.handoff_ages.of_version(name, ring.version)))
    return sorted(found)


def poller_status(meta: Meta | None) -> dict[str, Any] | None:
    """Return the status in a member's meta, or None if the member is no worker of a poller."""
    status = None if meta is None else meta.get("poller")
    return status if isinstance(status, dict) and "keys" in status else None


async def _failures(tables: _FailureRows) -> Failures:
    failing = 0
    numbers: set[int] = set()
    ids: set[int] = set()
    first = None
    for table in tables:
        async for rows in _slices(table, "attempts"):
            for (number, participant), row in rows:
                failing += 1
                ids.add(number)
                if row.attempts >= PERSISTENT and row.error not in STILL_WORKING:
                    numbers.add(number)
                    if first is None or number < first[0]:
                        first = number, participant, row
    return Failures(failing, len(numbers), first, sorted(ids))


async def _relays(machine: Machine) -> FailingRelays:
    found = FailingRelays()
    async for rows in _slices(machine.sessions.table.rows, "meta"):
        found = found.plus(session for _, session in rows if session.expires > machine.clock)
    return found


async def _slices(rows: Mapping[_K, _V], having: str) -> AsyncIterator[Iterator[tuple[_K, _V]]]:
    """Yield the rows whose attribute `having` is true, and run the event loop between slices."""
    keys, values = list(rows), list(rows.values())  # a list of pairs would allocate each pair
    for start in range(0, len(keys), SCAN_BATCH):
        if start:
            await asyncio.sleep(0)
        part = slice(start, start + SCAN_BATCH)
        pairs = zip(keys[part], values[part], strict=True)
        yield compress(pairs, map(attrgetter(having), values[part]))


def backup_age(machine: Machine) -> float:
    """Return the seconds since the last recorded backup; infinity if there is none."""
    last = machine.backups.last
    return float("inf") if last is None else max(time.time() - last / 1000, 0.0)
