"""The memory that the system allows this node, compared with the memory budget.

The kernel kills a process that exceeds its cgroup's limit or the machine's RAM, and throttles one
above `memory.high` until it misses its heartbeats. The node can name these causes only beforehand.
Swap does not count, because each snapshot reads the whole state.

A budget that does not fit is a warning, because many clusters never come near theirs. It becomes a
problem when the state approaches what the limit can hold.
"""

import logging
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from math import ceil
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from raftcoord.commands import KeyBounds
from raftcoord.machine.budget import HISTORY, MEMORY
from raftcoord.machine.machine import Machine
from raftcoord.server.operations.health.capacity import NEARLY_FULL
from raftcoord.server.operations.health_problems import HealthProblem

_log = logging.getLogger("raftcoord.capacity")

MIB: Final = 1 << 20
INTERVAL: Final = 2.0
"""Seconds between checks. Both the budget and a container's limit can change at any time."""
_UNLIMITED: Final = 1 << 62
"""cgroup v1 shows no limit as 2**63, rounded down to a page."""


def memory_needed(budget: int) -> int:
    """Return a node's bytes for a state of `budget` bytes (docs/operate/capacity.md)."""
    return 128 * MIB + 3 * budget


class Limit(NamedTuple):
    """A limit on this process's memory, in bytes.

    Attributes:
        source: the kind of limit, such as "cgroup".
        reserved: address space that counts towards it but holds no data, such as threads' stacks.
    """

    size: int
    source: str
    reserved: int = 0

    @property
    def usable(self) -> int:
        return self.size - self.reserved

    def __str__(self) -> str:
        return f"{self.size // MIB} MiB ({self.source})"


def read_limit(root: Path = Path("/")) -> Limit | None:
    """Return the tightest limit; None if the system shows none.

    Args:
        root: the folder that contains proc and sys.
    """
    limits = [*_cgroup_limits(root), *_resource_limits(root)]
    if ram := _sizes(root / "proc/meminfo").get("MemTotal"):
        limits.append(Limit(ram, "RAM"))
    return min(limits, key=lambda limit: limit.usable, default=None)


def _cgroup_limits(root: Path) -> Iterator[Limit]:
    """Yield the limits of this process's cgroup and its ancestors (cgroups(7)).

    A container may see only its own cgroup, as the root, although /proc names the host's path.
    """
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            mount = root / "sys/fs/cgroup"
            sources = {"memory.max": "cgroup", "memory.high": "cgroup's memory.high"}
        elif "memory" in controllers.split(","):
            mount, sources = root / "sys/fs/cgroup/memory", {"memory.limit_in_bytes": "cgroup"}
        else:
            continue
        own = PurePosixPath(path.lstrip("/"))
        for group, name in product((own, *own.parents), sources):
            text = _read(mount / group / name).strip()
            if text.isdecimal() and int(text) < _UNLIMITED:
                yield Limit(int(text), sources[name])


def _resource_limits(root: Path) -> Iterator[Limit]:
    import resource  # not available on Windows

    for kind, source, counted, resident in (
        (resource.RLIMIT_AS, "ulimit -v", "VmSize", "VmRSS"),
        (resource.RLIMIT_DATA, "ulimit -d", "VmData", "RssAnon"),
    ):
        size = resource.getrlimit(kind)[0]
        if 0 <= size < _UNLIMITED:
            sizes = _sizes(root / "proc/self/status")
            yield Limit(size, source, sizes.get(counted, 0) - sizes.get(resident, 0))


def _sizes(path: Path) -> dict[str, int]:
    """Return the bytes of each line like "MemTotal: 1024 kB" (proc(5))."""
    lines = map(str.split, _read(path).splitlines())
    return {it[0].rstrip(":"): int(it[1]) << 10 for it in lines if it[2:] == ["kB"]}


def _read(path: Path) -> str:
    with suppress(OSError):
        return path.read_text(errors="surrogateescape")
    return ""


class MemoryLimit:
    """Comparison of a node's limit with its state and the budget.

    Attributes:
        limit: the limit at the last check; None if there is none, and before the first.
    """

    def __init__(self, node: str, machine: Machine) -> None:
        self.limit: Limit | None = None
        self._node = node
        self._machine = machine
        self._logged: object = None

    def check(self, limit: Limit | None) -> None:
        """Adopt the present limit, and log a warning or problem that is new."""
        self.limit = limit
        problems, warnings = self.problems(), self.warnings()
        # The figures in the texts drift, which is no news.
        news = (str(limit), self._budget(), self._history_limit(), bool(problems), bool(warnings))
        if news != self._logged:
            self._logged = news
            for found in problems or warnings:
                _log.log(logging.ERROR if problems else logging.WARNING, "%s", found.text)

    def warnings(self) -> list[HealthProblem]:
        """Return the warning about a budget that the limit cannot hold."""
        limit, budget = self.limit, self._budget()
        if limit is None or budget is None:
            return []
        history = self._history_limit() or 0
        excess = self._above_default_history(history)
        if memory_needed(budget + excess) <= limit.usable:
            return []
        needed = ceil((memory_needed(budget + excess) + limit.reserved) / MIB)
        code = "memory-below-history" if excess else "memory-below-budget"
        sizes = {"budget_mib": budget // MIB, "history_mib": history // MIB, "needed_mib": needed}
        return [self._problem(code, limit, **sizes)]

    def problems(self) -> list[HealthProblem]:
        """Return the problem of a state that nears the limit, with no budget to stop it in time."""
        limit, machine = self.limit, self._machine
        is_bounded = self._budget() is not None and self._history_limit() is not None
        if limit is None or (is_bounded and not self.warnings()):
            return []
        used = machine.budget.used + self._above_default_history(machine.key_store.history.size)
        used += machine.transactions.remembered.size
        # The formula's fixed part provides for load. An idle node runs with less, so it leaves
        # some space even under a lower limit.
        space = max(limit.usable - memory_needed(0), limit.size // 4)
        if memory_needed(used) - memory_needed(0) < NEARLY_FULL * space:
            return []
        return [self._problem("memory-nearly-full", limit, used_mib=used // MIB)]

    def _problem(self, code: str, limit: Limit, **sizes: int) -> HealthProblem:
        return HealthProblem(
            code, node=self._node, source=limit.source, limit_mib=limit.size // MIB, **sizes
        )

    def _history_limit(self) -> int | None:
        return self._machine.budget.limit(HISTORY)

    def _above_default_history(self, size: int) -> int:
        """Return the bytes of a history of this size for which `memory_needed` does not provide."""
        return max(size - self._machine.budget.buffer_size(KeyBounds.KEY_HISTORY_BYTES), 0)

    def _budget(self) -> int | None:
        return self._machine.budget.limit(MEMORY)
