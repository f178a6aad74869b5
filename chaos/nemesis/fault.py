"""The base class of faults and the interfaces that they act on.

`start` injects a fault and `stop` heals it. Both may wait only through `context.wait` and
`context.sleep`, so that the runner keeps monitoring clients and nodes. All randomness derives from
`pick`, a number in the schedule step.

`chaos.nemesis.registry` lists all faults.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, ClassVar, Literal, Protocol

from msgspec import Struct

if TYPE_CHECKING:
    from chaos.nemesis.members import Members
    from chaos.nemesis.nodes import Nodes

Needs = Literal["nothing", "root"]
Span = tuple[float, float]


class NotReached(Exception):
    """Raised when the cluster does not reach an expected state in time; this is a violation."""


class CannotInject(Exception):
    """Raised when a fault cannot be injected; this is not a violation."""


class Waiting(Protocol):
    """Waiting methods for faults. Both raise NotReached if a node exits unexpectedly."""

    def wait(self, reached: Callable[[], bool], what: str, seconds: float | None = None) -> None:
        """Wait until `reached()`. Raises NotReached with the message `what` on timeout."""

    def sleep(self, seconds: float) -> None:
        """Sleep while monitoring the nodes."""


class Rule(Struct, frozen=True):
    """Treatment of traffic from `source` to `target`, whichever side dialled.

    Args:
        hold: deliver nothing until the rule is removed.
        delay: added latency in seconds.
        jitter: maximum additional random latency in seconds.
        loss: fraction of chunks that are lost and retransmitted; later data waits, as in TCP.
        reset: fraction of chunks that reset the connection.
        storm: seconds between resets of all connections of the pair; 0 disables this.
    """

    source: str
    target: str
    hold: bool = False
    delay: float = 0.0
    jitter: float = 0.0
    loss: float = 0.0
    reset: float = 0.0
    storm: float = 0.0


class Network(Protocol):
    """Control over the links between nodes."""

    nodes: tuple[str, ...]

    def apply_rules(self, owner: object, rules: Iterable[Rule]) -> object:
        """Apply rules until `heal(owner)` is called. Raises CannotInject."""

    def heal(self, owner: object) -> object:
        """Remove the owner's rules. Raises CannotInject."""

    def pairs(self, *nodes: str) -> list[tuple[str, str]]:
        """Return the directed links that touch these nodes, or all links if none are given."""


class ClientControl(Protocol):
    """Control over the run's client processes, by name."""

    @property
    def working(self) -> tuple[str, ...]:
        """The clients that may be hit."""

    def kill(self, client: str) -> None:
        """Kill a client and start a replacement with a new name."""

    def pause(self, client: str) -> None:
        """Send SIGSTOP."""

    def resume(self, client: str) -> None:
        """Send SIGCONT if the client is still running."""


@dataclass
class FaultContext:
    """Everything that faults act on.

    Args:
        folder: scratch folder of this run.
        members: status queries for the nodes.
        own: the node processes, if the run started them.
        links: the network, if the run includes network faults.
    """

    folder: Path
    members: Members
    clients: ClientControl
    waiting: Waiting
    own: Nodes | None = None
    links: Network | None = None

    @property
    def nodes(self) -> Nodes:
        """The node processes; `nodes.launch[node]` controls how each is started."""
        assert self.own is not None, "only processes that the run started are touched"
        return self.own

    def wait(self, reached: Callable[[], bool], what: str, seconds: float | None = None) -> None:
        """See `Waiting.wait`."""
        self.waiting.wait(reached, what, seconds)

    def sleep(self, seconds: float) -> None:
        """See `Waiting.sleep`."""
        self.waiting.sleep(seconds)

    def leader(self) -> str:
        """Wait for a leader and return it. Raises NotReached."""
        found: list[str] = []

        def lead() -> bool:
            leader = self.members.leader()
            found.extend([] if leader is None else [leader])
            return leader is not None

        self.wait(lead, "no leader was elected")
        return found[-1]

    def until_ready(self, *nodes: str) -> None:
        """Wait until these nodes (by default all) are ready. Raises NotReached."""
        selected = nodes or self.members.ids
        self.wait(lambda: self.members.ready(*selected), f"{', '.join(selected)}: not ready")


class Fault(ABC):
    """Base class of all faults.

    Class attributes:
        name: name in schedules and histories; lowercase letters and dashes.
        description: one line for `--kinds list`.
        needs: required privileges.
        default: whether a run without `--kinds` may include it.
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
        if cls.needs != "nothing" and os.geteuid() != 0:
            return "it needs root"
        return None

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Set up once before the nodes first start, if the run includes this fault."""
        return

    @classmethod
    def clear(cls, context: FaultContext) -> None:
        """Undo `prepare` after all nodes have stopped, however the run ended."""
        return

    @abstractmethod
    def start(self) -> None:
        """Inject the fault. Raises NotReached or CannotInject."""

    @abstractmethod
    def stop(self) -> None:
        """Heal the fault so that the cluster can recover. Raises NotReached or CannotInject."""

    def abort(self) -> None:
        """Clean up instead of `stop` if the run ends during the fault.

        Most faults need nothing here, because they end with the run's processes and files.
        """
        return

    def leader(self) -> str:
        """Wait for a leader and return it."""
        return self.context.leader()

    def follower(self) -> str:
        """Return the follower selected by `pick`."""
        leader = self.leader()
        others = [node for node in self.context.members.ids if node != leader]
        return others[min(int(self.pick * len(others)), len(others) - 1)]

    def random_node(self) -> str:
        """Return a random node."""
        return self.random.choice(self.context.members.ids)
