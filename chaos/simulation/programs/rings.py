"""The base class of ring members, and a program that serves its share of a ring's keys."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, ClassVar

from chaos.simulation.judges.base import CLIENT_HOLDERS, CLIENT_LEFTOVERS
from chaos.simulation.programs.program import Program
from raftcoord.client import AsyncMember, AsyncRing, NotOwner

if TYPE_CHECKING:
    from chaos.simulation.programs.user import User

KEYS = tuple(f"key-{number}" for number in range(6))
LONGEST_MEMBERSHIP = 30.0
LONGEST_BLOCK = 1.5
"""Most seconds in a `serving` block."""


class RingProgram(Program):
    """A worker that joins a ring with handoff, stays for a while, and leaves."""

    ring: ClassVar[str]
    outlasts_others = True
    _session: int | None = None

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self._members = self.scene.members[self.ring]
        self._left_at: float | None = None
        self.committed.listeners.append(self._notice_new_session)

    async def _configure(self, ring: AsyncRing) -> None:
        """Prepare the ring before each join."""
        raise NotImplementedError

    def _join(self, ring: AsyncRing) -> AsyncMember:
        """Return the member, which has not joined yet."""
        return ring.join(self.name, ttl=self.ttl)

    async def _serve(self, member: AsyncMember) -> None:
        """Spend a moment as a member."""
        raise NotImplementedError

    async def step(self) -> None:
        ring = self.client.ring(self.ring)
        async with self.calls(self._left):
            await self._configure(ring)
            self.begin("join")
            self._left_at = None
            async with self._join(ring) as member:
                self.end()
                self._members[self.name] = member
                self._session = self.committed.members.get(self.name)
                try:
                    await self._stay(member)
                finally:
                    del self._members[self.name]
                    self.begin("leave")

    def _left(self) -> None:
        self._left_at = self._left_at or self.now

    async def _stay(self, member: AsyncMember) -> None:
        until = self.now + self.rng.uniform(0.0, LONGEST_MEMBERSHIP)
        while self.now < until or self.scene.is_finishing:
            if member.lost.is_set():
                self.fail(CLIENT_HOLDERS, "is told that it was removed or replaced")
            await self._serve(member)

    def _notice_new_session(self) -> None:
        session = self.committed.members.get(self.name)
        if self.name in self._members and self._session not in (None, session):
            self.judge_loss("its place in the ring")
        self._session = session

    def check(self) -> None:
        since = self._left_at
        is_listed = self.name in self.committed.members
        if since and is_listed and self.is_overdue(since, self.ttl):
            self.fail(CLIENT_LEFTOVERS, f"is still in the ring, which it left at {since:.3f}")


class Member(RingProgram):
    """A worker that serves its keys in `serving` blocks."""

    kind = "member"
    ring = "shards"
    _is_configured = False

    async def _configure(self, ring: AsyncRing) -> None:
        if not self._is_configured:
            self.begin("join")
            await ring.configure(handoff=True, virtual_nodes=8)
            self._is_configured = True

    async def _serve(self, member: AsyncMember) -> None:
        with suppress(NotOwner):
            async with member.serving(self.rng.choice(KEYS)):
                self.check()
                await self.work(LONGEST_BLOCK)
        await asyncio.sleep(0.3)

    def _owners(self, key: str) -> list[str]:
        return [name for name, member in self._members.items() if member.range_of(key)]

    def check(self) -> None:
        for key in KEYS:
            if len(owners := self._owners(key)) > 1:
                self.fail(CLIENT_HOLDERS, f"finds that all of {owners} may serve {key}")
        super().check()

    def unsettled(self) -> str | None:
        unserved = [key for key in KEYS if not self._owners(key)]
        return f"sees no member that serves {unserved[0]}" if unserved else None
