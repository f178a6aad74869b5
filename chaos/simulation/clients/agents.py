"""Simulated clients: one host per client, with one agent per workload.

Agents run the workloads of `chaos.workloads` unchanged and record the same history as real clients.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from random import Random

from chaos.history import Invoke, Result
from chaos.simulation.clients.connections import Connection, DirectConnection, HttpConnection
from chaos.simulation.clients.streams import Streams
from chaos.simulation.profiles import ClientMode
from chaos.simulation.runtime.loop import VirtualLoop, wake
from chaos.workloads import WORKLOADS, workload
from chaos.workloads.driver.caller import Caller
from chaos.workloads.driver.requests import Request
from chaos.workloads.driver.responses import ObservedResult
from chaos.workloads.keys import Keys
from chaos.workloads.locks import Locks, OwnLock
from chaos.workloads.workload import Workload

BACK_TO_BACK = 0.5
"""Share of operations that start right after the previous one; later pauses compensate."""
STEP = 0.05
BEAT = 10 * STEP
"""Time grids, in virtual seconds, on which the lockstep host sends requests: `STEP` for
back-to-back requests, `BEAT` for all others.
"""
LOCKSTEP_LOAD = 4
"""Load of the lockstep host, as a multiple of any other host's load."""
LOCKSTEP_WORKLOADS = ("locks", "sessions", "keyed", "simple", "keys")
"""Workloads of the lockstep host. A run with none of them has no lockstep host."""
UNCONTENDED = 4
"""Extra lockstep agents with one private lock each, which nodes respond to in groups."""
KEY_WRITERS = 2
"""Extra lockstep agents for keys, so that a batch has several commits."""
IMPATIENT = 0.01
"""Share of requests for which the client disconnects early."""

Write = Callable[[Invoke | Result], None]


class SimAgent(Caller):
    """An agent in virtual time.

    Args:
        ports: node → its direct or HTTP port.
        write: appends a line to the history.
        pause: minimum mean interval between the starts of two operations, in seconds.
        streams: connections shared with other agents; if None, the agent opens its own.
        impatient: share of requests for which the agent disconnects early.
        credential: sent with requests that have no credential of their own.
        lockstep: send at the same instants and to the same node as the host's other agents, so that
            the node batches the requests.
    """

    def __init__(
        self,
        name: str,
        loop: VirtualLoop,
        ports: Mapping[str, int],
        random: Random,
        write: Write,
        *,
        pause: float = 0.0,
        way: ClientMode = "direct",
        streams: Streams | None = None,
        impatient: float = 0.0,
        credential: str | None = None,
        lockstep: bool = False,
    ) -> None:
        super().__init__(name, ports, random)
        self.stopping = False
        self.is_operator = credential is not None
        self._loop = loop
        self._ports = ports
        self._put = write
        self._interval = pause
        self._kind: type[Connection] = HttpConnection if way == "http" else DirectConnection
        self._streams = streams
        self._limit: asyncio.Timeout | None = None
        self._impatient = impatient
        self._credential = credential
        self._lockstep = lockstep
        self._connections: dict[str, Connection] = {}
        self._sleeping: asyncio.Future[None] | None = None
        self._next = loop.time() + pause * random.random()
        if streams is not None:
            streams.join()

    def stop(self) -> None:
        """Let the current step finish, skipping its pauses."""
        self.stopping = True
        if self._sleeping is not None:
            wake(self._sleeping)

    async def pause(self, seconds: float) -> None:
        await self._sleep_until(self._loop.time() + seconds)

    async def _sleep_until(self, until: float) -> None:
        if self.stopping:
            return
        sleeping = self._sleeping = self._loop.create_future()
        timer = self._loop.call_at(until, wake, sleeping)
        await sleeping
        timer.cancel()

    def close(self) -> None:
        """Close the agent's connections, which cancels its request in flight."""
        if self._limit is not None:
            with suppress(RuntimeError):  # the response has already arrived
                self._limit.reschedule(self._loop.time())
        if self._streams is not None:
            self._streams.leave()
        for connection in self._connections.values():
            connection.close()
        self._connections.clear()

    def _limited(self, limit: asyncio.Timeout) -> None:
        self._limit = limit

    def _now(self) -> int:
        return round(self._loop.time() * 1e9)

    def _write(self, line: Invoke | Result) -> None:
        self._put(line)

    async def _keep_pace(self) -> None:
        now = self._loop.time()
        waits = now < self._next and not self.chance(BACK_TO_BACK)
        if self._lockstep:
            grid = BEAT if waits else STEP
            await self._sleep_until(grid * math.ceil((self._next if waits else now) / grid + 0.01))
        elif waits:
            await self._sleep_until(self._next)
        self._next = max(now, self._next) + self._interval

    def _choose(self) -> str:
        if self._lockstep:
            return self.nodes[round(self._loop.time() / STEP) % len(self.nodes)]
        return super()._choose()

    async def _exchange(self, node: str, request: Request, patience: float) -> ObservedResult:
        if self._impatient and self.chance(self._impatient):
            patience = 0.2 * self.random.random() ** 3
        if self._credential is not None and request.credential is None:
            request = replace(request, credential=self._credential)
        if self._streams is not None:
            return await self._streams.ask(node, request, patience, self._limited)
        connection = self._connections.get(node)
        if connection is None or not connection.open:
            port = self._ports[node]
            try:
                async with asyncio.timeout(patience):
                    _, connection = await self._loop.create_connection(
                        lambda: self._kind(port), port=port
                    )
            except OSError as error:
                return ObservedResult("never-sent", why=f"no connection: {error}")
            self._connections[node] = connection
        return await connection.send(request, patience)


