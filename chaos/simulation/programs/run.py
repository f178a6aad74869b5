"""The phases of a run: programs under faults, and the checks of what they leave."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING
from unittest.mock import patch

from chaos.checkers.client_calls import PROMPT
from chaos.simulation.cluster.recovery import heal_world, settle
from chaos.simulation.judges.base import CLIENT_LEFTOVERS
from chaos.simulation.observer import Observer
from chaos.simulation.programs import keys, locks, partitions, rings, sagas, transactions
from chaos.simulation.programs.program import Program
from chaos.simulation.programs.user import Scene, User
from chaos.simulation.violation import Violation
from raftcoord.client.transport import standby

if TYPE_CHECKING:
    from collections.abc import Callable

    from chaos.simulation.cluster.world import World
    from chaos.simulation.profiles import Profile
    from chaos.simulation.schedule import Nemesis

PROGRAMS: dict[str, type[Program]] = {
    program.kind: program
    for program in (
        *(locks.OneLock, locks.SeveralLocks, locks.Semaphore, locks.Keeper, locks.Candidate),
        locks.Closer,
        *(keys.Counter, keys.Registration, keys.Mirror, keys.KeyWatcher, keys.LockWatcher),
        *(rings.Member, partitions.PartitionWorker),
        *(transactions.Coordinator, sagas.Shop, sagas.Starter, sagas.SagaWorker),
    )
}
SETTLING = 90.0
"""Seconds for each phase after the faults. It includes the steps of the sagas that are left."""


class ProgramRun(Observer):
    """The users of a run. Each runs all programs of the profile."""

    def __init__(self, profile: Profile) -> None:
        self._names = [f"c{number}" for number in range(1, profile.clients + 1)]
        self._scene = Scene(self._names)
        self._users: list[User] = []
        self._tasks: dict[Program, asyncio.Task[None]] = {}

    @property
    def observers(self) -> tuple[Observer, ...]:
        """The observers that the world must notify, in this order."""
        return self._scene.committed, self._scene.executions, self._scene.reach, self

    def play(self, world: World, nemesis: Nemesis, until: float | None) -> None:
        """Run the programs during the faults and after them. Raises the first violation.

        Args:
            until: see `simulate`.
        """
        with _standby_delays(world.seed):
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
                self._users.append(user := User(self._scene, world, name))
                kinds = world.profile.programs
                for at, kind in enumerate(kinds):
                    program = PROGRAMS[kind](user, kinds[:at].count(kind))
                    self._tasks[program] = world.loop.create_task(program.run())

    def tick(self, time: float, world: World) -> None:
        for program, task in self._tasks.items():
            if task.done() and not task.cancelled():
                task.result()
            program.check_duration()
            program.check()
        self._scene.holdings.check()
        self._scene.executions.check()

    def _finish(self, world: World) -> None:
        """End the programs, check what they leave, and close the clients."""
        self._scene.is_finishing = True
        self._cancel(world, [it for it in self._tasks if not it.outlasts_others])
        _await(world, self._unsettled)
        self._cancel(world, list(self._tasks))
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
        return (f"{it.name} {text}" for it in self._tasks if (text := it.unsettled()))

    def _leftovers(self) -> Iterator[str]:
        committed = self._scene.committed
        yield from (f"{it.holder.owner} holds {it.name!r}" for it in committed.grants.values())
        yield from (f"{it.holder.owner} waits for {it.name!r}" for it in committed.waiters)
        yield from (f"{name} is in the ring" for name in committed.members)


def _standby_delays(seed: int) -> AbstractContextManager[object]:
    """Shorten the delays of standbys for most seeds. With the real ones, a run uses at most one."""
    if seed % 4 == 0:
        return nullcontext()
    return patch.multiple(standby, FIRST_DELAY=(0.5, 2.0), SPREAD=(1.0, 6.0))


def _await(world: World, missing: Callable[[], Iterator[str]]) -> None:
    """Run until nothing is missing. Raises a violation after `SETTLING`."""
    end = world.loop.time() + SETTLING
    while text := next(missing(), None):
        if world.loop.time() > end:
            raise Violation(CLIENT_LEFTOVERS, f"{text}, {SETTLING:g} s after the faults")
        world.run(0.25)
