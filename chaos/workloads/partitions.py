"""Workload for rings with partitions."""

from __future__ import annotations

from collections import deque
from typing import Any

from chaos.checkers.resources.keys import ROOT
from chaos.checkers.resources.rings.dealing import number_of
from chaos.checkers.resources.rings.partitions import DEALT
from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.sessions import SessionWorkload

PLAIN_RING, HANDOFF_RING = DEALT + "plain", DEALT + "handed"
NUMBERS = {PLAIN_RING: (12, 40), HANDOFF_RING: (7, 12)}
"""Ring → its possible numbers of partitions. `LARGEST_JOIN` of the budget's model limits them."""
NAMES = tuple(f"tenant-{number}" for number in range(12))
WEIGHTS = (0.5, 1.0, 1.0, 1.0, 2.0, 3.0)
TTL = 3.0
CHECKPOINT = ROOT + "checkpoint"
KEPT_GUARDS = 4


class Partitions(SessionWorkload):
    """Two members in each of two rings with partitions, of which one uses handoff.

    The members join, change their weight, drain, leave and expire. The first put decides whether a
    ring has numbers or names; the names change at any time, and the kind while the ring is empty.
    The list of names may be empty. Writes of a key are guarded by current and former tokens.
    """

    name = "partitions"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._members = (f"{agent.name}-a", f"{agent.name}-b")
        self._versions: dict[str, int] = {}
        """The last version seen of each ring that is known to exist."""
        self._guards: deque[dict[str, Any]] = deque(maxlen=KEPT_GUARDS)
        self._checkpoints = 0

    async def step(self) -> None:
        agent = self.agent
        ring = agent.random.choice((PLAIN_RING, HANDOFF_RING, HANDOFF_RING))
        member = agent.random.choice(self._members)
        draw = agent.random.random()
        if ring not in self._versions:  # a join would create a ring without partitions
            await self._configure(ring)
            if ring in self._versions:
                await self._join(ring, member)
        elif draw < 0.3:
            await self._join(ring, member)
        elif draw < 0.4:
            await self._ask("ring.leave", ring, member=member)
        elif draw < 0.5:
            await self._configure(ring)
        elif draw < 0.62:
            await self._read(ring)
        elif draw < 0.72:
            await self._find_guard()
            await self._write_checkpoints()
        elif draw < 0.8:
            await self._ask("ring.lookup", ring, key=agent.random.choice(NAMES), n=1)
        elif self._session is not None:
            await self._use_session(self._session, member)

    async def _ask(self, kind: str, ring: str, **arguments: Any) -> Operation:
        result = await self.agent.ask(kind, ring=ring, **arguments)
        if result.ok:
            self._versions[ring] = max(result.answer["version"], self._versions.get(ring, 0))
        elif result.slug == "ring-in-use":
            self._versions.setdefault(ring, 0)
        elif result.slug == "session-gone":
            self._forget()
        return result

    async def _configure(self, ring: str) -> None:
        random = self.agent.random
        partitions: int | list[str]
        if self.agent.chance(0.4):
            partitions = random.choice(NUMBERS[ring])
        elif self.agent.chance(0.15):
            partitions = []
        else:
            partitions = random.sample(NAMES, random.randint(1, len(NAMES)))
        await self._ask("ring.put", ring, partitions=partitions, handoff=ring == HANDOFF_RING)

    async def _join(self, ring: str, member: str) -> None:
        agent = self.agent
        needs_session = ring == HANDOFF_RING or agent.chance(0.5)
        if needs_session and self._session is None:
            await self._open(TTL)
            if self._session is None:
                return
        await self._ask(
            "ring.join",
            ring,
            member=member,
            weight=agent.random.choice(WEIGHTS),
            state="draining" if agent.chance(0.15) else "active",
            session=self._session if needs_session else None,
        )

    async def _read(self, ring: str) -> None:
        """Read two consecutive versions, so that the checker sees the moves of one change."""
        read = await self._ask("ring.read", ring)
        if read.ok and read.answer["version"] > 1:
            await self._ask("ring.read", ring, version=read.answer["version"] - 1)

    async def _find_guard(self) -> None:
        """Remember the token of a settled partition, which may be that of another agent."""
        key = self.agent.random.choice(NAMES)
        read = await self._ask("ring.read", HANDOFF_RING)
        found = await self._ask("ring.lookup", HANDOFF_RING, key=key, n=1)
        if read.ok and found.ok and "token" in found.answer:
            partitions = read.answer.get("partitions")
            partition = number_of(key, partitions) if isinstance(partitions, int) else key
            ring = found.arguments["ring"]
            self._guards.append(
                {"ring": ring, "partition": partition, "token": found.answer["token"]}
            )

    async def _write_checkpoints(self) -> None:
        """Write once with each remembered guard. The simulation's model predicts the results."""
        agent = self.agent
        for guard in list(self._guards):
            self._checkpoints += 1
            value = agent.unique(f"c{self._checkpoints}-")
            await agent.ask(
                "key.put", key=agent.name_prefix + CHECKPOINT, value=value, guards=[guard]
            )

    async def _use_session(self, session: int, member: str) -> None:
        """Acknowledge a version, or renew, close or abandon the session."""
        draw = self.agent.random.random()
        if draw < 0.65 and (version := self._versions.get(HANDOFF_RING)):
            await self._ask(
                "ring.ack", HANDOFF_RING, member=member, version=version, session=session
            )
        elif draw < 0.9:
            await self._keep_alive()
        else:
            if draw < 0.95:
                await self.agent.ask("session.close", id=session)
            self._forget()
