"""No queue or table grows without bound, and nothing leaks.

Request queues never exceed their configured limits. With very low limits they fill quickly, so they
are then checked at every proposal outcome, read barrier and applied entry, not only at every tick.

The other limits assume the simulated load of some tens of operations per virtual second. They are
far above any observed size. Queues must be empty once all operations have completed.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from chaos.simulation.judges.base import BOUNDS, Judge
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.profiles import Profile
from chaos.simulation.violation import Violation

DEFAULT_PROFILE = Profile("usual")

LIMITS = {
    "queued": 400,
    "appended": 400,
    "forwarded": 400,
    "held": 1_500,
    "submissions": 600,
    "acquires": 300,
    "decisions": 100,
    "reads": 300,
    "unsent": 1 << 20,
    "journal": 1 << 18,
    "answers": 1_000,
    "timers": 500,
    "tasks": 400,
}
"""Per-member limits under the default load: ten times the maximum seen in several hundred seeds.
`unsent` and `journal` are in bytes, the others are counts.
"""

EMPTY = ("queued", "appended", "forwarded", "submissions", "acquires", "decisions", "reads")
"""Queues that must be empty at the end of a run."""

AT_REST = {"held": 16, "timers": 40, "tasks": 40, "answers": 200}
"""Per-member limits at the end of a run. They allow for heartbeat responses held by a slow sync,
periodic tasks, connections, and some seconds of stored replies that accumulated behind a waiting
request and that no later request has released.
"""


class Bounds(Judge):
    """Monitor of everything that can grow. `met` names the limits that were reached."""

    def __init__(self) -> None:
        self.met: set[str] = set()

    def tick(self, time: float, world: Any) -> None:
        for name, sizes in sizes_of(world).items():
            for what, size in sizes.items():
                self._check(name, what, size, round(LIMITS[what] * _scale(world.profile)))
            self._check_queues(name)

    def applied(self, entry: AppliedEntry) -> None:
        self._check_if_crowded(entry.member)

    def resolved(self, time: float, member: str, *_: object) -> None:
        self._check_if_crowded(member)

    def barrier(self, time: float, member: str, *_: object) -> None:
        self._check_if_crowded(member)

    def _check_if_crowded(self, name: str) -> None:
        if self.world.sizes.crowded:
            self._check_queues(name)

    def _check_queues(self, name: str) -> None:
        member, sizes = self.world.hosts[name], self.world.sizes
        gateway = member.gateway
        if gateway is None or not gateway.is_open:
            return
        load = gateway.submissions._load
        # Batches take numbers too, but those may lie beyond the window.
        numbers = gateway.submissions._open
        window = max(numbers) - min(numbers) + 1 if numbers else 0
        short, long = member.node.raft.proposals.queue._queues
        self._check(name, "pending commands", load[0], sizes.in_flight)
        self._check(name, "pending priority commands", load[1], sizes.in_flight)
        self._check(name, "request numbers in use", window, sizes.window)
        waits = gateway.acquires._waits.values()
        counted = (it for it in waits if it.has_place or (it.queued and not it.cancelling))
        waiters = Counter(wait.caller.identity for wait in counted)
        self._check(name, "acquires", max(waiters.values(), default=0), sizes.waiting)
        self._check(name, "acquires of all", waiters.total(), gateway.acquires.places.capacity)
        self._check(name, "reads", gateway.reads._in_flight, sizes.waiting)
        self._check(name, "waits for a revision", gateway.reads._waiting, sizes.waiting)
        self._check(name, "proposals", len(long), sizes.queue)
        self._check(name, "priority proposals", len(short), sizes.queue)

    def _check(self, name: str, what: str, size: int, limit: int) -> None:
        if size > limit:
            raise Violation(BOUNDS, f"{name} has {size} {what}; the limit is {limit}")
        if size == limit:
            self.met.add(what)

    def ended(self, time: float, world: Any) -> None:
        for name, sizes in sizes_of(world).items():
            for what, most in (dict.fromkeys(EMPTY, 0) | AT_REST).items():
                if sizes[what] > most * _scale(world.profile):
                    raise Violation(BOUNDS, f"{name} is idle but still has {sizes[what]} {what}")


def _scale(profile: Profile) -> float:
    """Return the factor by which a larger load may exceed the limits."""
    return max(1.0, profile.clients / DEFAULT_PROFILE.clients, profile.load / DEFAULT_PROFILE.load)


def sizes_of(world: Any) -> dict[str, dict[str, int]]:
    """Return member → resource → current size."""
    timers = Counter(
        timer.host.name
        for *_, timer in world.loop._timers
        if timer.host.alive and not timer.cancelled() and not _is_heartbeat(timer)
    )
    tasks = Counter(task.host.name for task in world.loop.tasks())
    return {
        name: {**_sizes(member), "timers": timers[name], "tasks": tasks[name]}
        for name, member in world.members.items()
        if member.node is not None
    }


def _is_heartbeat(timer: Any) -> bool:
    """Return whether this is a WebSocket heartbeat; aiohttp keeps it after the socket dies."""
    return getattr(timer._callback, "__name__", "") == "_send_heartbeat"


def _sizes(member: Any) -> dict[str, int]:
    raft, gateway = member.node.raft, member.gateway
    journal, net = raft.core.log, member.node._net
    reading = gateway.reads if gateway.is_open else None
    return {
        **raft.proposals.backlog(),
        "submissions": len(gateway.submissions) if gateway.is_open else 0,
        "acquires": len(gateway.acquires) if gateway.is_open else 0,
        "decisions": sum(map(len, gateway.decisions._waits.values())),
        "reads": (
            len(raft.reads._read_waits)
            + sum(len(begun.reads) for begun in raft.reads.rounds._begun)
            + len(raft.reads.rounds.fresh)
            + sum(map(len, raft.reads.forwarded._requests.values()))
            + len(raft.reads.forwarded._fresh)
            + (0 if reading is None else reading._waiting + reading._in_flight)
        ),
        "unsent": sum(link.unsent + link.writer.size for link in net._links.values()),
        "journal": sum(len(chunk) for batch in journal._batches for chunk in batch.chunks),
        "answers": len(member.machine.dedup.replies),
    }
