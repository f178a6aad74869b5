"""Liveness: a healthy cluster has a leader, commits and responds.

A cluster is healthy if all members run and vote and no link or disk fault is active. After
`SETTLED` seconds of health it must have a leader at every tick, respond promptly, and expire leases
within the guaranteed second, measured in elapsed time as well as cluster time.
"""

from __future__ import annotations

from typing import Any

from chaos.history import Invoke, Result
from chaos.simulation.judges.applied_log import AppliedLog
from chaos.simulation.judges.models.deadlines import LEASES, DeadlineModel
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation

LIVENESS = "liveness"
SETTLED = 6.0
"""Virtual seconds allowed for recovery: an election, five seconds for requests in flight, and node
startup.
"""
RESPONSE_TIME = 3.0
"""Virtual seconds within which a healthy cluster responds, excluding the request's `wait`."""
EXPIRY_DELAY = 1.0
MARGIN = 0.3
"""Allowance in virtual seconds for a heartbeat, a commit, and a second or two of clock drift."""
RATE_ERROR = 0.01


class Liveness(Observer):
    """Tracker of pending requests and of how long the cluster has been healthy."""

    def __init__(self, applied_log: AppliedLog, due: DeadlineModel) -> None:
        self._applied_log = applied_log
        self._due = due
        self.healthy_since: float | None = None
        self._open: dict[str, tuple[float, Invoke]] = {}
        self._entry: tuple[float, int] | None = None

    def read(self, entry: Any) -> None:
        """Record the virtual time and cluster time of the newest entry."""
        self._entry = (entry.time, entry.now)

    def invoked(self, time: float, line: Invoke) -> None:
        self._open[line.id] = (time, line)

    def completed(self, time: float, line: Result) -> None:
        self._open.pop(line.id, None)

    def started(self, time: float, member: str, life: int) -> None:
        self.healthy_since = None

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self.healthy_since = None

    def fault(self, time: float, name: str, detail: str) -> None:
        self.healthy_since = None

    def tick(self, time: float, world: Any) -> None:
        if not is_healthy(world):
            self.healthy_since = None
        elif self.healthy_since is None:
            self.healthy_since = time
        if self.healthy_since is None or time - self.healthy_since < SETTLED:
            return
        calm = f"the cluster has been healthy since {self.healthy_since:.3f}"
        leader = world.leader()
        if leader is None:
            raise Violation(LIVENESS, f"{calm} and has no leader; {world.describe()}")
        for begun, line in self._open.values():
            waits = time - max(begun, self.healthy_since + SETTLED)
            if waits > RESPONSE_TIME + float(line.arguments.get("wait", 0)):
                text = f"{calm}, and {line.kind} of {line.client} at {line.node} has waited since"
                raise Violation(LIVENESS, f"{text} {begun:.3f}")
        self._check_leases(time, self.healthy_since, world)

    def _check_leases(self, time: float, since: float, world: Any) -> None:
        """Check that deadlines fire on time under a stable leader."""
        if self._entry is None or self._entry[0] < since + SETTLED or not world.clocks_honest:
            return
        passed = (time - self._entry[0]) * (1 - RATE_ERROR) - EXPIRY_DELAY - MARGIN
        first = self._due.first()
        if first is not None and first[1] < self._entry[1] + passed * 1000:
            text = f"{first[0]} was due at {first[1]} ms, but no entry has fired it"
            raise Violation(LEASES, f"{text} by {time:.3f}")


def is_healthy(world: Any) -> bool:
    """Return whether no member, link or disk has an active fault."""
    net = world.loop.net
    if net._cuts or net._slow or net._narrow or net._damage or net.loss or net.loss_reset:
        return False
    for member in world.members.values():
        disk, env, node = member.disk, member.env, member.node
        if node is None or member.paused or member.stopping or env is None:
            return False
        if not node.core.is_voter():
            return False
        if disk.capacity is not None or disk.hook is not None or disk.fail_next_sync:
            return False
        if disk.failing_reads or disk.fail_next or env.sync != world.sync:
            return False
    return True


def is_reachable(world: Any, name: str) -> bool:
    """Return whether a member is running and none of its links has an active fault."""
    net = world.loop.net
    if net.loss or net.loss_reset:
        return False
    member = world.members.get(name)
    if member is None or member.node is None or member.paused or member.stopping:
        return False
    return not any(name in way for hurt in (net._cuts, net._slow, net._narrow) for way in hurt)
