"""Workload for ring members in real processes, which are deployed, stopped and killed."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, Final, get_args

import msgspec

from chaos import member_process
from chaos.checkers.common.responses import NATIVE
from chaos.checkers.resources.rings.partitions import DEALT
from chaos.history import Invoke
from chaos.member_process import TTL, Ending, Plan
from chaos.workloads.driver.agent import Agent
from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload
from cluster.environment import ROOT
from raftcoord.local.processes import describe_end, signalled_with_parent

RING: Final = NATIVE + "members"
DEALT_RING: Final = NATIVE + DEALT + "members"
CLIENT_BUILD: Final = "RAFTCOORD_CLIENT_BUILD"
"""Variable that names a folder with the `raftcoord` package for the member processes."""
SIGNALS: Final = {"terminate": signal.SIGTERM, "kill": signal.SIGKILL}
ENDINGS: Final = (*get_args(Ending), *SIGNALS)
POLL_INTERVAL: Final = 0.2
TIMEOUT: Final = 30.0
"""Seconds that the workload waits for a join, a handoff or an exit before it continues."""


class MemberProcess:
    """A running `chaos.member_process`.

    Attributes:
        term: the history's record of the time in which only a fault may remove the member.
    """

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.term: Invoke | None = None
        folders = filter(None, (os.environ.get(CLIENT_BUILD), str(ROOT)))
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", member_process.__name__],
            stdin=subprocess.PIPE,
            bufsize=0,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(folders)},
            # A paused member would otherwise outlive a killed client process.
            preexec_fn=signalled_with_parent(signal.SIGKILL),  # noqa: PLW1509
        )
        self.send(msgspec.json.encode(plan).decode())

    def send(self, line: str) -> None:
        """Send a command, unless the process has exited."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write(f"{line}\n".encode())

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def has_exited(self) -> bool:
        """Return whether the process has exited. Raises RuntimeError if it crashed."""
        code = self._process.poll()
        if code and -code not in SIGNALS.values():
            raise RuntimeError(f"{self.plan.process} crashed: {describe_end(code)}")
        return code is not None

    def kill(self) -> None:
        """Kill the process if it still runs, and wait for its exit."""
        with self._process:
            self._process.kill()


class Deployments(Workload):
    """One ring member for each agent, whose process is replaced again and again.

    The successor joins under the same name before, during or after the end of its predecessor.
    Meanwhile the agent reads both rings, the member's ranges and the leases of its processes.
    """

    name = "members"
    agent: Agent

    def __init__(self, agent: Caller) -> None:
        assert isinstance(agent, Agent), "member processes cannot run in the simulation"
        super().__init__(agent)
        self._numbers = count(1)
        self._member = agent.name
        self._running: MemberProcess | None = None
        self._sessions: set[int] = set()
        self._entry: dict[str, Any] = {}
        """The member as the ring last showed it."""
        self._moving: list[int] = []
        """Tokens of the member's ranges that last waited for a handoff."""
        self._dealt_version = 0

    async def step(self) -> None:
        """Let the running process work, then replace it."""
        agent, old, new = self.agent, self._running, self._start()
        self._running = new
        if old is None:
            await self._join(new)
        else:
            await self._observe(agent.random.uniform(1, 4))
            await self._replace(old, new)
            await self._observe(TIMEOUT, old.has_exited)
            old.kill()
        if agent.stopping.is_set():
            self._end_term(new, "kill")
            new.kill()

    async def _replace(self, old: MemberProcess, new: MemberProcess) -> None:
        random = self.agent.random
        ending, successor = random.choice(ENDINGS), random.choice(("before", "during", "after"))
        self._end_term(old, f"{ending}; the successor joins {successor}")
        is_paused = self.agent.chance(0.25)
        if is_paused:
            old.signal(signal.SIGSTOP)
            await self._observe(random.uniform(0, 2 * TTL))
        if successor == "before":
            await self._join(new)
        if is_paused:
            old.signal(signal.SIGCONT)
        if successor == "before" and self.agent.chance(0.7):
            oldest = min(self._moving, default=None)
            await self._observe(TIMEOUT, lambda: oldest not in self._moving)
        if ending in SIGNALS:
            old.signal(SIGNALS[ending])
        else:
            old.send(ending)
        if successor == "after":
            await self._observe(TIMEOUT, old.has_exited)
            await self._observe(random.uniform(0, 1))
        if successor != "before":
            await self._join(new)

    def _start(self) -> MemberProcess:
        agent = self.agent
        plan = Plan(
            process=f"{agent.name}.p{next(self._numbers)}",
            member=self._member,
            ring=agent.name_prefix + RING,
            dealt_ring=agent.name_prefix + DEALT_RING,
            urls=agent.urls,
            connect=agent.connect,
            history=str(agent.history),
            seed=agent.random.getrandbits(32),
        )
        return MemberProcess(plan)

    async def _join(self, process: MemberProcess) -> None:
        plan = process.plan

        def has_joined() -> bool:
            return self._entry.get("meta") == {"process": plan.process}

        process.send("join")
        await self._observe(TIMEOUT, lambda: has_joined() or process.has_exited())
        if has_joined():
            process.term = self.agent.record_begin(
                "native.member",
                ring=plan.ring,
                member=plan.member,
                process=plan.process,
                session=self._entry["session"],
            )
        else:  # a late join would replace the next process of this name
            self._member = self.agent.unique("m")

    def _end_term(self, process: MemberProcess, how: str) -> None:
        if process.term is not None:
            self.agent.record_end(process.term, how=how)

    async def _observe(self, seconds: float, is_done: Callable[[], bool] = lambda: False) -> None:
        """Read the cluster's state until `is_done`, the timeout or the end of the run."""
        agent = self.agent
        until = agent.seconds() + seconds
        while agent.seconds() < until and not is_done() and not agent.stopping.is_set():
            await agent.pause(min(POLL_INTERVAL, until - agent.seconds()))
            await self._read()

    async def _read(self) -> None:
        agent = self.agent
        ring = await agent.ask("native.ring", ring=RING)
        if not ring.ok:
            return
        entries = (each for each in ring.answer["members"] if each["id"] == self._member)
        self._entry = next(entries, {})
        if self._entry:
            self._sessions.add(self._entry["session"])
            ranges = await agent.ask("native.ranges", ring=RING, member=self._member)
            if ranges.ok:
                found = ranges.answer["ranges"]
                self._moving = [each["token"] for each in found if not each["settled"]]
        await self._read_partitions()
        for session in sorted(self._sessions):
            if (await agent.ask("native.session", id=session)).status == 404:
                self._sessions.remove(session)

    async def _read_partitions(self) -> None:
        """Read the ring with partitions, and the version before if no read has seen it."""
        ring = await self.agent.ask("native.ring", ring=DEALT_RING)
        if not ring.ok:
            return
        members, version = ring.answer["members"], ring.answer["version"]
        self._sessions |= {each["session"] for each in members if each["id"] == self._member}
        if version > self._dealt_version + 1:
            await self.agent.ask("native.ring", ring=DEALT_RING, version=version - 1)
        self._dealt_version = version
