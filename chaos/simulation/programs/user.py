"""A process with one client, and what all such processes of a run share."""

from __future__ import annotations

from collections import defaultdict
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from chaos.checkers.client_calls import PLAIN_PROMPT, PROMPT
from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.cluster.members import HTTP_PORT
from chaos.simulation.programs.committed import Committed
from chaos.simulation.programs.executions import Executions
from chaos.simulation.programs.holdings import Holdings
from chaos.simulation.programs.reach import Reach

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World
    from raftcoord.client import AsyncMember

FAR = 0.035
"""Seconds in each direction between the cluster and a client in another region."""


class Task(NamedTuple):
    """One call of a partition worker's function."""

    worker: str
    session: int
    token: int


class Scene:
    """The facts by which the programs of these client hosts are judged.

    Attributes:
        members: ring → the members that programs are using, by name.
        tasks: partition → its running tasks.
        last_tasks: partition → the task that has started last.
        effects: the saga, the step, and `done` or `undone`, for each call of a step that has ended.
        hooked: the sagas whose hook has ended.
        is_finishing: whether the faults are over.
    """

    def __init__(self, clients: list[str]) -> None:
        self.committed, self.reach = Committed(), Reach(clients)
        self.holdings = Holdings(self.committed)
        self.executions = Executions()
        self.members: dict[str, dict[str, AsyncMember]] = defaultdict(dict)
        self.tasks: dict[int | str, list[Task]] = defaultdict(list)
        self.last_tasks: dict[int | str, Task] = {}
        self.effects: set[tuple[int, str, str]] = set()
        self.hooked: set[int] = set()
        self.is_finishing = False


class User:
    """A process with one client.

    Attributes:
        prompt: `PROMPT` or `PLAIN_PROMPT`.
        cancels: share of steps that its programs cancel at a random moment.
    """

    def __init__(self, scene: Scene, world: World, name: str) -> None:
        self.scene, self.world, self.name = scene, world, name
        rng = Random(f"{world.seed}/{name}")
        self.retry_timeout = rng.choice((10.0, 10.0, 20.0))
        self.request_timeout = rng.choice((None, None, None, 0.5, 2.0))
        self.cancels = rng.choice((0.0, 0.1, 0.5))
        is_plain = rng.random() < 0.15
        self.prompt = PLAIN_PROMPT if is_plain else PROMPT
        if rng.random() < 0.3 and not is_plain:
            for member in world.members:
                world.loop.net.place_apart(name, member, FAR)
        self._is_plain = is_plain
        self.client = self.new_client()

    def new_client(self) -> VirtualClient:
        """Create a client with this user's options."""
        return VirtualClient(
            [HTTP_PORT + member.number for member in self.world.members.values()],
            is_plain=self._is_plain,
            name=self.name,
            retry_timeout=self.retry_timeout,
            request_timeout=self.request_timeout,
        )

    def paused_for(self) -> float:
        """Return the seconds for which the process has been paused so far."""
        return self.world.loop.paused_for(self.name)
