"""No queue of requests grows beyond its bound: who finds one full is told so.

In a crowded world all of them fill within a moment, so it is looked at whenever a member tells a
caller something, and at every entry it applies; elsewhere twice a second is enough.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.server.in_flight import PlainGroup, Submission

BOUNDS = "bounds"


class Limits(Observer):
    """Compares what waits in a member with the world's sizes. `met`: bounds that were reached."""

    def __init__(self) -> None:
        self.met: set[str] = set()
        self._world: Any = None
        self._crowded = False

    def began(self, world: Any) -> None:
        self._world = world
        self._crowded = world.sizes.crowded

    def looked(self, time: float, world: Any) -> None:
        for name in world.members:
            self._look(name)

    def told(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        if self._crowded:
            self._look(member)

    def barrier(self, time: float, member: str, asked: float, index: int | None) -> None:
        if self._crowded:
            self._look(member)

    def applied(self, time: float, member: str, *_: Any) -> None:
        if self._crowded:
            self._look(member)

    def _look(self, name: str) -> None:
        member = self._world.hosts.get(name)
        gateway = getattr(member, "gateway", None)
        if member is None or gateway is None or not gateway.is_open:
            return
        sizes = self._world.sizes
        load = gateway.submissions._load
        window = _span(gateway.submissions._open.values())
        short, long = member.node.raft._queue._queues
        for what, size, limit in (
            ("commands without an outcome", load[0], sizes.in_flight),
            ("urgent commands without an outcome", load[1], sizes.in_flight),
            ("numbers given out", window, sizes.window),
            ("acquires", len(gateway.acquires), sizes.waiting),
            ("reads", gateway.reading._asking, sizes.waiting),
            ("waits for a revision", gateway.reading._waiting, sizes.waiting),
            ("proposals", len(long), sizes.queue),
            ("urgent proposals", len(short), sizes.queue),
        ):
            if size >= limit:
                self.met.add(what)
                if size > limit:
                    text = f"{name} has {size} {what}, and may have {limit}"
                    raise Violation(BOUNDS, text)


def _span(pending: Iterable[Submission]) -> int:
    """Return the width of the range of sequence numbers that pending commands have.

    Batches take numbers too, but those may lie beyond the window.
    """
    numbers = []
    for one in pending:
        numbers.append(one.seq)
        if isinstance(one, PlainGroup):
            numbers += [command.seq for command in one.commands]
    return max(numbers) - min(numbers) + 1 if numbers else 0
