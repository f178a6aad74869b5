"""The clients of a shop, whose saga charges and then ships each order."""

from __future__ import annotations

from typing import Any

from chaos.simulation.clients.agents import SimAgent
from chaos.simulation.judges.base import BUDGET
from chaos.simulation.violation import Violation
from chaos.workloads.runs import OTHER_PREFIX, PREFIX, Run
from chaos.workloads.sagas import TWO_DAYS
from raftcoord.errors import LimitReached

CHARGE, SHIP = STEPS = ("charge", "ship")
RECEIPT = "r" * 2_500
"""The result of a charge. It is larger than the rest of a run, and stays until the order ships."""
ERROR = "e" * 200
SHORT_TIMEOUT = 1.0
"""Seconds. Runs with this timeout wait longer than that for their first worker."""
SESSION_TTL = 4.0
REJECTED_PAUSE = 0.5
"""Seconds after a request that has failed."""


class Shop:
    """What the clients do now. Each coroutine is one step of one client.

    Attributes:
        failing: the steps whose provider is down. Their undos fail too.
    """

    def __init__(self) -> None:
        self.failing: set[str] = set()
        self._sessions: dict[str, tuple[int, float]] = {}  # agent → id, and time of its renewal

    async def relay(self, agent: SimAgent) -> None:
        """Begin a queued run of either saga, as a relay with an endless outbox does."""
        await self._begin(agent, agent.random.choice((PREFIX, OTHER_PREFIX)), queued=True)

    async def start(self, agent: SimAgent) -> None:
        """Begin a run as `Saga.start` does. It has no window, so these runs fill the budget."""
        await self._begin(agent, PREFIX, queued=False)

    async def _begin(self, agent: SimAgent, prefix: str, *, queued: bool) -> None:
        begun = await agent.ask(
            "run.begin",
            participants=list(STEPS),
            ask="in_order",
            key=prefix + agent.unique("order"),
            queued=queued,
            timeout=SHORT_TIMEOUT if queued and agent.chance(0.4) else TWO_DAYS,
            retention=0.5,
            retry_interval=0.25,
            max_retry_interval=1.0,
        )
        if not begun.ok:
            await agent.pause(REJECTED_PAUSE)

    async def take_lock(self, agent: SimAgent) -> None:
        """Act as another program, which needs only a session and a lock. Raises Violation."""
        if (session := await self._session(agent)) is None:
            return
        taken = await agent.ask("lock.acquire", name=agent.name, owner=agent.name, session=session)
        if taken.slug == LimitReached.slug:
            raise Violation(BUDGET, f"another program gets no lock: {taken.answer['detail']}")
        del self._sessions[agent.name]
        await agent.ask("session.close", id=session)
        await agent.pause(0.5)

    async def work(self, agent: SimAgent, prefix: str) -> None:
        """Claim a run, and execute it and those that follow, until one fails."""
        if (session := await self._session(agent)) is None:
            return
        # A claim of the same holder returns the run that a request without a response has left it.
        holder: dict[str, Any] = {"prefix": prefix, "session": session, "owner": agent.name}
        claimed = await agent.ask("run.claim", **holder, wait=1.0)
        if not claimed.ok:
            await agent.pause(REJECTED_PAUSE)
        run = claimed.answer["run"] if claimed.ok else None
        while run is not None and await self._session(agent) == session:
            run = await self._execute(agent, holder, run)

    async def _execute(self, agent: SimAgent, holder: dict[str, Any], run: Run) -> Run | None:
        """Call a run's remaining steps or undos. Return the holder's next run."""
        view, token = run["transaction"], run["token"]
        number, decision = view["id"], view["decision"]
        if decision is None:
            names = list(STEPS[STEPS.index(view["step"]) :])
        else:
            names = [name for name in STEPS[::-1] if not view["participants"][name]["acked"]]
        for name in names:
            call = {"id": number, "participant": name, "decision": decision}
            if name in self.failing:
                await agent.ask("run.fail", **call, error=ERROR)
                break
            if decision is None:
                call |= {"vote": "commit", "result": RECEIPT if name == CHARGE else None}
            stepped = await agent.ask("run.step", **holder, **call, token=token, next=True)
            if not stepped.ok or "next" in stepped.answer:
                following: Run | None = stepped.answer["next"] if stepped.ok else None
                return following
        lock = {"name": f"{holder['prefix']}{number}", "token": token}
        await agent.ask("run.release", **lock, session=holder["session"], owner=holder["owner"])
        return None

    async def _session(self, agent: SimAgent) -> int | None:
        """Return the agent's session, after renewing or opening it if needed. Raises Violation."""
        now = agent.seconds()
        session, renewed_at = self._sessions.get(agent.name, (None, now))
        if session is not None and now > renewed_at + SESSION_TTL / 3:
            kept = await agent.ask("session.keepalive", id=session)
            if kept.ok:
                self._sessions[agent.name] = session, now
            elif kept.slug in ("unknown-session", "session-gone"):
                del self._sessions[agent.name]
                session = None
        if session is not None:
            return session
        opened = await agent.ask("session.open", ttl=SESSION_TTL)
        if opened.slug == LimitReached.slug:
            raise Violation(BUDGET, f"{agent.name} gets no session: {opened.answer['detail']}")
        if not opened.ok:
            await agent.pause(REJECTED_PAUSE)
            return None
        session = int(opened.answer["id"])
        self._sessions[agent.name] = session, now
        return session
