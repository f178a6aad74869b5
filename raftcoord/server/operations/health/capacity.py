"""Use of the memory budget over time: how long the space lasts, and when to warn.

Each node samples its own copy of the state, so a restart resets its estimates. The state machine
never sees them.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from raftcoord.machine.budget import MEMORY, NAMES, SHARE, Share, Usage
from raftcoord.machine.machine import Machine
from raftcoord.server.operations.health.backlog import ROWS_PER_SECOND, SCAN_BATCH
from raftcoord.server.operations.health_problems import HealthProblem
from raftcoord.server.operations.timers import Timers

_log = logging.getLogger("raftcoord.capacity")

INTERVAL: Final = 15
"""Seconds between samples."""
SUSTAINED: Final = 1_200
"""Seconds of growth after which an estimate can cause a warning. It is twice the retention of
idempotency keys, so that their ramp after a rise in traffic does not."""
WINDOWS: Final = (120, SUSTAINED, 14_400)
"""Seconds over which growth is measured. The shortest window with steady growth counts."""
HORIZON: Final = 60
"""Multiple of a window beyond which its growth is not extrapolated: it may be noise."""
NEARLY_FULL: Final = 0.8
"""Share of its space from which a feature is low on memory. Rejections can begin at 8/9."""
FILLING: Final = 0.6
"""Share from which a feature is low on memory if sustained growth leaves less than `SOON`."""
SOON: Final = 3_600
QUIET: Final = 900
"""Seconds for which a shortage must have been over before it is logged again."""
_REJECTED_PERCENT: Final = 100 * SHARE // (SHARE + 1)


class Outlook(NamedTuple):
    """Memory use of a feature, and its trend.

    Attributes:
        limit_name: the limit that leaves it the least space: its own name or "memory".
        fill: share of its space that it uses; 0 if nothing limits it.
        seconds_left: estimated time until rejections can begin; None without steady growth.
        is_low: whether the operator should act.
    """

    usage: Usage
    limit_name: str
    fill: float
    seconds_left: float | None
    is_low: bool


class _Sample(NamedTuple):
    time: float
    margins: dict[str, int]


class Capacity:
    """Recent history of the memory use, and the estimates that follow from it."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque(maxlen=max(WINDOWS) // INTERVAL + 1)
        self._limits: list[int | None] = []
        self._last_low: dict[str, float] = {}
        self._scanning = asyncio.Lock()
        self._largest: dict[str, tuple[str, int]] = {}
        self._largest_valid_until = 0.0

    def open(self, timers: Timers, machine: Machine, is_ready: Callable[[], bool]) -> None:
        """Take a sample every `INTERVAL`, except while the node catches up."""

        def tick() -> None:
            if is_ready():
                self.sample(machine, asyncio.get_running_loop().time())

        timers.repeat(INTERVAL, tick)

    def sample(self, machine: Machine, now: float) -> None:
        """Record the present use, and log each limit that has become low."""
        if self._limits != _limits(machine):  # a lowered limit would look like growth
            self._limits = _limits(machine)
            self._samples.clear()
        self._samples.append(_Sample(now, {it.name: _margin(it) for it in machine.budget.usage()}))
        for outlook in shortages(self.outlooks(machine)):
            last = self._last_low.get(outlook.limit_name)
            if last is None or now - last > QUIET:
                _log.warning("%s", describe(outlook).text)
            self._last_low[outlook.limit_name] = now

    def outlooks(self, machine: Machine) -> list[Outlook]:
        """Return the outlook of each feature."""
        usages = sorted(machine.budget.usage(), key=lambda it: (it.name not in NAMES, it.name))
        has_history = self._limits == _limits(machine)
        return [self._outlook(usage, has_history) for usage in usages]

    def _outlook(self, usage: Usage, has_history: bool) -> Outlook:
        if usage.free is None:
            return Outlook(usage, MEMORY, 0.0, None, False)
        is_own = usage.limit is not None and usage.free == max(usage.limit - usage.used, 0)
        fill = usage.used / (usage.used + usage.free) if usage.free else 1.0
        estimates = {
            window: left
            for window in (WINDOWS if has_history else ())
            if (left := self._seconds_left(usage, window)) is not None
        }
        is_filling = fill >= FILLING and estimates.get(SUSTAINED, SOON) < SOON
        is_low = usage.name in NAMES and (fill >= NEARLY_FULL or is_filling)
        left = next(iter(estimates.values()), None) if _margin(usage) > 0 else 0.0
        return Outlook(usage, usage.name if is_own else MEMORY, fill, left, is_low)

    def _seconds_left(self, usage: Usage, window: int) -> float | None:
        """Extrapolate the growth of a window, if each of its quarters had half the average."""
        step = window // INTERVAL // 4
        if len(self._samples) <= 4 * step:
            return None
        samples = [self._samples[-1 - quarter * step] for quarter in range(5)]
        growths = [b.margins[usage.name] - a.margins[usage.name] for a, b in pairwise(samples)]
        if sum(growths) <= 0 or min(growths) < sum(growths) / 8:
            return None
        left = _margin(usage) / sum(growths) * (samples[0].time - samples[-1].time)
        return left if left <= HORIZON * window else None

    async def largest_owners(self, machine: Machine) -> Mapping[str, tuple[str, int]]:
        """Return feature → its largest owner and that owner's bytes.

        There can be a million names of slots, so the result is reused like a survey.
        """
        now = asyncio.get_running_loop().time
        async with self._scanning:
            if now() >= self._largest_valid_until:
                owners = {it.name: it.owners for it in machine.budget.usage()}
                found = {name: await _largest(shares) for name, shares in owners.items()}
                self._largest = {name: one for name, one in found.items() if one is not None}
                count = sum(map(len, owners.values()))
                self._largest_valid_until = now() + count // ROWS_PER_SECOND
            return self._largest


