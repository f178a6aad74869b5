"""Workloads for rings: membership changes, recreation and handoff."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.sessions import SessionWorkload
from chaos.workloads.workload import Workload

RINGS = ("ring/1", "ring/2")
OWN_MEMBERS = 4
WEIGHTS = (0.5, 1.0, 2.0)


class Rings(Workload):
    """Joins, weight changes and leaves of the agent's own members, with reads and lookups."""

    name = "rings"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._members: dict[str, list[str]] = {ring: [] for ring in RINGS}

    async def step(self) -> None:
        agent = self.agent
        ring = agent.random.choice(RINGS)
        members = self._members[ring]
        draw = agent.random.random()
        if draw < 0.35:
            await agent.ask("ring.read", ring=ring)
        elif draw < 0.5:
            key = f"key-{agent.random.randrange(1000)}"
            await agent.ask("ring.lookup", ring=ring, key=key, n=agent.random.randint(1, 3))
        elif draw < 0.75 and len(members) < OWN_MEMBERS:
            await self._join(ring, agent.unique("m"))
        elif draw < 0.85 and members:
            await self._join(ring, agent.random.choice(members))
        elif members:
            await self._leave(ring, agent.random.choice(members))

    async def _join(self, ring: str, member: str) -> None:
        agent = self.agent
        weight = agent.random.choice(WEIGHTS)
        joined = await agent.ask("ring.join", ring=ring, member=member, weight=weight)
        if joined.outcome == "unknown":
            # The member's state is now unknown, so remove it; a new one will replace it.
            await self._leave(ring, member)
        elif joined.ok and member not in self._members[ring]:
            self._members[ring].append(member)

    async def _leave(self, ring: str, member: str) -> None:
        left = await self.agent.ask("ring.leave", ring=ring, member=member)
        if left.may_have_run and member in self._members[ring]:
            self._members[ring].remove(member)


RECREATED_RINGS = ("brief/1", "brief/2")
POINTS = (16, 32, 64)
MEMBERS = ("a", "b", "c")
STALE_READ_RINGS = ("ring/1", "ring/2", "living", *RECREATED_RINGS)
STALE_READ_LOCKS = ("lock/1", "lock/2", "patient/1")
FIRST_DELETE = 100
"""No ring is deleted before this revision. Rings created after a deletion start above the deleted
versions, so their history does not begin at version 1.
"""


class RecreatedRings(Workload):
    """Rings that are created, reconfigured, joined and deleted, mixed with stale reads.

    Some stale reads require a revision that the agent has already seen.
    """

    name = "remade"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._newest = 0

    async def step(self) -> None:
        agent = self.agent
        ring = agent.random.choice(RECREATED_RINGS)
        draw = agent.random.random()
        if draw < 0.2:
            points = agent.random.choice(POINTS)
            await self._ask("ring.put", ring=ring, virtual_nodes=points)
        elif draw < 0.35:
            member = agent.random.choice(MEMBERS)
            weight = agent.random.choice((0.5, 1.0))
            await self._ask("ring.join", ring=ring, member=member, weight=weight)
        elif draw < 0.5 and self._newest > FIRST_DELETE:
            await self._ask("ring.delete", ring=ring)
        elif draw < 0.7:
            await self._ask("ring.read", ring=ring)
        elif draw < 0.85:
            await self._stale_read("ring.peek", ring=agent.random.choice(STALE_READ_RINGS))
        else:
            await self._stale_read("lock.peek", name=agent.random.choice(STALE_READ_LOCKS))

    async def _ask(self, kind: str, **arguments: Any) -> Operation:
        result = await self.agent.ask(kind, **arguments)
        if result.ok and result.revision is not None:
            self._newest = max(self._newest, result.revision)
        return result

    async def _stale_read(self, kind: str, **arguments: Any) -> None:
        """Do a stale read without recording its revision, since the node may be lagging."""
        agent, wanted = self.agent, None
        if agent.chance(0.7):
            wanted = self._newest + agent.random.randint(0, 1)
        await agent.ask(kind, min_revision=wanted, **arguments)


HANDOFF_RING = "handed"
HANDOFF_POINTS = 8
KEYS = tuple(f"part-{number}" for number in range(5))
TTL = 3.0


class Handoff(SessionWorkload):
    """One member of a ring with handoff, in which a key moves only after its owner releases it.

    It looks up keys, acknowledges versions, leaves and rejoins, or abandons its session and returns
    with a new one.
    """

    name = "handoff"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._joined = False
        self._read = 0

    async def step(self) -> None:
        agent, session = self.agent, self._session
        if session is None:
            await agent.ask(
                "ring.put", ring=HANDOFF_RING, virtual_nodes=HANDOFF_POINTS, handoff=True
            )
            await self._open(TTL)
            return
        if not await self._keep_alive():
            return
        draw = agent.random.random()
        if not self._joined:
            await self._join(session)
        elif draw < 0.6:
            await agent.ask("ring.lookup", ring=HANDOFF_RING, key=agent.random.choice(KEYS), n=1)
        elif draw < 0.85:
            await self._acknowledge(session)
        elif draw < 0.92:
            left = await agent.ask("ring.leave", ring=HANDOFF_RING, member=agent.name)
            self._joined = not left.may_have_run
        elif draw < 0.96:
            await agent.ask("session.close", id=session)
            self._forget()
        else:
            self._forget()

    async def _join(self, session: int) -> None:
        agent = self.agent
        joined = await agent.ask("ring.join", ring=HANDOFF_RING, member=agent.name, session=session)
        self._joined = joined.ok
        if joined.slug == "session-gone":
            self._forget()

    async def _acknowledge(self, session: int) -> None:
        """Acknowledge the last version read, then read again, so acknowledgements often lag."""
        agent, version = self.agent, self._read
        if version:
            await agent.ask(
                "ring.ack", ring=HANDOFF_RING, member=agent.name, version=version, session=session
            )
        read = await agent.ask("ring.read", ring=HANDOFF_RING)
        self._read = int(read.answer["version"]) if read.ok else 0

    def _forget(self) -> None:
        super()._forget()
        self._joined = False
