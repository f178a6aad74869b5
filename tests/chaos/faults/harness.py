"""A small simulated cluster into which tests inject faults by name, and its symptoms."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import permutations

from chaos.history import Result
from chaos.simulation.cluster.members import HTTP_PORT
from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.world import World
from chaos.simulation.observer import Observer
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.runtime.determinism import deterministic, gc_paused
from chaos.simulation.schedule import Nemesis
from raftcoord.consensus.node import Node
from raftcoord.machine.machine import Machine
from raftcoord.server.flow import standbys

POLL = 0.05


class Cluster(Observer):
    """A cluster under light load that records what happens to it.

    Attributes:
        leader: the leader before any fault.
        exits: (member, reason) of each process that has ended.
        notes: the details that faults have reported.
        slugs: the errors that clients have received.
        slowest: the longest time in seconds that bytes took to arrive.
        snapshots: number of snapshots since the cluster began to run.
        restores: number of snapshots that members have loaded.
        recovered_entries: number of entries that restarted members had after their snapshots.
        tail_was_cut: whether a member has dropped the tail of its journal.
    """

    def __init__(self, profile: str = "three", workload: str = "rings", **sizes: int) -> None:
        self.exits: list[tuple[str, str]] = []
        self.notes: list[str] = []
        self.slugs: set[str | None] = set()
        self.slowest = 0.0
        self.snapshots = self.restores = self.recovered_entries = 0
        self._restored_index = 0
        self.tail_was_cut = False
        self._nemeses: list[Nemesis] = []
        light = replace(PROFILES[profile], clients=2, load=8.0, workloads=(workload,))
        sizes["snapshot"] = 1 << 20  # only a fault causes a snapshot
        self.world = World(1, profile=replace(light, sizes=sizes), observers=[self])
        self.hosts = self.world.hosts

    @contextmanager
    def running(self) -> Iterator[None]:
        """Start the cluster for the block. Afterwards, raise a violation unless it recovers."""
        world = self.world
        with gc_paused(), deterministic(world.loop.time, 1), world.sizes.in_force():
            world.begin()
            world.run(1.0)
            self.leader, self.snapshots = world.leader(), 0
            self._began = world.loop.time()
            self._clocks = [(m.env, m.env.monotonic(), m.env.rate) for m in world.members.values()]
            yield
            self.end_faults()
            settle(world)
            world.loop.close()

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        self.snapshots += operation == "rename" and path.endswith(".snap")

    def restored(self, time: float, member: str, machine: Machine) -> None:
        self.restores += 1
        self._restored_index = machine.applied

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        if life > 1:
            self.recovered_entries += sum(index > self._restored_index for index, _, _ in log)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self.exits.append((member, why))

    def fault(self, time: float, name: str, detail: str) -> None:
        self.notes.append(detail)

    def completed(self, time: float, line: Result) -> None:
        self.slugs.add(line.slug)

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        self.slowest = max(self.slowest, time - sent)
        if target in self.hosts and (node := self.hosts[target].node):
            self.tail_was_cut |= node.core.log.abstains

    def inject(self, fault: str, effect: Callable[["Cluster"], object]) -> None:
        """Inject the fault with one seed after another until it has the effect."""
        loop = self.world.loop
        # Corruption is found at a restart, and a folder stays hidden for up to 6 s.
        patience = 8.0 if fault.startswith(("flip", "hide")) else 4.0
        for seed in range(20):
            nemesis = Nemesis(self.world, [Step(0.0, fault, seed)])
            self._nemeses.append(nemesis)
            end = loop.time() + patience
            while loop.time() < end:
                self.world.run(POLL)
                if effect(self):
                    return
                if not nemesis.done:
                    break
            nemesis.end()
        raise AssertionError(f"{fault} had no effect: {self.notes}")

    def open_standby(self) -> None:
        """Open a standby at the leader. The clients of workloads have none."""
        loop, host = self.world.loop, self.hosts[self.leader]
        head = (
            "GET /v1/stream HTTP/1.1\r\nHost: localhost\r\n"
            "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
            f"Sec-WebSocket-Key: {'A' * 22}==\r\n{standbys.HEADER}: true\r\n\r\n"
        )

        async def connect() -> None:
            opened, _ = await loop.create_connection(asyncio.Protocol, port=HTTP_PORT + host.number)
            opened.write(head.encode())

        with loop.host("c1"):
            loop.create_task(connect())
        self.world.until(lambda: host.process.app.context.standbys, 1.0, "a standby is open")

    def end_faults(self) -> None:
        for nemesis in self._nemeses:
            nemesis.end()

    # Symptoms.

    def nodes(self) -> list[Node]:
        return [host.node for host in self.hosts.values() if host.node is not None]

    def exited(self, reason: str) -> list[str]:
        """Return the member of each exit with this text in its reason."""
        return [member for member, why in self.exits if reason in why]

    def cuts(self) -> set[tuple[str, str]]:
        """Return the blocked directions."""
        pairs = permutations([*self.hosts, "c1", "c2"], 2)
        return {pair for pair in pairs if self.world.loop.net.is_cut(*pair)}

    def counted(self, prefix: str) -> Counter[str]:
        """Return the sums of the nodes' counters that have this prefix."""
        total = Counter[str]()
        for node in self.nodes():
            total.update(node.status().counters)
        return +Counter({name: total[name] for name in total if name.startswith(prefix)})

    def clock_error(self) -> float:
        """Return the largest number of seconds by which a fault has changed a clock."""
        elapsed = self.world.loop.time() - self._began
        return max(abs(env.monotonic() - at - elapsed * rate) for env, at, rate in self._clocks)

    def voters(self) -> set[str]:
        """Return the committed voters, or none during a change."""
        known = self.world.configuration()
        return set() if known is None else set(known.voters)
