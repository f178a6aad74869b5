"""A program that runs one task for each of its partitions, with `join(run=…)`."""

from __future__ import annotations

import asyncio
from random import Random
from typing import TYPE_CHECKING

from chaos.simulation.judges.base import CLIENT_HOLDERS
from chaos.simulation.programs.rings import LONGEST_BLOCK, RingProgram
from chaos.simulation.programs.user import Task

if TYPE_CHECKING:
    from raftcoord.client import AsyncMember, AsyncPartition, AsyncRing

NAMES = tuple(f"tenant-{number}" for number in range(6))
WEIGHTS = (1.0, 1.0, 2.0)
SHORT_CALLS = 0.2
"""Share of the calls that return or raise before their partition is revoked."""


class PartitionWorker(RingProgram):
    """A worker whose tasks are slow to stop. The seed decides between numbers and changing names.

    - A partition's next task begins only after the former has ended, or its session has.
    - A partition's tokens never decrease, and each belongs to one session.
    - After the faults, each partition has a task.
    """

    kind = "partition-worker"
    ring = "tenants"

    async def _configure(self, ring: AsyncRing) -> None:
        is_numbered = Random(f"{self.user.world.seed}/partitions").random() < 0.4
        names = self.rng.sample(NAMES, self.rng.randint(3, len(NAMES)))
        self.begin("join")
        await ring.configure(handoff=True, partitions=len(NAMES) if is_numbered else names)

    def _join(self, ring: AsyncRing) -> AsyncMember:
        return ring.join(self.name, ttl=self.ttl, weight=self.rng.choice(WEIGHTS), run=self._run)

    async def _serve(self, member: AsyncMember) -> None:
        await asyncio.sleep(1.0)

    async def _run(self, partition: AsyncPartition) -> None:
        session = self.committed.members.get(self.name)
        if session is None:
            self.fail(CLIENT_HOLDERS, f"starts partition {partition.id!r} outside the ring")
            return
        task = Task(self.name, session, partition.token)
        self._check_start(partition, task)
        self.note(f"starts partition {partition.id!r} with token {task.token}")
        self.scene.last_tasks[partition.id] = task
        running = self.scene.tasks[partition.id]
        running.append(task)
        try:
            await self._work_until_revoked(partition)
        finally:
            running.remove(task)
            self.note(f"ends partition {partition.id!r}")

    async def _work_until_revoked(self, partition: AsyncPartition) -> None:
        try:
            if self.scene.is_finishing or self.rng.random() > SHORT_CALLS:
                await partition.revoked.wait()
            await self.work(LONGEST_BLOCK)
        except asyncio.CancelledError:
            await self.work(LONGEST_BLOCK)  # the clean-up, for which the next owner must wait
            raise
        if self.rng.random() < 0.5:
            raise RuntimeError("the task fails")

    def _check_start(self, partition: AsyncPartition, task: Task) -> None:
        text = f"starts partition {partition.id!r} with token {task.token}"
        for other in self.scene.tasks[partition.id]:
            if other.session in self.committed.sessions:
                self.fail(CLIENT_HOLDERS, f"{text}, while {other.worker} still runs it")
        last = self.scene.last_tasks.get(partition.id)
        if last is not None and task != last and task.token <= last.token:
            self.fail(CLIENT_HOLDERS, f"{text}, after {last.worker} had token {last.token}")

    def unsettled(self) -> str | None:
        partitions = self.committed.partitions.get(self.ring)
        if partitions is None:
            return f"sees no ring {self.ring}"
        idle = [partition for partition in partitions if not self.scene.tasks[partition]]
        return f"sees no task for partition {idle[0]!r}" if idle else None
