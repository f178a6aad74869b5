"""Since when each client has been able to reach a working majority.

Most promises of the client hold only then (docs/operate/failures.md). The majority must be the same
throughout; the other members may do anything.
"""

from __future__ import annotations

from itertools import combinations, permutations, product
from math import inf

from chaos.simulation.observer import Observer, World

RECOVERY = 3.0
"""Seconds after the end of a fault in which TCP retransmits, and members reconnect and elect."""


class Reach(Observer):
    """Observer of the faults between the members, and between them and these client hosts."""

    def __init__(self, clients: list[str]) -> None:
        self._clients = clients
        self._world: World = None
        self._since: dict[tuple[str, tuple[str, ...]], float] = {}  # by client and majority
        self._slow_until: dict[str, float] = {}  # by client
        self._narrowed_at: dict[str, float] = {}  # by client
        self._leader: str | None = None
        self._leader_since = inf

    def began(self, world: World) -> None:
        self._world = world

    def since(self, client: str, *, same_leader: bool = False) -> float:
        """Return the time from which the client has had a working majority; infinity for none.

        Args:
            same_leader: one member of that majority must have led throughout.
        """
        times = [
            max(time, self._leader_since) if same_leader else time
            for (name, majority), time in self._since.items()
            if name == client and (not same_leader or self._leader in majority)
        ]
        return min(times, default=inf) + RECOVERY

    def slow_until(self, client: str) -> float:
        """Return the last time at which a member responded to the client over a slow link."""
        return self._slow_until.get(client, 0.0)

    def narrowed_at(self, client: str) -> float:
        """Return the last time at which one of the client's majorities stopped working."""
        return self._narrowed_at.get(client, 0.0)

    def tick(self, time: float, world: World) -> None:
        delay = world.loop.net.delay
        for client, member in product(self._clients, world.members):
            if 0 < delay(client, member) + delay(member, client) < inf:
                self._slow_until[client] = time
        working = [name for name in world.members if self._works(name) and not world.loop.net.loss]
        before = self._since
        self._since = {
            (client, majority): before.get((client, majority), time)
            for majority in combinations(working, len(world.members) // 2 + 1)
            if all(self._carries(*way) for way in permutations(majority, 2))
            for client in self._clients
            if not world.loop.is_paused(client)
            and all(self._carries(client, it) and self._carries(it, client) for it in majority)
        }
        self._narrowed_at |= {key[0]: time for key in before if key not in self._since}

    def fault(self, time: float, name: str, detail: str) -> None:
        if name == "storm":  # its resets can follow each other faster than a handshake
            self._since.clear()
        self.tick(time, self._world)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self.tick(time, self._world)

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if role == "leader":
            self._leader, self._leader_since = member, time
        elif member == self._leader:
            self._leader = None

    def _works(self, name: str) -> bool:
        member = self._world.members[name]
        is_running = member.node is not None and not (member.paused or member.stopping)
        return is_running and not member.env.is_stalled

    def _carries(self, source: str, target: str) -> bool:
        return not self._world.loop.net.delay(source, target)
