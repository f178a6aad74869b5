"""A program that serves its share of the keys of a ring with handoff."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from chaos.simulation.judges.base import CLIENT_HOLDERS, CLIENT_LEFTOVERS
from chaos.simulation.programs.program import Program
from raftcoord.client import AsyncMember, NotOwner

if TYPE_CHECKING:
    from chaos.simulation.programs.user import User

KEYS = tuple(f"key-{number}" for number in range(6))
LONGEST_MEMBERSHIP = 30.0
LONGEST_BLOCK = 1.5
"""Most seconds in a `serving` block."""


class Member(Program):
    """A worker that joins the ring, serves its keys for a while, and leaves."""

    kind = "member"
    outlasts_others = True
    _is_configured = False
    _session: int | None = None

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self._left_at: float | None = None
        self.committed.listeners.append(self._notice_new_session)

    async def step(self) -> None:
        ring = self.client.ring("shards")
        async with self.calls(self._left):
            if not self._is_configured:
                self.begin("join")
                await ring.configure(handoff=True, virtual_nodes=8)
                self._is_configured = True
            self.begin("join")
            self._left_at = None
            async with ring.join(self.name, ttl=self.ttl) as member:
                self.end()
                self.scene.members[self.name] = member
                self._session = self.committed.members.get(self.name)
                try:
                    await self._serve(member)
                finally:
                    del self.scene.members[self.name]
                    self.begin("leave")

    def _left(self) -> None:
        self._left_at = self._left_at or self.now

    async def _serve(self, member: AsyncMember) -> None:
        until = self.now + self.rng.uniform(0.0, LONGEST_MEMBERSHIP)
        while self.now < until or self.scene.is_finishing:
            if member.lost.is_set():
                self.fail(CLIENT_HOLDERS, "is told that it was removed or replaced")
            with suppress(NotOwner):
                async with member.serving(self.rng.choice(KEYS)):
                    self.check()
                    await self.work(LONGEST_BLOCK)
            await asyncio.sleep(0.3)

    def _notice_new_session(self) -> None:
        session = self.committed.members.get(self.name)
        if self.name in self.scene.members and self._session not in (None, session):
            self.judge_loss("its place in the ring")
        self._session = session

    def _owners(self, key: str) -> list[str]:
        return [name for name, member in self.scene.members.items() if member.range_of(key)]

    def check(self) -> None:
        for key in KEYS:
            if len(owners := self._owners(key)) > 1:
                self.fail(CLIENT_HOLDERS, f"finds that all of {owners} may serve {key}")
        since = self._left_at
        is_listed = self.name in self.committed.members
        if since and is_listed and self.is_overdue(since, self.ttl):
            self.fail(CLIENT_LEFTOVERS, f"is still in the ring, which it left at {since:.3f}")

    def unsettled(self) -> str | None:
        unserved = [key for key in KEYS if not self._owners(key)]
        return f"sees no member that serves {unserved[0]}" if unserved else None
