"""Sums of the faults that the workers of pollers publish in `meta["poller"]` of their members.

Any client can write any meta, so a field of the wrong type or size counts as absent. Only scrapes
use these sums: a failing poller is no problem of the cluster.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from raftcoord.commands import Meta
from raftcoord.machine.machine import Machine
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.operations.health.backlog import ROWS_PER_SECOND, poller_status
from raftcoord.shared.incremental import Incremental, batches

MAX_NAMED: Final = 100
"""Pollers that get series of their own."""
MAX_COUNT: Final = 10**9
"""Keys that a worker can plausibly report."""
MEMBERS_PER_STEP: Final = 500
OTHERS: Final = ""
"""Label of the sum over all pollers that are not named. No ring has this name."""


class Faults(NamedTuple):
    """The faults of some workers. The fields' names are the values of the metric's label `kind`."""

    failing_keys: int = 0
    overdue_keys: int = 0
    failing_listings: int = 0

    def plus(self, other: "Faults") -> "Faults":
        """Return the sum of both."""
        return Faults(*(mine + theirs for mine, theirs in zip(self, other, strict=True)))


_NO_FAULTS: Final = Faults()


class _Survey:
    """The latest scan of one state machine, which scrapes share and reuse if it was large."""

    def __init__(self) -> None:
        self.running = asyncio.Lock()
        self.faults: dict[str, Faults] = {}
        self.valid_until = float("-inf")


_SURVEYS: Final = WeakKeyDictionary[Machine, _Survey]()


async def poller_faults(
    machine: Machine, pacer: Pacer, may_name: Callable[[str], bool]
) -> dict[str, Faults]:
    """Return the faults of `OTHERS`, and by name those of at most `MAX_NAMED` failing pollers.

    Args:
        may_name: returns whether the caller may see a ring's name.
    """
    survey, now = _SURVEYS.setdefault(machine, _Survey()), asyncio.get_running_loop().time
    async with survey.running:
        if now() >= survey.valid_until:
            survey.faults = await pacer.run(_scan(machine))
            survey.valid_until = now() + len(machine.rings.members) // ROWS_PER_SECOND
    faults = dict(survey.faults)
    for name in survey.faults:
        if name != OTHERS and not may_name(name):
            _move_to_others(faults, name)
    return faults


def _scan(machine: Machine) -> Incremental[dict[str, Faults]]:
    rows = machine.rings.members.rows
    # Copies, because members change between steps. A list of pairs would allocate each pair.
    members = zip(list(rows), list(rows.values()), strict=True)
    faults = {OTHERS: _NO_FAULTS}
    for batch in batches(members, MEMBERS_PER_STEP):
        for (ring, _), member in batch:
            if (found := _faults_in(member.meta)) != _NO_FAULTS:
                faults[ring] = faults.get(ring, _NO_FAULTS).plus(found)
        # By name, not by size, so that all nodes and scrapes name the same pollers.
        for name in sorted(faults.keys() - {OTHERS})[MAX_NAMED:]:
            _move_to_others(faults, name)
        yield
    return faults


def _move_to_others(faults: dict[str, Faults], name: str) -> None:
    faults[OTHERS] = faults[OTHERS].plus(faults.pop(name))


def _faults_in(meta: Meta | None) -> Faults:
    if (status := poller_status(meta)) is None:
        return _NO_FAULTS
    return Faults(
        failing_keys=plausible_count(status.get("failing")),
        overdue_keys=plausible_count(status.get("overdue")),
        failing_listings=int(status.get("listing_fails") is True),
    )


def plausible_count(value: object) -> int:
    """Return a count from a meta, or 0 if it has the wrong type or size."""
    return value if type(value) is int and 0 <= value <= MAX_COUNT else 0
