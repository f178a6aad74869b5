"""A host of a simulated cluster and the server process on it."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Literal, cast

from chaos.simulation.clients.direct import DirectServer
from chaos.simulation.cluster.builds import NEW, reject_new_commands
from chaos.simulation.cluster.participants import SECRET, URL, SimSender
from chaos.simulation.cluster.sizes import Sizes
from chaos.simulation.runtime.disk import SimDisk
from chaos.simulation.runtime.environment import SimEnvironment
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.commands import LEVELS
from raftcoord.server.config.config import Config
from raftcoord.server.config.sections import CallbacksConfig, HttpConfig, PeersConfig, RaftConfig
from raftcoord.server.process import Process

if TYPE_CHECKING:
    import socket

    from chaos.simulation.cluster.probe import Probe
    from chaos.simulation.runtime.loop import VirtualLoop
    from raftcoord.consensus.node import Node
    from raftcoord.machine.machine import Machine
    from raftcoord.server.gateway.gateway import Gateway

PEER_PORT, HTTP_PORT, DIRECT_PORT = 7000, 8000, 9000
"""Base ports, to which the host's number is added."""
MOVE, MOVES = 20, 40
"""Peer port increment per move, and the number of moves after which the ports repeat."""
RATES = (0.99, 1.0, 1.0, 1.01)
"""Possible clock rates of a process."""
PROMOTE_WITHIN = 20
"""Maximum lag of a learner at promotion, in entries; small enough to matter in a short run."""

CLUSTER_SECRET = b"known to all members"

Start = Literal["normal", "init", "join", "auto"]


class Listener:
    """Fake listening socket for `Process.start`."""

    def __init__(self, port: int) -> None:
        self._port = port

    def getsockname(self) -> tuple[str, int]:
        return (ADDRESS, self._port)

    def listen(self, backlog: int) -> None:
        """Do nothing; the virtual loop listens in `create_server`."""


class VirtualProcess(Process):
    """A server that gets its connections from the virtual loop, which has no sockets."""

    async def accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        self.server = cast(Any, await loop.create_server(self.http_server, sock=listener))


class Member:
    """One host: its disk and its current process, if any.

    Attributes:
        life: number of processes started so far.
        process, node, machine, gateway: None unless a process has opened its data.
        env: environment of the latest process.
        start_as: start mode of the next process.
        damaged: whether a fault corrupted durable data, so that a start may be refused.
        stopped_for: the reason why the last process exited by itself.
        stopping: whether the process has received SIGTERM.
        sizes: limits and buffer sizes.
        election_timeout, heartbeat: the settings of these names, in seconds.
        levels: feature levels that the next process supports.
        runs: feature levels that the latest process supports.
        cluster: cluster name.
        moves: number of times the peer port has changed.
        restore: creates the data as the restore did with which the cluster began, if any.
    """

    def __init__(self, name: str, number: int, seed: int) -> None:
        self.name = name
        self.number = number
        self.rng = Random(f"{seed}/{name}")
        self.disk = SimDisk()
        self.env: SimEnvironment | None = None
        self.life = 0
        self.process: Process | None = None
        self.paused = False
        self.start_as: Start = "init"
        self.cluster = "simulated"
        self.damaged = False
        self.stopped_for: str | None = None
        self.stopping = False
        self.sizes = Sizes()
        self.election_timeout = RaftConfig.election_timeout
        self.heartbeat = RaftConfig.heartbeat
        self.levels = self.runs = LEVELS
        self.moves = 0
        self.restore: Callable[[], None] | None = None
        self._had_followed = False

    @property
    def has_followed(self) -> bool:
        """Whether any process of this host has synced a leader's entry."""
        if self._had_followed or self.node is None:
            return self._had_followed
        core = self.node.core
        return core.term_at(core.log.synced_index) != 0  # initial entries have the term 0

    def forget_process(self) -> None:
        """Record that the current process, if any, has ended."""
        self._had_followed = self.has_followed
        self.process = None
        self.paused = False
        self.stopping = False

    @property
    def node(self) -> Node | None:
        return None if self.process is None else self.process.node

    @property
    def machine(self) -> Machine | None:
        return None if self.process is None else self.process.machine

    @property
    def gateway(self) -> Gateway | None:
        return None if self.process is None else self.process.gateway

    @property
    def peer_port(self) -> int:
        """The peer port of the next process."""
        return PEER_PORT + self.number + MOVE * (self.moves % MOVES)

    @property
    def addresses(self) -> tuple[str, str]:
        """The peer address and the HTTP address, each as "host:port"."""
        return (
            f"{ADDRESS}:{self.peer_port}",
            f"{ADDRESS}:{HTTP_PORT + self.number}",
        )

    def make(
        self, env: SimEnvironment, known: dict[str, tuple[str, str]], sender: SimSender
    ) -> Process:
        """Build a server process. `known` maps each member to its addresses."""
        config = Config(
            id=self.name,
            data="data",
            cluster=self.cluster,
            members=known,
            http=HttpConfig(ADDRESS, HTTP_PORT + self.number),
            peers=PeersConfig(ADDRESS, self.peer_port, CLUSTER_SECRET),
            raft=RaftConfig(
                election_timeout=self.election_timeout,
                heartbeat=self.heartbeat,
                segment_bytes=self.sizes.segment,
                snapshot_bytes=self.sizes.snapshot,
                keep_entries=self.sizes.keep,
            ),
            callbacks=CallbacksConfig((URL,), SECRET),
        )
        self.runs = self.levels
        process = VirtualProcess(config, self.start_as, env, sender, self.levels)
        if self.levels.highest < NEW.highest:
            reject_new_commands(process.gateway, self.levels.highest)
        settings = process.node.settings
        core = dataclasses.replace(
            settings.core, promote_within=PROMOTE_WITHIN, batch=self.sizes.batch
        )
        process.node.settings = dataclasses.replace(settings, core=core)
        process.gateway._max_in_flight = self.sizes.in_flight
        process.gateway._max_waiting = self.sizes.waiting
        return process

    async def open(self, process: Process, loop: VirtualLoop, probe: Probe) -> None:
        """Open the data and start serving. Propagates the errors of `Process.start`."""
        await process.start(cast("socket.socket", Listener(HTTP_PORT + self.number)))
        process.node.raft.proposals.queue._limit = self.sizes.queue
        probe.opened()
        self.process = process
        await loop.create_server(
            lambda: DirectServer(process.app), ADDRESS, DIRECT_PORT + self.number
        )

    def create_environment(
        self, loop: VirtualLoop, sync: tuple[float, float], stopped: Callable[[str], None]
    ) -> SimEnvironment:
        """Create the next process's environment. `stopped` receives its exit reason."""
        self.env = SimEnvironment(
            loop, self.disk, self.rng, rate=self.rng.choice(RATES), sync=sync, stopped=stopped
        )
        return self.env
