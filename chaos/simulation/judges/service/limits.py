"""Request queues never exceed their configured limits.

With very low limits the queues fill quickly, so they are checked at every proposal outcome, read
barrier and applied entry. Otherwise a check per tick is enough.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation

BOUNDS = "bounds"


class Limits(Observer):
    """Comparison of queue lengths with `Sizes`. `met` names the limits that were reached."""

    def __init__(self) -> None:
        self.met: set[str] = set()
        self._world: Any = None
        self._crowded = False

    def began(self, world: Any) -> None:
        self._world = world
        self._crowded = world.sizes.crowded

    def tick(self, time: float, world: Any) -> None:
        for name in world.members:
            self._check(name)

    def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        if self._crowded:
            self._check(member)

    def barrier(self, time: float, member: str, asked: float, index: int | None) -> None:
        if self._crowded:
            self._check(member)

    def applied(self, time: float, member: str, *_: Any) -> None:
        if self._crowded:
            self._check(member)

    def _check(self, name: str) -> None:
        member = self._world.hosts.get(name)
        gateway = getattr(member, "gateway", None)
        if member is None or gateway is None or not gateway.is_open:
            return
        sizes = self._world.sizes
        load = gateway.submissions._load
        window = _span(gateway.submissions._open)
        short, long = member.node.raft.proposals.queue._queues
        for what, size, limit in (
            ("pending commands", load[0], sizes.in_flight),
            ("pending priority commands", load[1], sizes.in_flight),
            ("request numbers in use", window, sizes.window),
            ("acquires", len(gateway.acquires), sizes.waiting),
            ("reads", gateway.reads._in_flight, sizes.waiting),
            ("waits for a revision", gateway.reads._waiting, sizes.waiting),
            ("proposals", len(long), sizes.queue),
            ("priority proposals", len(short), sizes.queue),
        ):
            if size >= limit:
                self.met.add(what)
                if size > limit:
                    text = f"{name} has {size} {what}; the limit is {limit}"
                    raise Violation(BOUNDS, text)


def _span(numbers: Collection[int]) -> int:
    """Return the width of the range of sequence numbers that pending commands have.

    Batches take numbers too, but those may lie beyond the window.
    """
    return max(numbers) - min(numbers) + 1 if numbers else 0