class Clients:
    """All clients of a simulation.

    Args:
        ports: node → the port that clients connect to.
        http_ports: node → its HTTP port.
        count: number of hosts. The last one runs in lockstep (see `SimAgent`) and never uses the
            direct protocol.
        load: total operations per virtual second.
        loads: workload names; empty means all.
        credential: see `SimAgent`.
        stretch: factor for the pauses of the agents that `load` does not count.

    Attributes:
        counts: outcome → number of operations.
        waiting: id → operation that has not completed.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        seed: int,
        ports: Mapping[str, int],
        write: Write,
        *,
        http_ports: Mapping[str, int] | None = None,
        count: int,
        load: float,
        loads: tuple[str, ...] = (),
        way: ClientMode = "direct",
        credential: str | None = None,
        stretch: float = 1.0,
    ) -> None:
        self.counts = Counter[str]()
        self.waiting: dict[str, Invoke] = {}
        self._loop = loop
        self._seed = seed
        self._ports = ports
        self._http_ports = http_ports or ports
        self._put = write
        self._way = way
        self._credential = credential
        self._streams: dict[str, Streams] = {}
        self._kinds: list[type[Workload]] = [workload(name) for name in loads or WORKLOADS]
        self._count = count
        self._stretch = stretch
        self._usual = [kind for kind in self._kinds if kind.name in LOCKSTEP_WORKLOADS]
        self._lockstep = f"c{count}" if self._usual else None
        hosts = count - 1 + LOCKSTEP_LOAD if self._usual else count
        self._pause = hosts * len(self._kinds) / load
        self._agents: list[SimAgent] = []
        self._tasks: list[asyncio.Task[None]] = []

    def begin(self) -> None:
        """Start all agents."""
        if self._lockstep is not None:
            self._loop.net.lockstep.add(self._lockstep)
        for number in range(1, self._count + 1):
            host = f"c{number}"
            with self._loop.host(host):
                for place, kind in enumerate(self._kinds_of(host)):
                    name = f"{host}.{kind.name}"
                    pause = self._pause
                    if host == self._lockstep:
                        name, pause = f"{name}-{place}", pause / LOCKSTEP_LOAD
                    if kind is OwnLock:
                        pause = BEAT * self._stretch
                    agent = self.agent(name, pause=pause, impatient=IMPATIENT)
                    self._agents.append(agent)
                    self._tasks.append(self._loop.create_task(_work(agent, kind(agent))))

    def _kinds_of(self, host: str) -> list[type[Workload]]:
        """Return a host's workloads. The lockstep host runs only the most common ones."""
        if host != self._lockstep:
            return self._kinds
        usual = [self._usual[place % len(self._usual)] for place in range(len(self._kinds))]
        usual += [Keys] * (KEY_WRITERS if Keys in usual else 0)
        return usual + [OwnLock] * (UNCONTENDED if Locks in usual else 0)

    def agent(
        self,
        name: str,
        *,
        nodes: tuple[str, ...] | None = None,
        pause: float = 0.0,
        impatient: float = 0.0,
    ) -> SimAgent:
        """Create an agent that connects to `nodes`, by default to all nodes."""
        streams, host = None, name.partition(".")[0]
        lockstep, way, known = host == self._lockstep, self._way, self._ports
        if lockstep and way == "direct":
            way, known = "http", self._http_ports
        ports = {node: known[node] for node in nodes or known}
        if self._way == "stream":
            streams = self._streams.setdefault(host, Streams(self._ports, self._credential))
        random = Random(f"{self._seed}/{name}")
        return SimAgent(
            name,
            self._loop,
            ports,
            random,
            self._note,
            pause=pause,
            way=way,
            streams=streams,
            impatient=impatient,
            credential=self._credential,
            lockstep=lockstep,
        )

    def stop(self) -> None:
        """Let all agents finish."""
        for agent in self._agents:
            agent.stop()

    @property
    def done(self) -> bool:
        """Whether all agents have finished."""
        return all(task.done() for task in self._tasks)

    def raise_error(self) -> None:
        """Raise the exception that ended an agent's workload, if any."""
        for task in self._tasks:
            if task.done():
                task.result()

    def _note(self, line: Invoke | Result) -> None:
        if isinstance(line, Invoke):
            self.waiting[line.id] = line
        else:
            self.counts[line.outcome] += 1
            del self.waiting[line.id]
        self._put(line)


async def _work(agent: SimAgent, load: Workload) -> None:
    while not agent.stopping:
        await load.step()
    agent.close()
