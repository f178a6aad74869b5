"""Workload for sessions and the locks, ring members and transactions bound to them."""

from __future__ import annotations

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

NAMES = ("held/1", "held/2", "held/3", "held/4")
RING = "living"
TTLS = (2.0, 3.0)


class SessionWorkload(Workload):
    """A workload that keeps one session at a time alive."""

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._session: int | None = None
        self._ttl = 0.0
        self._renewed_at = 0.0

    async def _open(self, ttl: float) -> None:
        opened = await self.agent.ask("session.open", ttl=ttl)
        if opened.ok:
            self._session, self._ttl = int(opened.answer["id"]), ttl
            self._renewed_at = opened.begin / 1e9

    async def _keep_alive(self) -> bool:
        """Renew the session if that is due; return False if it has ended."""
        if self.agent.seconds() - self._renewed_at > self._ttl / 5:
            kept = await self.agent.ask("session.keepalive", id=self._session)
            if kept.ok:
                self._renewed_at = kept.begin / 1e9
            elif kept.slug == "unknown-session":
                self._forget()
        return self._session is not None

    def _forget(self) -> None:
        """Give up the session and everything that it holds."""
        self._session = None


class Sessions(SessionWorkload):
    """A session that holds resources and is then closed or expires, sometimes during a wait."""

    name = "sessions"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._tokens: dict[str, int] = {}

    async def step(self) -> None:
        agent, session = self.agent, self._session
        if session is None:
            await self._open(agent.random.choice(TTLS))
            return
        if not await self._keep_alive():
            return
        draw = agent.random.random()
        if draw < 0.45:
            await self._acquire(session)
        elif draw < 0.65 and self._tokens:
            await self._release(session)
        elif draw < 0.75:
            member = agent.unique("m")
            await agent.ask("ring.join", ring=RING, member=member, session=session)
            await agent.ask("ring.read", ring=RING)
        elif draw < 0.85:
            await agent.ask("session.read", id=session)
        elif draw < 0.92:
            participants = ["a"]
            await agent.ask(
                "transaction.begin",
                participants=participants,
                timeout=10.0,
                decide="on_request",
                session=session,
            )
        elif draw < 0.97:
            await agent.ask("session.close", id=session)
            await agent.ask("ring.read", ring=RING)
            self._forget()
        else:
            if agent.chance(0.5):
                await self._outwait(session)
            self._forget()

    async def _acquire(self, session: int) -> None:
        agent = self.agent
        name = agent.random.choice(NAMES)
        ttl = agent.random.choice((None, None, 1.0))
        wait = agent.random.choice((None, 0.5))
        result = await agent.ask(
            "lock.acquire", name=name, owner=agent.name, session=session, ttl=ttl, wait=wait
        )
        if result.ok:
            self._tokens[name] = int(result.answer["token"])
            await agent.ask("lock.check", name=name, token=self._tokens[name])
        elif result.slug == "already-held":
            self._tokens[name] = int(result.answer["grant"]["token"])
        elif result.slug == "session-gone":
            self._forget()

    async def _outwait(self, session: int) -> None:
        """Wait for a lock beyond the session's expiry, after which it must not be granted."""
        agent = self.agent
        name = agent.random.choice(NAMES)
        wait = self._ttl + 1.0
        await agent.ask("lock.acquire", name=name, owner=agent.name, session=session, wait=wait)

    async def _release(self, session: int) -> None:
        name = self.agent.random.choice(sorted(self._tokens))
        token = self._tokens.pop(name)
        owner = self.agent.name
        await self.agent.ask("lock.release", name=name, owner=owner, token=token, session=session)

    def _forget(self) -> None:
        super()._forget()
        self._tokens.clear()
