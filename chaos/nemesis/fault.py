"""The base class of faults and the context that they act on.

`start` injects a fault and `stop` heals it. Both may wait only through `context.wait` and
`context.sleep`, so that the runner keeps monitoring clients and nodes. All randomness derives from
`pick`, a number in the schedule step.

A fault raises NotReached if the cluster misbehaves, which is a violation. It raises ClusterError or
OSError if it cannot be injected, which is not.

`chaos.nemesis.registry` lists all faults.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import ClassVar, Literal, Protocol, TypeVar

from chaos.nemesis.links import Links
from cluster.harness.child import Child
from cluster.harness.nodes import Members, Nodes
from cluster.harness.waiting import POLL_INTERVAL, TimedOut, wait_for

T = TypeVar("T")
Needs = Literal["nothing", "root"]
Target = Literal["leader", "follower", "all"]
Span = tuple[float, float]


class NotReached(Exception):
    """Raised when the cluster does not reach an expected state in time; this is a violation."""


class ClientControl(Protocol):
    """Control over the run's client processes."""

    @property
    def working(self) -> Mapping[str, Child]:
        """The clients that may be hit, by name."""

    def replace(self, client: str) -> None:
        """Kill a client and start a replacement with a new name."""

    def write_accepted(self, since: int) -> float | None:
        """Return the seconds from `since` (monotonic ns) until a later write succeeded, or None."""


@dataclass
class FaultContext:
    """Everything that faults act on, and the polling loop of a run.

    Args:
        folder: scratch folder of this run.
        members: the cluster; an instance of `Nodes` if the run started it.
        timeout: default timeout of `wait` in seconds.
        links: the network, if the run includes network faults.
        hooks: called at every poll.
        cleanup: closed after all nodes have stopped, however the run ended.
    """

    folder: Path
    members: Members
    clients: ClientControl
    timeout: float
    links: Links | None = None
    hooks: list[Callable[[], None]] = field(default_factory=list)
    cleanup: ExitStack = field(default_factory=ExitStack)

    @property
    def nodes(self) -> Nodes:
        """The node processes; `nodes.launch[node]` controls how each is started."""
        assert isinstance(self.members, Nodes), "only processes that the run started are touched"
        return self.members

    def poll(self) -> None:
        """Call the hooks. Raises NotReached if a node has exited unexpectedly."""
        for hook in self.hooks:
            hook()
        if isinstance(self.members, Nodes) and (problem := self.members.unexpected_exit()):
            raise NotReached(problem)

    def wait(self, reached: Callable[[], T | None], failure: str, seconds: float = 0.0) -> T:
        """Poll until `reached` returns a true value, and return that value.

        Args:
            failure: message of the NotReached that a timeout raises.
            seconds: the timeout; 0 for the default.
        """

        def poll() -> T | None:
            self.poll()
            return reached()

        seconds = seconds or self.timeout
        try:
            return wait_for(poll, failure, seconds)
        except TimedOut:
            raise NotReached(f"{failure} within {seconds:g} s") from None

    def sleep(self, seconds: float) -> None:
        """Sleep while polling. Raises NotReached."""
        until = time.monotonic() + seconds
        while (left := until - time.monotonic()) > 0:
            time.sleep(min(POLL_INTERVAL, left))
            self.poll()

    def leader(self) -> str:
        """Wait for a leader and return it. Raises NotReached."""
        return self.wait(self.members.leader, "no leader was elected")

    def rejoin(self, node: str) -> None:
        """Start a wiped node as a learner and wait until it is a voter. Raises NotReached."""
        self.leader()
        self.nodes.start(node)
        self.wait(lambda: self.nodes.note_joined(node), f"{node} did not become a voter again")


class Fault(ABC):
    """Base class of all faults.

    Class attributes:
        name: name in schedules and histories; lowercase letters and dashes.
        description: one line for `--kinds list`.
        needs: required privileges.
        default: whether a run without `--kinds` may include it.
        target: the nodes that `victims` selects.
        disables_node: it makes a node unavailable; two such faults never overlap.
        exclusive: it waits for the cluster itself, so no other fault may overlap it.
        durations: ranges of its duration in seconds; its first occurrence uses the first.
        uses_links: it acts on `context.links`.
        needs_proxy: it needs the link proxy; dropping packets is not enough.
        external: it can be used with an external cluster.
        events: names of its start and end events in the history.
        role: role of these events; defaults to `name`.

    Attributes set by `start`:
        nodes: the affected nodes.
        detail: parameters for the report.
        at: time of the injection in monotonic ns, if later than the call to `start`. Finding the
            leader takes time, during which writes still succeed.
    """

    name: ClassVar[str]
    description: ClassVar[str]
    needs: ClassVar[Needs] = "nothing"
    default: ClassVar[bool] = True
    target: ClassVar[Target] = "leader"
    disables_node: ClassVar[bool] = False
    exclusive: ClassVar[bool] = False
    durations: ClassVar[tuple[Span, ...]] = ((0.3, 1.5),)
    uses_links: ClassVar[bool] = False
    needs_proxy: ClassVar[bool] = False
    external: ClassVar[bool] = False
    events: ClassVar[tuple[str, str]] = ("begin", "end")
    role: ClassVar[str] = ""

    def __init__(self, context: FaultContext, pick: float) -> None:
        self.context = context
        self.pick = pick
        self.random = Random(f"{self.name}/{pick}")
        self.nodes: tuple[str, ...] = ()
        self.detail = ""
        self.at: int | None = None

    @classmethod
    def unsupported_reason(cls) -> str | None:
        """Return why this machine cannot inject the fault, or None if it can."""
        return None

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Set up once before the nodes first start, if the run includes this fault."""
        return

    @abstractmethod
    def start(self) -> None:
        """Inject the fault."""

    @abstractmethod
    def stop(self) -> None:
        """Heal the fault so that the cluster can recover."""

    def abort(self) -> None:
        """Clean up instead of `stop` if the run ends during the fault.

        Most faults need nothing here, because they end with the run's processes and files.
        """
        return

    def victims(self) -> tuple[str, ...]:
        """Wait for a leader, and return the nodes that `target` names."""
        if self.target == "follower":
            return (self.follower(),)
        leader = self.context.leader()
        return (leader,) if self.target == "leader" else self.context.members.ids

    def follower(self) -> str:
        """Return the follower selected by `pick`."""
        leader = self.context.leader()
        others = [node for node in self.context.members.ids if node != leader]
        return others[min(int(self.pick * len(others)), len(others) - 1)]

    def choose(self, *, leader: float) -> str:
        """Select the one affected node: the leader with probability `leader`, or a follower."""
        node = self.context.leader() if self.random.random() < leader else self.follower()
        self.nodes = (node,)
        self.at = time.monotonic_ns()
        return node
