"""The processor time of a lookup and of a join, and the memory budget of a ring with handoff."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from importlib import import_module
from time import thread_time
from typing import Final

from bench.scenarios.partitions.cases import (
    BUDGET,
    CLASSIC,
    JOIN,
    LOOKUPS,
    PARTITIONS,
    SETTINGS,
    UHASHRING,
    Sizes,
    Value,
)
from bench.scenarios.partitions.machine import RING, RingMachine
from raftcoord.client.extensions import request
from raftcoord.commands import AcknowledgeRing, JoinRing, LeaveRing, OpenSession, SessionOpened
from raftcoord.testing import MemoryCluster

PASSES: Final = 3
"""Passes over the keys in one round, of which the fastest counts."""
TTL_MS: Final = 60_000


def _in_turns(rings: Sequence[str], rounds: int) -> Iterator[str]:
    """Yield the rings of each round, alternately reversed, because the machine's speed drifts."""
    for number in range(rounds):
        yield from reversed(rings) if number % 2 else rings


def _seconds(owner: Callable[[str], object], keys: list[str]) -> float:
    begun = thread_time()
    for key in keys:
        owner(key)
    return thread_time() - begun


def lookups(rings: Sequence[str], sizes: Sizes) -> Iterator[Value]:
    """Measure the client's `ring.get` beside uhashring's `get_node`."""
    members = [f"worker-{number}" for number in range(sizes.members)]
    keys = [f"user:{number}" for number in range(sizes.keys)]
    owners: dict[str, Callable[[str], object]] = {}
    with MemoryCluster() as cluster, cluster.client() as client:
        for name, ring in (("partitions", PARTITIONS), ("classic", CLASSIC)):
            client.ring(name).configure(**SETTINGS[ring])
            for member in members:
                request(client, "PUT", f"/v1/rings/{name}/members/{member}", {})
            owners[ring] = client.ring(name).get
        if UHASHRING in rings:
            owners[UHASHRING] = import_module("uhashring").HashRing(nodes=members).get_node
        for ring in _in_turns(list(owners), sizes.rounds):
            fastest = min(_seconds(owners[ring], keys) for _ in range(PASSES))
            yield Value(LOOKUPS, ring, len(keys) / fastest)


class _HandoffRing:
    """A ring with handoff, whose members acknowledge each change at once."""

    def __init__(self, ring: str) -> None:
        self.machine = RingMachine(ring, handoff=True)

    def join(self, member: str) -> float:
        """Add a member, and return the processor seconds of that entry."""
        session = self.machine.execute(OpenSession(TTL_MS))
        assert isinstance(session, SessionOpened)
        begun = thread_time()
        self.machine.execute(JoinRing(RING, member, session=session.id))
        took = thread_time() - begun
        self._acknowledge()
        return took

    def leave(self, member: str) -> None:
        """Remove a member."""
        self.machine.execute(LeaveRing(RING, member))
        self._acknowledge()

    def _acknowledge(self) -> None:
        handoff = self.machine.rings.handoff
        for born in handoff.waited_for(RING):
            owing = handoff.incarnations.rows[RING, born]
            self.machine.execute(
                AcknowledgeRing(RING, owing.member, version=owing.lost, session=owing.session)
            )


def joins(sizes: Sizes) -> Iterator[Value]:
    """Measure the budget of each of our rings, and then the join of its last member."""
    rings = {ring: _HandoffRing(ring) for ring in SETTINGS}
    last = f"worker-{sizes.members - 1}"
    for ring, made in rings.items():
        for number in range(sizes.members):
            made.join(f"worker-{number}")
        yield Value(BUDGET, ring, made.machine.budget.used / 1e6)
    for ring in _in_turns(list(rings), sizes.rounds):
        rings[ring].leave(last)
        yield Value(JOIN, ring, 1_000 * rings[ring].join(last))
