"""Workloads for two-phase commit: plain, guarded and with callbacks."""

from __future__ import annotations

from typing import Any

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

PARTICIPANTS = ("a", "b", "c")
TIMEOUTS = (0.5, 2.0, 10.0)
NEAR = 6
"""Maximum distance from the agent's last id when picking another agent's transaction."""


class Transactions(Workload):
    """Transactions from begin to acknowledgement, with interference.

    An agent sometimes votes in, decides or reads another agent's transaction.
    """

    name = "transactions"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._last = 0

    async def step(self) -> None:
        if self._last and self.agent.chance(0.3):
            await self._interfere(max(1, self._last + self.agent.random.randint(-NEAR, NEAR)))
            return
        agent = self.agent
        participants = list(PARTICIPANTS[: agent.random.randint(1, 3)])
        decide = agent.random.choice(("on_request", "auto"))
        begun = await agent.ask(
            "transaction.begin",
            participants=participants,
            timeout=agent.random.choice(TIMEOUTS),
            decide=decide,
        )
        if begun.ok:
            self._last = int(begun.answer["id"])
            await self._run(self._last, participants)

    async def _run(self, number: int, participants: list[str]) -> None:
        agent = self.agent
        agent.random.shuffle(participants)
        for name in participants:
            if agent.chance(0.95):
                vote = "commit" if agent.chance(0.92) else "abort"
                await agent.ask("transaction.vote", id=number, participant=name, vote=vote)
        draw = agent.random.random()
        if draw < 0.65:
            await agent.ask("transaction.commit", id=number)
        elif draw < 0.8:
            await agent.ask("transaction.rollback", id=number)
        wait = agent.random.choice((None, None, 0.3))
        seen = await agent.ask("transaction.read", id=number, wait=wait)
        if seen.ok and seen.answer.get("decision") and agent.chance(0.5):
            for name in participants:
                await agent.ask("transaction.ack", id=number, participant=name)
            await agent.ask("transaction.read", id=number)

    async def _interfere(self, number: int) -> None:
        agent = self.agent
        draw = agent.random.random()
        if draw < 0.5:
            await agent.ask("transaction.read", id=number)
        elif draw < 0.7:
            name = PARTICIPANTS[0]
            vote = agent.random.choice(("commit", "commit", "abort"))
            await agent.ask("transaction.vote", id=number, participant=name, vote=vote)
        else:
            kind = agent.random.choice(("transaction.commit", "transaction.rollback"))
            await agent.ask(kind, id=number)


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


CALLBACK_URL = "http://receiver.example/"


class Callbacks(Workload):
    """Transactions with callbacks, sometimes with a manual retry of their delivery.

    Only simulated clusters may call `CALLBACK_URL`.
    """

    name = "told"

    async def step(self) -> None:
        agent = self.agent
        names = ["a", "b"][: agent.random.randint(1, 2)]
        vote = agent.random.choice(("commit", "commit", "abort"))
        begun = await agent.ask(
            "transaction.begin",
            participants=names,
            timeout=agent.random.choice((1.0, 5.0)),
            decide="auto",
            votes=dict.fromkeys(names, vote) if agent.chance(0.7) else {},
            callbacks={name: f"{CALLBACK_URL}{name}" for name in names},
        )
        if not begun.ok:
            return
        number = int(begun.answer["id"])
        if begun.answer["decision"] is None and agent.chance(0.7):
            for name in names:
                await agent.ask("transaction.vote", id=number, participant=name, vote="commit")
        if agent.chance(0.3):
            await agent.ask("transaction.retry", id=number)
        await agent.ask("transaction.read", id=number)