async def _largest(shares: Mapping[str, int]) -> tuple[str, int] | None:
    """Return the entry with the highest value, and run the event loop between slices."""
    owners, sizes = list(shares), list(shares.values())
    found = None
    for start in range(0, len(sizes), SCAN_BATCH):
        if start:
            await asyncio.sleep(0)
        size = max(sizes[start : start + SCAN_BATCH])
        if found is None or size > found[1]:
            found = owners[sizes.index(size, start)], size
    return found


def _limits(machine: Machine) -> list[int | None]:
    return [machine.budget.limit(name) for name in NAMES]


def _margin(usage: Usage) -> int:
    """Return a number that falls to 0 where an owner of the whole feature would be rejected.

    It also falls if other features take the space that they share.
    """
    return 0 if usage.free is None else SHARE * usage.free - usage.used


def shortages(outlooks: Iterable[Outlook]) -> list[Outlook]:
    """Return one feature for each limit that is low: the largest."""
    found: dict[str, Outlook] = {}
    for outlook in sorted(outlooks, key=lambda it: it.usage.used, reverse=True):
        if outlook.is_low:
            found.setdefault(outlook.limit_name, outlook)
    return list(found.values())


def describe(outlook: Outlook) -> HealthProblem:
    """Return the problem of a feature that is low on memory."""
    name, left = outlook.usage.name, outlook.seconds_left
    problem = partial(
        HealthProblem,
        feature=name,
        records="idempotency keys" if name == "idempotency" else name,
        limit=outlook.limit_name,
        percent=int(outlook.fill * 100),
    )
    if left is None:
        return problem("budget-low", limit_percent=_REJECTED_PERCENT)
    return problem("budget-filling", seconds=left) if left else problem("budget-full")


def large_shares(machine: Machine) -> list[Share]:
    """Return, for each limit, the largest identity if it holds nearly all that it can get."""
    shares = machine.budget.largest_shares()
    return [it for it in shares if it.held >= NEARLY_FULL * (it.held + it.free)]


def describe_share(share: Share) -> HealthProblem:
    """Return the problem of an identity that holds nearly all that it can get."""
    return HealthProblem(
        "share-nearly-full",
        identity=share.identity,
        limit=share.limit_name,
        percent=100 * share.held // (share.held + share.free),
        limit_percent=_REJECTED_PERCENT,
    )
