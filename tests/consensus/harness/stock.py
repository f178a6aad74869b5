"""Lockstep cluster of unmodified ("stock") PySyncObj nodes.

The methods mirror `lockstep.World`, so a scenario reads the same on both. The library's clock is a
module global, which is replaced only inside `stock()`.
"""

import copy
import itertools
import logging
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
import pytest
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated
from pysyncobj.node import Node
from pysyncobj.transport import Transport

__all__ = ["DISCARDED", "SUCCESS", "StockMember", "StockWorld", "stock"]

SUCCESS, DISCARDED = FAIL_REASON.SUCCESS, FAIL_REASON.DISCARDED
_NEVER = 1e9  # seconds; tests start elections explicitly


class StockTransport(Transport):
    """In-memory replacement for the library's TCP transport."""

    def __init__(self, world: "StockWorld", me: str, others: str) -> None:
        super().__init__(None, None, [])
        self.world, self.me = world, me
        self.nodes = {other: Node(other) for other in others}

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        if (self.me, node.id) not in self.world.cuts:
            self.world.links[self.me, node.id].append(copy.deepcopy(message))
        return True

    def addNode(self, node: Node) -> None:
        self.nodes[node.id] = node

    def dropNode(self, node: Node) -> None:
        self.nodes.pop(node.id, None)


class StockMember(SyncObj):
    """Unmodified `SyncObj` with one replicated method."""

    def __init__(self, wire: StockTransport, conf: SyncObjConf) -> None:
        super().__init__(Node(wire.me), list(wire.nodes.values()), conf, transport=wire)
        self.seen: list[Any] = []

    @replicated
    def put(self, value: Any) -> Any:
        self.seen.append(value)
        return value


