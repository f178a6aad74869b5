"""Transactions whose commit rests on a lock and a session, and whoever loses them."""

from __future__ import annotations

from typing import Any

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

LOCKS = ("guard/1", "guard/2")
RING = "guard/ring"
KEYS = ("k1", "k2", "k3")
MEMBERS = ("a", "b", "c")
LEASES = (0.4, 3.0)
"""TTLs in seconds: one that often expires before the commit, and one that does not."""


class Guarded(Workload):
    """Transactions guarded by a lock and often by a session or ring.

    The guard is sometimes invalidated before the commit. After an abort, a participant acknowledges
    it and votes again.
    """

    name = "guarded"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._session: int | None = None

    async def step(self) -> None:
        agent = self.agent
        lease = agent.random.choice(LEASES)
        name, owner = agent.random.choice(LOCKS), agent.unique("w")
        taken = await agent.ask("lock.acquire", name=name, owner=owner, ttl=lease, wait=0.3)
        if not taken.ok:
            return
        lock = {"name": name, "owner": owner, "token": int(taken.answer["token"])}
        guards = [{"lock": taken.arguments["name"], "token": lock["token"]}]
        if agent.chance(0.5) and await self._has_session():
            guards.append({"session": self._session})
        if agent.chance(0.4):
            guards += await self._owner()
        await self._guarded(guards, lock)

    async def _guarded(self, guards: list[dict[str, Any]], lock: dict[str, Any]) -> None:
        agent = self.agent
        votes = {"a": "commit", "b": "commit"}
        first = agent.random.choice(({}, {"a": "commit"}, votes))
        begun = await agent.ask(
            "transaction.begin",
            participants=["a", "b"],
            timeout=5.0,
            decide=agent.random.choice(("on_request", "on_request", "auto")),
            votes=first,
            guards=guards,
        )
        if not begun.ok:
            return
        number = int(begun.answer["id"])
        await self._lose(lock, guards)
        for participant in [name for name in votes if name not in first]:
            await agent.ask("transaction.vote", id=number, participant=participant, vote="commit")
        await agent.ask("transaction.commit", id=number)
        seen = await agent.ask("transaction.read", id=number)
        if seen.ok and seen.answer.get("decision") == "abort":
            await agent.ask("transaction.ack", id=number, participant="a")
            await agent.ask("transaction.vote", id=number, participant="a", vote="commit")
        if agent.chance(0.5):
            await agent.ask("lock.release", **lock)

    async def _lose(self, lock: dict[str, Any], guards: list[dict[str, Any]]) -> None:
        """Invalidate a guard in half of the cases."""
        agent = self.agent
        draw = agent.random.random()
        if draw < 0.2:
            await agent.ask("lock.release", **lock)
        elif draw < 0.35:
            await agent.pause(0.5)
        elif draw < 0.5 and self._session is not None:
            await agent.ask("session.close", id=self._session)
            self._session = None
        owner = guards[-1].get("member")
        if owner is not None and agent.chance(0.5):
            await agent.ask("ring.leave", ring=RING, member=owner)
        elif agent.chance(0.3):
            await agent.ask("ring.join", ring=RING, member=agent.random.choice(MEMBERS))

    async def _owner(self) -> list[dict[str, Any]]:
        """Return a guard on a ring's version or on a key's owner."""
        agent, key = self.agent, self.agent.random.choice(KEYS)
        found = await agent.ask("ring.lookup", ring=RING, key=key, n=1)
        if not found.ok or not found.answer["members"]:
            await agent.ask("ring.join", ring=RING, member=agent.random.choice(MEMBERS))
            return []
        ring = found.arguments["ring"]
        if agent.chance(0.5):
            return [{"ring": ring, "version": found.answer["version"]}]
        return [{"ring": ring, "key": key, "member": found.answer["members"][0]}]

    async def _has_session(self) -> bool:
        if self._session is not None:
            kept = await self.agent.ask("session.keepalive", id=self._session)
            if kept.ok:
                return True
        opened = await self.agent.ask("session.open", ttl=2.0)
        self._session = int(opened.answer["id"]) if opened.ok else None
        return opened.ok
