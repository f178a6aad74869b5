"""Handlers for the requests on the supervisor's control socket."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from raftcoord.local.errors import ClusterError
from raftcoord.local.supervision.control import HINT_WORDS
from raftcoord.local.supervision.member import Member
from raftcoord.local.supervision.monitor import Say
from raftcoord.local.supervision.supervisor import Supervisor

UNTIL_READY = 60.0
"""Seconds that a command waits for a node to be ready. The node keeps starting after a timeout."""
UNTIL_JOINED = 300.0


@dataclass(frozen=True)
class Caller:
    """The command that sent a request.

    Attributes:
        say: prints a line in its terminal.
        template: its command line, with HINT_WORDS in place of the subcommand.
    """

    say: Say
    template: str

    def command(self, name: str, member: Member | None = None) -> str:
        """Format a command line that the caller's user can run."""
        words = name if member is None else f"{name} {member.place.number}"
        return self.template.replace(HINT_WORDS, words, 1)


class ControlHandlers:
    """Control request handlers. Requests that start or stop nodes run one at a time."""

    def __init__(self, supervisor: Supervisor) -> None:
        self.supervisor = supervisor
        self._turn = asyncio.Lock()
        self._on_node: dict[str, Callable[[Member, Caller], Awaitable[None]]] = {
            "kill": self.kill,
            "stop": self.stop,
            "start": self.start,
            "pause": self.pause,
            "resume": self.resume,
            "rejoin": self.rejoin,
            "wipe": self.wipe,
        }

    async def handle(self, order: dict[str, Any], say: Say) -> Any:
        """Execute a request, or raise ClusterError with a message for the user."""
        what = order.get("do")
        if what == "status":
            return await self.status()
        if what == "down":
            return await self.down()
        if what not in self._on_node:
            raise ClusterError(
                f"the running supervisor does not know {what!r}; restart the cluster"
            )
        if self.supervisor.stop_requested.is_set():
            raise ClusterError("the cluster is stopping")
        caller = Caller(say, order["command"])
        await self._on_node[what](self.supervisor.member(int(order["node"])), caller)
        return None

    async def down(self) -> None:
        self.supervisor.stop_requested.set()
        await self.supervisor.stopped.wait()

    async def kill(self, member: Member, caller: Caller) -> None:
        if not member.running:
            raise ClusterError(f"{member.id} does not run")
        pid = member.pid
        member.failures = 0  # a longer delay is for a node that keeps crashing by itself
        member.signal(signal.SIGKILL)
        await member.until(lambda: member.pid != pid, 10)
        again = "; it is started again in a moment" if member.phase == "waiting" else ""
        caller.say(f"killed {member.id} (process {pid}){again}")

    async def stop(self, member: Member, caller: Caller) -> None:
        async with self._turn:
            await self.supervisor.stop_member(member)
        caller.say(f"stopped {member.id}; `{caller.command('start', member)}` starts it")

    async def start(self, member: Member, caller: Caller) -> None:
        async with self._turn:
            if member.paused:
                raise ClusterError(
                    f"{member.id} is paused; `{caller.command('resume', member)}` wakes it"
                )
            member.failures = 0
            self.supervisor.start(member)
        await self._until_ready(member, caller, UNTIL_READY)
        caller.say(f"{member.id} is ready on {member.place.url}")

    async def _until_ready(self, member: Member, caller: Caller, seconds: float) -> None:
        await member.until(lambda: member.phase in ("ready", "refused", "down"), seconds)
        if member.phase == "refused":
            raise ClusterError(f"{member.id} stays down: {member.reason}")
        if member.phase != "ready":
            raise ClusterError(
                f"{member.id} is not ready yet; see `{caller.command('logs', member)}`"
            )

    async def pause(self, member: Member, caller: Caller) -> None:
        if not member.running:
            raise ClusterError(f"{member.id} does not run")
        member.signal(signal.SIGSTOP)
        member.paused = True
        self.supervisor.monitor.lost(member)
        self.supervisor.say(f"{member.id} is paused")
        caller.say(f"paused {member.id}; `{caller.command('resume', member)}` wakes it")

    async def resume(self, member: Member, caller: Caller) -> None:
        if not member.running:
            raise ClusterError(f"{member.id} does not run")
        member.signal(signal.SIGCONT)
        if member.paused:
            member.paused = False
            member.answered = time.monotonic()
            self.supervisor.say(f"{member.id} is resumed")
        caller.say(f"resumed {member.id}")

    async def wipe(self, member: Member, caller: Caller) -> None:
        async with self._turn:
            if member.running or member.phase == "waiting":
                raise ClusterError(f"{member.id} runs; `{caller.command('stop', member)}` first")
            self.supervisor.folder.wipe_node(member.place)
        caller.say(
            f"removed the data of {member.id}; `{caller.command('rejoin', member)}` brings it back"
        )

    async def rejoin(self, member: Member, caller: Caller) -> None:
        supervisor = self.supervisor
        async with self._turn:
            if member.running and member.phase != "starting":
                raise ClusterError(f"{member.id} runs; there is nothing to rejoin")
            if supervisor.monitor.leader is None:
                raise ClusterError("there is no leader; a rejoin needs a majority of the nodes")
            await supervisor.stop_member(member)
            aside = supervisor.folder.begin_rejoin(member.place)
            if aside is not None:
                caller.say(f"its old data is now in {aside.name}")
            supervisor.say(f"{member.id} rejoins, empty, as a learner")
            member.failures = 0
            supervisor.start(member)
        folder, started = supervisor.folder, member.started
        await member.until(
            lambda: folder.known.stages[member.id] == "made" or member.phase == "refused",
            UNTIL_JOINED,
        )
        if folder.known.stages[member.id] != "made":
            await self._until_ready(member, caller, 0.1)
            status = caller.command("status")
            raise ClusterError(f"{member.id} is still a learner; `{status}` shows its lag")
        caller.say(f"{member.id} is a voter again ({time.monotonic() - started:.1f} s)")

    async def status(self) -> dict[str, Any]:
        """Poll all nodes and return their processes and statuses."""
        supervisor = self.supervisor
        await asyncio.gather(*map(supervisor.monitor.poll, supervisor.members))
        leader = supervisor.monitor.leader
        return {
            "cluster": supervisor.folder.known.cluster,
            "supervisor": os.getpid(),
            "seconds": round(time.monotonic() - supervisor.began, 1),
            "leader": leader[0] if leader else None,
            "nodes": [
                {
                    "node": member.id,
                    "url": member.place.url,
                    "pid": member.pid,
                    "phase": "paused" if member.paused else member.phase,
                    "silent": member.silent,
                    "reason": member.reason,
                    "status": member.status if member.running and not member.paused else None,
                }
                for member in supervisor.members
            ],
        }
