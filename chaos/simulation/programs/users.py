"""The clients of a run, their programs, and the checks after the faults."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from random import Random
from typing import TYPE_CHECKING

from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.cluster.members import HTTP_PORT
from chaos.simulation.cluster.recovery import heal_world, settle
from chaos.simulation.observer import Observer
from chaos.simulation.programs import keys, locks, rings, transactions
from chaos.simulation.programs.committed import Committed
from chaos.simulation.programs.holdings import Holdings
from chaos.simulation.programs.program import LEFTOVERS, PROMPT, Program
from chaos.simulation.programs.reach import Reach
from chaos.simulation.violation import Violation

if TYPE_CHECKING:
    from collections.abc import Callable

    from chaos.simulation.cluster.world import World
    from chaos.simulation.profiles import Profile
    from chaos.simulation.schedule import Nemesis

PROGRAMS: dict[str, type[Program]] = {
    program.kind: program
    for program in (
        *(locks.OneLock, locks.SeveralLocks, locks.Semaphore, locks.Candidate),
        *(keys.Counter, keys.Registration, keys.Mirror, keys.KeyWatcher, keys.LockWatcher),
        rings.Member,
        *(transactions.Coordinator, transactions.Shop, transactions.SagaWorker),
    )
}
FAR = 0.035
"""Seconds in each direction between the cluster and a client in another region."""
SETTLING = 90.0
"""Seconds for each phase after the faults. It includes the steps of the sagas that are left."""


class User:
    """A process with one client.

    Attributes:
        cancels: share of steps that its programs cancel at a random moment.
    """

    def __init__(self, users: Users, world: World, name: str) -> None:
        self.users, self.world, self.name = users, world, name
        rng = Random(f"{world.seed}/{name}")
        self.retry_timeout = rng.choice((10.0, 10.0, 20.0))
        self.request_timeout = rng.choice((None, None, None, 0.5, 2.0))
        self.cancels = rng.choice((0.0, 0.1, 0.5))
        if rng.random() < 0.3:
            for member in world.members:
                world.loop.net.place_apart(name, member, FAR)
        self.client = VirtualClient(
            [HTTP_PORT + member.number for member in world.members.values()],
            name=name,
            retry_timeout=self.retry_timeout,
            request_timeout=self.request_timeout,
        )

    def paused_for(self) -> float:
        """Return the seconds for which the process has been paused so far."""
        return self.world.loop.paused_for(self.name)


class Users(Observer):
    """All users of a run. Each runs all programs of the profile.

    Attributes:
        effects: the saga, the step, and `done` or `undone`, for each call of a step that has ended.
        is_finishing: whether the faults are over.
    """

    def __init__(self, profile: Profile) -> None:
        self._names = [f"c{number}" for number in range(1, profile.clients + 1)]
        self._users: list[User] = []
        self._tasks: dict[Program, asyncio.Task[None]] = {}
        self.programs: list[Program] = []
        self.committed, self.reach = Committed(), Reach(self._names)
        self.holdings = Holdings(self.committed, self.programs)
        self.effects: set[tuple[int, str, str]] = set()
        self.is_finishing = False

    @property
    def observers(self) -> tuple[Observer, ...]:
        """The observers that the world must notify, in this order."""
        return self.committed, self.reach, self

    def play(self, world: World, nemesis: Nemesis, until: float | None) -> None:
        """Run the programs during the faults and after them. Raises the first violation.

        Args:
            until: see `simulate`.
        """
        self._start(world)
        if until is not None and until <= world.profile.seconds:
            world.run(until)
            return
        world.run(world.profile.seconds)
        nemesis.end()
        heal_world(world)
        self._finish(world)
        settle(world)

    def _start(self, world: World) -> None:
        for name in self._names:
            with world.loop.host(name):
                self._users.append(user := User(self, world, name))
                kinds = world.profile.programs
                for at, kind in enumerate(kinds):
                    program = PROGRAMS[kind](user, kinds[:at].count(kind))
                    self.programs.append(program)
                    self._tasks[program] = world.loop.create_task(program.run())

    def tick(self, time: float, world: World) -> None:
        for program, task in self._tasks.items():
            if task.done() and not task.cancelled():
                task.result()
            program.check_duration()
            program.check()
        self.holdings.check()

    def _finish(self, world: World) -> None:
        """End the programs, check what they leave, and close the clients."""
        self.is_finishing = True
        self._cancel(world, [it for it in self.programs if not it.outlasts_others])
        _await(world, self._unsettled)
        self._cancel(world, self.programs)
        _await(world, self._leftovers)  # first, because closing a client frees everything
        closing = []
        for user in self._users:
            with world.loop.host(user.name):
                closing.append(world.loop.create_task(user.client.close()))
        world.until(lambda: all(task.done() for task in closing), PROMPT, "all clients close")
        for task, user in zip(closing, self._users, strict=True):
            task.result()
            world.loop.kill(user.name)
        self._tasks.clear()

    def _cancel(self, world: World, programs: list[Program]) -> None:
        tasks = [self._tasks[program] for program in programs]
        for task in tasks:
            task.cancel()
        world.until(lambda: all(task.done() for task in tasks), SETTLING, "all programs end")

    def _unsettled(self) -> Iterator[str]:
        return (f"{it.name} {text}" for it in self.programs if (text := it.unsettled()))

    def _leftovers(self) -> Iterator[str]:
        committed = self.committed
        yield from (f"{it.holder.owner} holds {it.name!r}" for it in committed.grants.values())
        yield from (f"{it.holder.owner} waits for {it.name!r}" for it in committed.waiters)
        yield from (f"{name} is in the ring" for name in committed.members)


def _await(world: World, missing: Callable[[], Iterator[str]]) -> None:
    """Run until nothing is missing. Raises a violation after `SETTLING`."""
    end = world.loop.time() + SETTLING
    while text := next(missing(), None):
        if world.loop.time() > end:
            raise Violation(LEFTOVERS, f"{text}, {SETTLING:g} s after the faults")
        world.run(0.25)
