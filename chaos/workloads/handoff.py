"""A ring that hands over: keys that nobody may serve before the former owner let them go."""

from __future__ import annotations

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

RING = "handed"
POINTS = 8
KEYS = tuple(f"part-{number}" for number in range(5))
TTL = 3.0


class Handoff(Workload):
    """One member of a ring with handoff, in which a key moves only after its owner releases it.

    It looks up keys, acknowledges versions, leaves and rejoins, or abandons its session and returns
    with a new one.
    """

    name = "handoff"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._session: int | None = None
        self._renewed_at = 0.0
        self._joined = False
        self._read = 0

    async def step(self) -> None:
        agent = self.agent
        if self._session is None:
            await self._open_session()
            return
        session = self._session
        if agent.seconds() - self._renewed_at > TTL / 5 and not await self._keep_alive(session):
            return
        draw = agent.random.random()
        if not self._joined:
            await self._join(session)
        elif draw < 0.6:
            await agent.ask("ring.lookup", ring=RING, key=agent.random.choice(KEYS), n=1)
        elif draw < 0.85:
            await self._acknowledge(session)
        elif draw < 0.92:
            left = await agent.ask("ring.leave", ring=RING, member=agent.name)
            self._joined = not left.may_have_run
        elif draw < 0.96:
            await agent.ask("session.close", id=session)
            self._forget()
        else:
            self._forget()

    async def _open_session(self) -> None:
        agent = self.agent
        await agent.ask("ring.put", ring=RING, virtual_nodes=POINTS, handoff=True)
        opened = await agent.ask("session.open", ttl=TTL)
        if opened.ok:
            self._session = int(opened.answer["id"])
            self._renewed_at = opened.begin / 1e9

    async def _join(self, session: int) -> None:
        agent = self.agent
        joined = await agent.ask("ring.join", ring=RING, member=agent.name, session=session)
        self._joined = joined.ok
        if joined.slug == "session-gone":
            self._forget()

    async def _acknowledge(self, session: int) -> None:
        """Acknowledge the last version read, then read again, so acknowledgements often lag."""
        agent, version = self.agent, self._read
        if version:
            await agent.ask(
                "ring.ack", ring=RING, member=agent.name, version=version, session=session
            )
        read = await agent.ask("ring.read", ring=RING)
        self._read = int(read.answer["version"]) if read.ok else 0

    async def _keep_alive(self, session: int) -> bool:
        kept = await self.agent.ask("session.keepalive", id=session)
        if kept.ok:
            self._renewed_at = kept.begin / 1e9
        elif kept.slug == "unknown-session":
            self._forget()
        return self._session is not None

    def _forget(self) -> None:
        self._session = None
        self._joined = False
