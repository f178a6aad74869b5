"""Simulated clients make the nodes batch commands."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from chaos.simulation.observer import Observer
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate
from raftcoord.commands import Batch, Envelope
from raftcoord.machine.machine import Applied


class Batches(Observer):
    """Counter of batches and their contents."""

    def __init__(self) -> None:
        self.seen = Counter[str]()
        self._leader = ""
        self._newest = 0

    def began(self, world: Any) -> None:
        self._newest = 0

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if role == "leader":
            self._leader = member

    def applied(self, time: float, member: str, index: int, *rest: Any) -> None:
        applied: Applied = rest[3]
        if index > self._newest:
            self._newest = index
            if applied.envelope is not None and isinstance(applied.envelope.command, Batch):
                self._count(applied.envelope, applied.envelope.command)
                self.seen["repeated"] += not applied.ends

    def _count(self, envelope: Envelope, batch: Batch) -> None:
        if len(batch.parts) < 2:
            return
        self.seen["batches"] += 1
        by_leader = envelope.gateway.partition("#")[0] == self._leader
        self.seen["by the leader" if by_leader else "by a follower"] += 1
        if len({part.command.priority for part in batch.parts}) == 2:
            self.seen["with and without priority"] += 1
        for part in batch.parts:
            self.seen[type(part.command).__name__] += 1
            self.seen["keyed"] += part.key is not None


@pytest.mark.slow
def test_commands_of_many_callers_share_entries() -> None:
    batches = Batches()
    profile = replace(PROFILES["three"], way="direct")
    for seed in (1, 2, 3):
        assert simulate(seed, profile, observers=(batches,)).broken is None
    assert batches.seen["batches"] > 50
    few = {
        what: batches.seen[what]
        for what in (
            "by the leader",
            "by a follower",
            "with and without priority",
            "keyed",
            "AcquireLock",
            "ReleaseLock",
            "KeepAlive",
        )
        if batches.seen[what] < 5
    }
    assert not few