class StockWorld:
    """Members, links and a manual clock.

    Args:
        names: the members, one letter each.
        kind: their class.
        folder: location of journals and dumps; None keeps them in memory.
        conf: options for `SyncObjConf`.
    """

    def __init__(
        self,
        names: str = "ABC",
        kind: type[StockMember] = StockMember,
        folder: Path | None = None,
        **conf: Any,
    ) -> None:
        self.now = 1000.0
        self.names, self.kind, self.folder = names, kind, folder
        self.conf = conf
        self.links: dict[tuple[str, str], deque[dict[str, Any]]] = defaultdict(deque)
        self.cuts: set[tuple[str, str]] = set()
        self.members: dict[str, StockMember] = {}

    def begin(self) -> None:
        """Start all members."""
        for name in self.names:
            self.start(name)

    def start(self, name: str, *, others: str | None = None) -> StockMember:
        """Start a member, connected to all others."""
        conf = dict(self.conf)
        if self.folder is not None:
            conf |= {
                "journalFile": str(self.folder / f"{name}.journal"),
                "fullDumpFile": str(self.folder / f"{name}.dump"),
                "useFork": False,
            }
        settings = SyncObjConf(
            autoTick=False,
            pollerType="select",
            raftMinTimeout=_NEVER,
            raftMaxTimeout=2 * _NEVER,
            connectionTimeout=2 * _NEVER,
            **conf,
        )
        others = (others or self.names).replace(name, "")
        self.members[name] = member = self.kind(StockTransport(self, name, others), settings)
        for other in others:
            self.wire(name)._onNodeConnected(Node(other))
        return member

    def __getitem__(self, name: str) -> StockMember:
        return self.members[name]

    def wire(self, name: str) -> StockTransport:
        """Return a member's transport."""
        return self.field(name, "transport")

    def field(self, name: str, field: str) -> Any:
        """Return a private field of the library."""
        return getattr(self.members[name], f"_SyncObj__{field}")

    def set_field(self, name: str, field: str, value: Any) -> None:
        """Set a private field of the library."""
        setattr(self.members[name], f"_SyncObj__{field}", value)

    # Connections.

    def cut(self, a: str, b: str) -> None:
        """Silently drop messages in both directions."""
        for x, y in ((a, b), (b, a)):
            self.cuts.add((x, y))
            self.links[x, y].clear()

    def isolate(self, name: str) -> None:
        """Cut all links of a member."""
        for other in self.members:
            if other != name:
                self.cut(name, other)

    def heal(self, name: str) -> None:
        """Restore all links of a member."""
        self.cuts = {pair for pair in self.cuts if name not in pair}

    def drop(self, a: str, *others: str) -> None:
        """Drop the messages in flight from `a` to `others`."""
        for b in others:
            self.links[a, b].clear()

    def kill(self, name: str) -> None:
        del self.members[name]
        for pair in list(self.links):
            if name in pair:
                self.links[pair].clear()

    # Time and messages.

    def tick(self, *names: str, dt: float = 0.0) -> None:
        """Advance the clock, then give the members a turn."""
        self.now += dt
        for name in names or sorted(self.members):
            self.members[name].doTick(0)

    def deliver(self, a: str, b: str, count: int | None = None) -> int:
        """Deliver messages from `a` to `b` in order and return their number."""
        queue, done = self.links[a, b], 0
        while queue and (count is None or done < count):
            done += 1
            self.inject(a, b, queue.popleft())
        return done

    def inject(self, a: str, b: str, message: dict[str, Any]) -> None:
        """Deliver an arbitrary message to `b` as if `a` had sent it."""
        if b in self.members:
            wire = self.wire(b)
            wire._onMessageReceived(wire.nodes.get(a) or Node(a), message)

    def pump(self, names: str | None = None, *, rounds: int = 10, dt: float = 0.11) -> None:
        """Run the members as a healthy partition, advancing the clock each round."""
        chosen = sorted(names or self.members)
        for _ in range(rounds):
            self.tick(*chosen, dt=dt)
            for a, b in itertools.permutations(chosen, 2):
                self.deliver(a, b)

    def campaign(self, name: str) -> None:
        """Expire a member's election timer."""
        self.set_field(name, "raftElectionDeadline", self.now - 1)
        self.tick(name)

    def elect(self, name: str, among: str | None = None) -> None:
        """Make a member the leader of a partition."""
        self.campaign(name)
        self.pump(among, rounds=4)
        assert self.leads(name), f"{name} was not elected"

    # Client operations and observations.

    def put(self, name: str, *values: Any) -> list[tuple[Any, int]]:
        """Call the replicated method. Return a list that collects (result, error) pairs."""
        results: list[tuple[Any, int]] = []
        for value in values:
            self[name].put(value, callback=lambda *answer: results.append(answer))
        self.tick(name)
        return results

    def leads(self, name: str) -> bool:
        """Return whether a member considers itself the leader."""
        return self[name]._isLeader()

    def last(self, name: str) -> int:
        """Return a member's last log index."""
        return int(self.field(name, "raftLog")[-1][1])

    def log(self, name: str) -> list[tuple[bytes, int, int]]:
        """Return a member's log as (command, index, term) tuples."""
        return list(self.field(name, "raftLog")[:])

    def holds(self, name: str, value: str) -> bool:
        """Return whether a member's log contains this value."""
        return any(value.encode() in command for command, _, _ in self.log(name))

    def compact(self, name: str) -> None:
        """Make a member take a snapshot and compact its log."""
        self[name].forceLogCompaction()


@contextmanager
def stock(
    names: str = "ABC",
    kind: type[StockMember] = StockMember,
    folder: Path | None = None,
    **conf: Any,
) -> Iterator[StockWorld]:
    """Yield a stock cluster, with the library's clock under the test's control."""
    world = StockWorld(names, kind, folder, **conf)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pysyncobj.syncobj, "monotonicTime", lambda: world.now)
        for name in ("pysyncobj.syncobj", "pysyncobj.serializer", "pysyncobj.journal"):
            patch.setattr(logging.getLogger(name), "disabled", True)
        world.begin()
        yield world
