"""Workload for keys: writes, reads and watches of a few keys that all agents share."""

from __future__ import annotations

from typing import Any

from chaos.checkers.resources.keys import ROOT
from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.sessions import SessionWorkload

FOLDERS = ("a/", "b/", "c/")
NAMES = ("1", "2", "3", "ü")
COUNTERS = ("c/sum", "sum")
LOCK = "store-writer"
SESSION_TTL = 2.0
LOCK_TTL = 0.5
ALL = 100
"""A page size that holds all keys."""
LISTENING = (0.1, 0.1, 0.1, 0.3, 0.3, 0.3, 0.6, 2.3)
"""Seconds for which a watch stays open. The longest sees a second `current` message."""
ATTEMPTS = 4


class Keys(SessionWorkload):
    """Every kind of operation on keys, some of them ephemeral, expiring or guarded.

    Each agent also follows all keys with a watch that it resumes at random nodes.
    """

    name = "keys"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._root = agent.name_prefix + ROOT
        self._versions: dict[str, int] = {}  # the last one that the agent saw of each key
        self._last_ids: dict[str, str] = {}  # by the prefix of a watch
        self._values = 0

    async def step(self) -> None:
        weights = {
            self._put: 18,
            self._read: 14,
            self._delete: 5,
            self._commit: 13,
            self._add: 7,
            self._delete_prefix: 3,
            self._list: 8,
            self._use_session: 14,
            self._hold_lock: 4,
            self._watch: 14,
        }
        await self.agent.random.choices(list(weights), list(weights.values()))[0]()

    def _key(self) -> str:
        return self._folder() + self.agent.random.choice(NAMES)

    def _folder(self) -> str:
        return self._root + self.agent.random.choice(FOLDERS)

    def _entry(self, key: str | None = None) -> dict[str, Any]:
        """Return the fields of a put. Its unique value lets the checker identify the write."""
        self._values += 1
        entry = {"key": key or self._key(), "value": self.agent.unique(f"v{self._values}-")}
        if self.agent.chance(0.2):
            return {**entry, "ttl": self.agent.random.choice((0.05, 0.3, 1.0))}
        return entry

    def _expected(self, key: str) -> int | None:
        """Return the version for a conditional write, or None for an unconditional one."""
        return self._versions.get(key, 0) if self.agent.chance(0.4) else None

    async def _write(self, kind: str, **arguments: Any) -> Operation:
        result = await self.agent.ask(kind, **arguments)
        if result.ok and kind == "key.put":
            self._versions[arguments["key"]] = result.answer["version"]
        elif result.slug == "limit-reached":
            await self.agent.pause(1.0)
        return result

    async def _put(self) -> None:
        entry = self._entry()
        await self._write("key.put", **entry, if_version=self._expected(entry["key"]))

    async def _read(self) -> None:
        """Read a key that has existed, and sometimes replace the version that was read."""
        if not self._versions:
            return
        key = self.agent.random.choice(sorted(self._versions))
        found = await self.agent.ask("key.read", key=key)
        if found.ok or found.slug == "unknown-key":
            version = self._versions[key] = found.answer.get("version", 0)
            if self.agent.chance(0.4):
                await self._write("key.put", **self._entry(key), if_version=version)

    async def _delete(self) -> None:
        key = self._key()
        await self._write("key.delete", key=key, if_version=self._expected(key))

    async def _commit(self) -> None:
        """Put a key and change others. An addition to a text rejects the whole commit."""
        random, key = self.agent.random, self._key()
        further = (
            {"op": "put", **self._entry()},
            {"op": "put", **self._entry()},
            {"op": "delete", "key": self._key()},
            {"op": "add", "key": self._key(), "amount": 1},
            {"op": "delete_prefix", "prefix": self._folder()},
        )
        conditions = (
            {"key": key, "version": self._versions.get(key, 0)},
            {"key": self._key(), "exists": self.agent.chance(0.7)},
        )
        await self._write(
            "keys.commit",
            operations=[{"op": "put", **self._entry(key)}, *random.sample(further, 2)],
            conditions=random.sample(conditions, random.choice((0, 0, 1, 2))),
        )

    async def _add(self) -> None:
        """Add to a counter, and retry under one idempotency key, sometimes after a success."""
        agent, entry = self.agent, self._entry()
        add = {"op": "add", "key": self._root + agent.random.choice(COUNTERS), "amount": 3}
        for _ in range(ATTEMPTS):
            result = await self._write(
                "keys.commit",
                operations=[add, {"op": "put", **entry}],
                idempotency_key=agent.name_prefix + entry["value"],
                give_up_after=agent.random.choice((None, None, 0.003, 0.05)),
            )
            if result.outcome != "unknown" and agent.chance(0.7):
                return

    async def _delete_prefix(self) -> None:
        limit = self.agent.random.choice(({}, {"limit": 2}))
        deletion = {"op": "delete_prefix", "prefix": self._folder(), **limit}
        await self._write("keys.commit", operations=[deletion])

    async def _list(self) -> None:
        """Read all pages of a list at one version, while other agents write."""
        random, after, version = self.agent.random, None, None
        prefix = random.choice((self._root, self._root, self._folder()))
        limit = random.choice((3, 5, ALL))
        while True:
            page = await self.agent.ask(
                "keys.list", prefix=prefix, limit=limit, after=after, version=version
            )
            if not page.ok or page.answer["next"] is None:
                return
            after, version = page.answer["next"], page.answer["version"]

    async def _use_session(self) -> None:
        """Put an ephemeral key, or end the session by closing or abandoning it."""
        agent, session = self.agent, self._session
        if session is None:
            await self._open(SESSION_TTL)
        elif not await self._keep_alive():
            return
        elif agent.chance(0.75):
            await self._write("key.put", **self._entry(), session=session)
        else:
            self._forget()
            if agent.chance(0.6):
                await agent.ask("session.close", id=session)
                await self._list()
            use = agent.random.choice(({"session": session}, {"guards": [{"session": session}]}))
            await self._write("key.put", **self._entry(), **use)

    async def _hold_lock(self) -> None:
        """Write under a lock, and again after releasing it or stalling until about its expiry."""
        agent, owner = self.agent, self.agent.unique("w")
        taken = await agent.ask("lock.acquire", name=LOCK, owner=owner, ttl=LOCK_TTL, wait=0.6)
        if not taken.ok:
            return
        token = taken.answer["token"]
        guards = [{"lock": taken.arguments["name"], "token": token}]
        await self._write("key.put", **self._entry(), guards=guards)
        if agent.chance(0.6):
            await agent.ask("lock.release", name=LOCK, owner=owner, token=token)
        else:
            await agent.pause(agent.random.uniform(0.5, 2.0) * LOCK_TTL)
        await self._write("keys.commit", operations=[{"op": "put", **self._entry()}], guards=guards)

    async def _watch(self) -> None:
        """Resume a watch. After a new start or a resync, list the keys at that version."""
        agent = self.agent
        prefix = self._root if agent.chance(0.8) else self._root + FOLDERS[0]
        last_id, wait = self._last_ids.get(prefix), agent.random.choice(LISTENING)
        watched = await agent.ask("keys.watch", prefix=prefix, last_event_id=last_id, wait=wait)
        for message in watched.answer["messages"] if watched.ok else ():
            self._last_ids[prefix] = message["id"]
            if message["event"] == "resync" or (message["event"] == "start" and last_id is None):
                version = message["data"]["version"]
                await agent.ask("keys.list", prefix=prefix, limit=ALL, version=version)
