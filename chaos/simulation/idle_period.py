"""Last phase of a run: a dead holder's lease must end on a cluster that writes nothing.

Under load, entries record the cluster time many times a second, which hides every way of losing it.
Here a client opens a session and disappears. After a while the leader is deposed, up to three
times, and a chosen member is elected: the same one, or one that has not heard it for long. The
session must end within its ttl, plus the time without a leader that the manual adds.
"""

from __future__ import annotations

from contextlib import ExitStack
from itertools import combinations
from random import Random
from typing import TYPE_CHECKING
from unittest.mock import patch

from chaos.checkers.common.clocks import RATE_ERROR
from chaos.simulation.cluster.allowances import expiry_delay
from chaos.simulation.cluster.recovery import remove_limits
from chaos.simulation.judges.base import LEASES
from chaos.simulation.violation import Violation
from raftcoord.consensus.rules.liveness import outage_time
from raftcoord.errors import LimitReached

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World

NAME = "idle"
"""Name of the client's host, and under which the observers learn of this phase's faults."""
ROUND_TRIP = 0.01
"""Virtual seconds that no round trip takes without a fault."""
PATIENCE = 15.0
"""Virtual seconds for new connections and retries, in steps that the phase does not judge."""


def check_idle_leases(world: World) -> None:
    """Run the phase, if the seed has it. Raises the first violation."""
    rng = Random(f"{world.seed}/idle")
    if rng.random() >= world.profile.idle_share or not world.clocks_honest:
        return
    period = _IdlePeriod(world)
    elections = rng.randint(0, 3) if len(world.members) > 2 else 0
    period.open_session(ttl=(elections + 1) * period.pause + 1)
    for _ in range(elections):
        rng.choice((period.reelect_leader, period.reelect_leader, period.elect_absentee))(rng)
    period.await_expiry()


class _IdlePeriod:
    """A session without a holder, and the faults that it meets.

    Attributes:
        pause: idle seconds before each election. Losing them must exceed every allowance.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._timeout = world.profile.election_timeout
        self._longest_outage = outage_time(
            election_timeout=self._timeout, sync=world.sync[1], round_trip=ROUND_TRIP
        )
        self._expiry_delay = expiry_delay(sync=world.sync[1], round_trip=ROUND_TRIP)
        self.pause = max(3.0, 4 * self._timeout)
        self._session = 0
        self._ttl = 0.0
        self._due = 0.0

    def open_session(self, ttl: float) -> None:
        """Open the session, and note by when it must end."""
        world = self._world
        self._ttl = round(ttl, 3)
        with world.loop.host(NAME):
            task = world.loop.create_task(self._open())
        world.until(task.done, PATIENCE + self._longest_outage, "an idle cluster opens a session")

    async def _open(self) -> None:
        world = self._world
        agent = world.clients.agent(NAME, nodes=tuple(world.members))
        while not (opened := await agent.ask("session.open", ttl=self._ttl)).ok:
            if opened.slug == LimitReached.slug:
                remove_limits(world)
            await agent.pause(0.05)
        self._session = int(opened.answer["id"])
        # `check_coverage` demands a renewal in a run with sessions.
        await agent.ask("session.keepalive", id=self._session)
        self._due = world.loop.time() + self._ttl / (1 - RATE_ERROR) + self._expiry_delay
        agent.close()

    def reelect_leader(self, _: Random) -> None:
        """Cut the leader off until it steps down, and let it win the next election."""
        leader = self._await_leader()
        self._world.run(self.pause)
        self._elect(leader)

    def elect_absentee(self, rng: Random) -> None:
        """Cut one follower off for the whole pause, and let it win the next election."""
        world = self._world
        absentee = rng.choice(sorted(world.members.keys() - {self._await_leader()}))
        world.until(self._logs_match, PATIENCE + self._longest_outage, "all members catch up")
        self._cut_off(absentee)
        world.run(self.pause)
        self._elect(absentee)

    def _elect(self, winner: str) -> None:
        """Depose the leader, and let only `winner` campaign until there is a new one."""
        world, net = self._world, self._world.loop.net
        began = world.loop.time()
        for name in sorted(world.members):
            self._cut_off(name)
        world.until(lambda: not self._knows_leader(), self._longest_outage, "the leader is deposed")
        for a, b in combinations(sorted(world.members), 2):
            net.reset(a, b)  # discards the heartbeats that wait in the sockets
        net.heal_all()
        # An old deadline may have caused an entry, without which the chosen member cannot win.
        rivals = world.members.keys() - {winner} if self._logs_match() else set()
        others = [node for name in rivals if (node := world.members[name].node)]
        with ExitStack() as stack:
            for node in others:
                stack.enter_context(patch.object(node.core, "may_campaign", return_value=False))
            world.until(self._has_leader, PATIENCE + self._longest_outage, f"{winner} is elected")
        world.note_fault(NAME, f"{world.leader()} leads")
        # The time after the last heartbeat is known to no follower.
        self._due += world.loop.time() - began + world.profile.heartbeat

    def _cut_off(self, name: str) -> None:
        for other in sorted(self._world.members.keys() - {name}):
            self._world.loop.net.cut(name, other)
        self._world.note_fault(NAME, f"{name} is cut off")

    def _logs_match(self) -> bool:
        return len({it.node.core.last() for it in self._world.members.values() if it.node}) == 1

    def _knows_leader(self) -> bool:
        return any(it.node and it.node.has_leader for it in self._world.members.values())

    def _has_leader(self) -> bool:
        return any(it.node and it.node.leads for it in self._world.members.values())

    def _await_leader(self) -> str:
        world = self._world
        world.until(self._has_leader, self._longest_outage, "an idle cluster has a leader")
        return str(world.leader())

    def await_expiry(self) -> None:
        """Run until the session is due. Raises a violation if no member has ended it by then."""
        world = self._world
        world.run(max(self._due - world.loop.time(), 0.0) + self._expiry_delay)
        machines = [it.machine for it in world.members.values() if it.machine is not None]
        if all(self._session in it.sessions.table.rows for it in machines):
            text = f"a dead holder's session with a ttl of {self._ttl:g} s outlasts {self._due:.3f}"
            raise Violation(LEASES, f"{text}; {world.describe()}")
