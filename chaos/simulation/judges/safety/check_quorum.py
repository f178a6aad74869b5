"""A leader that loses contact with its majority steps down.

Source: Ongaro's dissertation, §6.2. Stepping down after an election timeout keeps clients from
waiting for entries that can never commit.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation

LIVENESS = "liveness"
MARGIN = 1.0
"""Allowance in virtual seconds for a heartbeat, a tick, and a pause between two ticks."""


class CheckQuorum(Observer):
    """Tracker of when each leader last received bytes from each host."""

    def __init__(self) -> None:
        self._leads: dict[str, float] = {}
        self._heard: dict[tuple[str, str], float] = {}
        self._voters: dict[str, frozenset[str]] = {}

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if role == "leader":
            self._leads.setdefault(member, time)
        else:
            self._leads.pop(member, None)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._leads.pop(member, None)

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        if target in self._leads:
            self._heard[source, target] = time

    def tick(self, time: float, world: Any) -> None:
        for member, since in list(self._leads.items()):
            host = world.hosts[member]
            voters = frozenset(() if host.node is None else host.node.core.voters)
            # A change of voters changes the majority, so the timeout restarts.
            others = self._voters.get(member, voters) != voters
            self._voters[member] = voters
            idle = host.paused or host.node is None or host.node._stopped
            if idle or others or not world.clocks_honest:
                self._leads[member] = time
                continue
            timeout = host.node.settings.core.election_max + MARGIN
            if time - since <= timeout:
                continue
            heard = [
                voter
                for voter in voters
                if voter == member or self._heard.get((voter, member), since) > time - timeout
            ]
            if 2 * len(heard) <= len(voters):
                text = f"{member} still leads without contact to a majority for {timeout:.1f} s"
                raise Violation(LIVENESS, text)
