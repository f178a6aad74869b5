"""Workload for etcd's routes, on the keys that the workload `keys` uses."""

from __future__ import annotations

from typing import Any

from chaos.checkers.resources.keys import ROOT
from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.keys import ALL, FOLDERS, LISTENING, NAMES
from chaos.workloads.workload import Workload

REWIND = 400
"""Revisions by which a watch sometimes goes back, so that its backlog needs several messages."""


def _span(prefix: str) -> dict[str, Any]:
    return {"key": prefix, "range_end": prefix[:-1] + chr(ord(prefix[-1]) + 1)}


class Etcd(Workload):
    """Puts, ranges and transactions, and a watch that resumes from `header.revision` at any node.

    APISIX resumes in that way, and loses changes if a header is ahead of its message's events.
    """

    name = "etcd"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._root = agent.name_prefix + ROOT
        self._keys = [self._root + folder + name for folder in FOLDERS for name in NAMES]
        self._revisions: dict[str, int] = {}  # the last `mod_revision` that it saw of each key
        self._seen: int | None = None  # the revision up to which the watch has all changes

    async def step(self) -> None:
        weights = {self._put: 25, self._get: 20, self._list: 10, self._txn: 30, self._watch: 15}
        await self.agent.random.choices(list(weights), list(weights.values()))[0]()

    def _entry(self, key: str) -> dict[str, Any]:
        """Return the fields of a put. Its unique value lets the checker identify the write."""
        return {"key": key, "value": self.agent.unique(f"v{self._keys.index(key)}-")}

    async def _put(self) -> None:
        await self.agent.ask("etcd.put", **self._entry(self.agent.random.choice(self._keys)))

    async def _get(self) -> None:
        await self._range(key=self.agent.random.choice(self._keys))

    async def _list(self) -> None:
        """Read a folder or all keys, now or at the revision of the watch."""
        random = self.agent.random
        span = _span(self._root + random.choice(("", *FOLDERS)))
        revision = random.choice((None, self._seen))
        await self._range(**span, limit=random.choice((3, ALL)), revision=revision)

    async def _range(self, **arguments: Any) -> Operation:
        found = await self.agent.ask("etcd.range", **arguments)
        for entry in found.answer.get("kvs", ()):
            self._revisions[entry["key"]] = entry["mod_revision"]
        return found

    async def _txn(self) -> None:
        """Replace a key, put a second and delete a third if the first is unchanged, or read it."""
        key, second, third = self.agent.random.sample(self._keys, 3)
        if self.agent.chance(0.6):
            self._revisions.pop(key, None)
            await self._range(key=key)
        await self.agent.ask(
            "etcd.txn",
            compare=[{"key": key, "target": "MOD", "mod_revision": self._revisions.get(key, 0)}],
            success=[
                {"request_put": self._entry(key)},
                {"request_put": self._entry(second)},
                {"request_delete_range": {"key": third}},
            ],
            failure=[{"request_range": {"key": key}}],
        )

    async def _watch(self) -> None:
        """Resume the watch. At first and after a compaction, list the keys to get a revision."""
        agent, span = self.agent, _span(self._root)
        if self._seen is None:
            listed = await self._range(**span, limit=ALL)
            if not listed.ok:
                return
            self._seen = listed.answer["header"]["revision"]
        start = max(1, self._seen + 1 - REWIND * agent.chance(0.05))
        watched = await agent.ask(
            "etcd.watch",
            **span,
            start_revision=start,
            progress_notify=agent.chance(0.5),
            wait=agent.random.choice(LISTENING),
        )
        for message in watched.answer["messages"] if watched.ok else ():
            if message.get("canceled"):
                self._seen = None
            elif not message.get("created"):  # that one has the store's revision, as in etcd
                self._seen = message["header"]["revision"]
