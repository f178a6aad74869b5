"""Folders that are deleted, moved, replaced or mounted over while their member runs.

Once the member has noticed, it must acknowledge nothing that a restart would not find, and must
leave no stale copy on which a restart would succeed.
"""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any, cast

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.corruption import (
    JOURNAL,
    REPAIR_TIME,
    SNAPSHOTS,
    intact_node,
    is_calm,
    verify_often,
)
from chaos.simulation.faults.data_loss import restart_damaged
from chaos.simulation.judges.base import DURABILITY
from chaos.simulation.runtime.disk import SimDisk
from chaos.simulation.violation import Violation
from raftcoord.consensus.node import Node
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.recovery import recover
from raftcoord.errors import DataDamaged, DataMissing

FAULTS = FaultRegistry()

DATA = "data"
GUARD_TIME = 2.0
"""Seconds without other faults within which a member must notice a stale copy, and guard it."""
_POLL = 0.05
_NEVER = 86_400.0


@FAULTS.register(0)
def delete_folder(ctx: FaultContext) -> bool:
    """Delete a running member's folder, or leave only a copy, as `mv` to another disk does."""
    return _displace(ctx, is_deleted=True)


@FAULTS.register(0)
def hide_folder(ctx: FaultContext) -> bool:
    """Move a running member's folder away for a while, or mount a copy over it."""
    return _displace(ctx, is_deleted=False)


def _displace(ctx: FaultContext, *, is_deleted: bool) -> bool:
    name = ctx.running()
    if name is None or (node := intact_node(ctx, name)) is None:
        return False
    folder = ctx.rng.choice((DATA, DATA, JOURNAL, SNAPSHOTS))
    _Displacement(ctx, node, folder, is_deleted=is_deleted, leaves_copy=ctx.rng.random() < 0.6)
    if ctx.rng.random() < 0.3:
        verify_often(node)  # the verifier may then notice the loss before a look does
    return True


class _Displacement:
    """A folder that has left its place, and the checks until its member has recovered or ended."""

    def __init__(
        self, ctx: FaultContext, node: Node, folder: str, *, is_deleted: bool, leaves_copy: bool
    ) -> None:
        self._ctx = ctx
        self._node = node
        self._folder = folder
        self._member = member = ctx.world.hosts[node.settings.id]
        self._disk = disk = member.disk
        self._is_hidden = not is_deleted
        self._is_over = False
        self._calm_since = ctx.world.loop.time()
        self._synced_at_notice: int | None = None
        ctx.note(f"{member.name}, {folder}{', leaving a copy' if leaves_copy else ''}")
        member.damaged = True
        disk.displaced_in = disk.life
        copy = disk.copy(folder)
        self._original = disk.delete(folder) if is_deleted else disk.take(folder)
        if leaves_copy:
            disk.put(copy)
        vars(disk)["crash"] = self._crash
        ctx.until(_NEVER, self._end)
        ctx.after(_POLL, self._poll)
        if self._is_hidden:
            ctx.after(ctx.rng.uniform(0.5, 6.0), self._reveal)
        if ctx.rng.random() < 0.4:
            ctx.after(ctx.rng.uniform(0.0, 2.0), self._end)

    def _reveal(self) -> None:
        if self._is_hidden and not self._is_over:
            self._put_back()
            self._calm_since = self._ctx.world.loop.time()

    def _put_back(self) -> None:
        self._is_hidden = False
        self._synced_at_notice = None
        self._disk.take(self._folder)
        self._disk.put(self._original)

    def _crash(self, rng: Random | None = None, *, power: bool = False) -> None:
        """End the process, and undo the fault if the copy is not guarded yet: a stated limit."""
        del vars(self._disk)["crash"]
        self._disk.crash(rng, power=power)
        if self._is_complete() is False or (self._is_hidden and self._ctx.rng.random() < 0.5):
            self._put_back()
        elif self._folder == DATA and not self._is_hidden:
            self._member.start_as = self._ctx.world.rejoin_as  # it may be half repaired

    def _poll(self) -> None:
        ctx, name, now = self._ctx, self._member.name, self._ctx.world.loop.time()
        if self._is_over:
            return
        if self._member.node is not self._node:
            self._end()
            return
        if not is_calm(ctx, name):
            self._calm_since = now
        is_complete = self._is_complete(has_marks=False)
        self._check_acknowledgements(is_complete=bool(is_complete))
        if is_complete is False and now - self._calm_since > GUARD_TIME:
            raise Violation(DURABILITY, f"{name} would restart on a stale copy of {self._folder}")
        if self._has_recovered() and is_complete:
            self._end()
            return
        if not self._is_hidden and now - self._calm_since > REPAIR_TIME:
            raise Violation(DURABILITY, f"{name} does not restore {self._folder}")
        ctx.after(_POLL, self._poll)

    def _check_acknowledgements(self, *, is_complete: bool) -> None:
        synced = self._node.core.log.synced
        if is_complete or not self._node.raft.repair.damaged:
            self._synced_at_notice = None
        elif self._synced_at_notice is None:
            self._synced_at_notice = synced
        elif synced > self._synced_at_notice:
            text = f"{self._member.name} has noticed the loss of {self._folder}, and acknowledges"
            raise Violation(DURABILITY, f"{text} records that a restart would not find")

    def _is_complete(self, *, has_marks: bool = True) -> bool | None:
        """Return whether a restart would find all synced entries; None if it would be rejected.

        Args:
            has_marks: False leaves out the marks by which a start recognizes any copy, as on a file
                system without birth times. Only the member's guard can then reject it.
        """
        log = self._node.core.log
        disk = SimDisk()  # reading the member's own disk would use up its injected failures
        disk.put(self._disk.copy(DATA))
        if not disk.exists(JOURNAL):
            return None
        for name in disk.list(JOURNAL):
            if name.startswith("running-") and not has_marks:
                disk.remove(f"{JOURNAL}/{name}")
        try:
            found = recover(disk, JOURNAL, log.cluster, log.node)
            is_complete = (found.number, found.end) >= log.watermark
            if not is_complete:
                environment = cast(Any, SimpleNamespace(disk=disk, run=lambda *_, **__: None))
                Journal.open(environment, JOURNAL, cluster=log.cluster, node=log.node)
        except (DataDamaged, DataMissing):
            return None
        marker = found.contents.snapshot
        if marker is not None and not disk.exists(f"{SNAPSHOTS}/{marker.name}"):
            return None
        return is_complete

    def _has_recovered(self) -> bool:
        log = self._node.core.log
        is_intact = not self._node.raft.repair.damaged and not log.folders.displaced()
        return is_intact and not self._is_hidden

    def _end(self) -> None:
        ctx, member = self._ctx, self._member
        if self._is_over or member.disk is not self._disk:
            return
        self._is_over = True
        if member.node is not self._node or not (self._has_recovered() and self._is_complete()):
            restart_damaged(ctx, member.name, 0.0)
            return
        del vars(self._disk)["crash"]
        self._disk.displaced_in = None
        member.damaged = False
        ctx.note(f"{member.name} has {self._folder} again")
