"""Polling of the nodes' status: readiness, leadership and silence."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from collections.abc import Callable
from typing import Any

from raftcoord.local.http import NoResponse, request
from raftcoord.local.supervision.member import SILENCE_TIMEOUT, Member

Say = Callable[[str], None]


class Monitor:
    """Poller of the nodes that reports each change in one line.

    Attributes:
        tls: the context for nodes that use TLS.
        leader: id and term of the leader, or None.
    """

    def __init__(
        self, cluster: str, members: list[Member], say: Say, tls: ssl.SSLContext | None = None
    ) -> None:
        self.cluster = cluster
        self.tls = tls
        self.members = members
        self.say = say
        self.leader: tuple[str, int] | None = None
        self.leaderless_since: float | None = None
        self.complained = False
        self.on_status: Callable[[Member], None] = lambda member: None
        self._poll_requested = asyncio.Event()

    async def follow(self, member: Member) -> None:
        """Poll one node forever: every 50 ms while a change is expected, otherwise every 500 ms."""
        while True:
            if member.running and not await self._still_leads(member):
                await self.poll(member)
            calm = self.leader is not None and (member.phase == "ready" or not member.running)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.5 if calm else 0.05):
                    await self._poll_requested.wait()

    async def _still_leads(self, member: Member) -> bool:
        """Return whether the node is the known leader, and is ready in the newest known term.

        It uses the readiness probe, so the leader's metrics of `/v1/` count only its clients.
        """
        newest = max(map(Member.term, self.members))
        if self.leader != (member.id, newest) or member.phase != "ready":
            return False
        with contextlib.suppress(NoResponse):
            if (await request(member.place.port, "GET", "/readyz", tls=self.tls)).status == 200:
                member.answered = time.monotonic()
                return True
        return False

    def poll_now(self) -> None:
        """Poll all nodes now."""
        self._poll_requested.set()
        self._poll_requested = asyncio.Event()

    async def poll(self, member: Member) -> None:
        """Poll one node and update its record and the known leader."""
        process = member.process
        status = await self._request(member)
        if member.process is not process or process is None:
            return
        if status is not None:
            self._on_status_response(member, status)
        elif self._is_silent(member):
            member.silent = True
            self.say(f"{member.id} does not answer")
        self._update_leader()
        if status is not None:
            self.on_status(member)

    def _is_silent(self, member: Member) -> bool:
        """Return whether a ready node has stopped responding and is not reported as silent yet."""
        expected = member.phase == "ready" and not member.paused and not member.silent
        return expected and time.monotonic() - member.answered > SILENCE_TIMEOUT

    async def _request(self, member: Member) -> dict[str, Any] | None:
        if member.paused:
            return None
        try:
            reply = await request(member.place.port, "GET", "/v1/status", tls=self.tls)
        except NoResponse:
            return None
        status = reply.body
        if not isinstance(status, dict) or status.get("node") != member.id:
            return None
        return status if status.get("cluster") == self.cluster else None

    def _on_status_response(self, member: Member, status: dict[str, Any]) -> None:
        now = time.monotonic()
        member.status, member.answered = status, now
        if member.silent:
            member.silent = False
            self.say(f"{member.id} answers again")
        if member.phase == "starting" and status.get("ready"):
            member.phase, member.ready_since = "ready", now
            if member.died is None:
                self.say(f"{member.id} is ready ({now - member.started:.1f} s)")
            else:
                self.say(f"{member.id} is back ({now - member.died:.1f} s after its end)")
        member.notify()

    def lost(self, member: Member) -> None:
        """Forget the leader if it is this node, which has exited or was paused."""
        if self.leader is not None and self.leader[0] == member.id:
            self.leader, self.leaderless_since = None, time.monotonic()
            self.complained = False
            self.poll_now()

    def _update_leader(self) -> None:
        now = time.monotonic()
        leading = [member for member in self.members if member.leads(now) and not member.paused]
        if not leading:
            if self.leader is not None:
                self.leader, self.leaderless_since, self.complained = None, now, False
            since = self.leaderless_since
            if since is not None and not self.complained and now - since > SILENCE_TIMEOUT:
                self.complained = True
                self.say("no leader; writes wait for a majority of the nodes")
            return
        first = max(leading, key=Member.term)
        found = (first.id, first.term())
        if found == self.leader:
            return
        gap = ""
        if self.leaderless_since is not None:
            gap = f", {now - self.leaderless_since:.2f} s without a leader"
        self.leader, self.leaderless_since, self.complained = found, None, False
        self.say(f"{found[0]} leads (term {found[1]}{gap})")
