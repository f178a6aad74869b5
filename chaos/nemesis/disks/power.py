"""Power cuts: kill nodes and drop the changes that they have not synced."""

from __future__ import annotations

import time

from chaos.nemesis.fault import FaultContext
from chaos.nemesis.faulty.control import JOURNAL
from chaos.nemesis.faulty.unsynced import UnsyncedChanges
from chaos.nemesis.faulty.wrapping import WrappedNodeFault

SYNC_TIMEOUT = 0.5
"""Seconds within which a node under load starts a sync."""
TRACK = "--track-unsynced"


class PowerCut(WrappedNodeFault):
    """Power cut of one node.

    The node is killed during a stalled sync, so it has data to lose that it must not have
    acknowledged. A node on the small tmpfs is only killed: its undo log would fill that disk.
    """

    name = "power-cut"
    description = "kill one node and drop its unsynced writes"
    default = False
    disables_node = True
    durations = ((0.1, 1.0),)

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        super().prepare(context)
        for node, launch in context.nodes.launch.items():
            if launch.place.moved_data is None and TRACK not in launch.program:
                launch.program[-1:-1] = [TRACK, str(context.nodes.place(node).data)]

    def start(self) -> None:
        tracked = self._tracked(self.context.nodes.ids)
        if self.choose(leader=0.5) not in tracked:
            self.nodes = (self.random.choice(tracked),)
        self._cut()

    def stop(self) -> None:
        self.context.nodes.start(*self.nodes)

    def _tracked(self, nodes: tuple[str, ...]) -> list[str]:
        return [node for node in nodes if self.context.nodes.place(node).moved_data is None]

    def _cut(self) -> None:
        controls = {node: self.control_of(node) for node in self._tracked(self.nodes)}
        deadline = time.monotonic() + SYNC_TIMEOUT
        for control in controls.values():
            control.stalled = JOURNAL

        def stalled() -> bool:
            return time.monotonic() > deadline or all(
                control.delayed_syncs for control in controls.values()
            )

        self.context.wait(stalled, "no sync was stalled")
        self.at = self.context.nodes.kill(*self.nodes)
        details = []
        for node, control in controls.items():
            lost = UnsyncedChanges(self.context.nodes.place(node).data).drop(self.random)
            details.append(f"{node} lost {lost} pages or names")
            control.heal_disk()
        self.detail = ", ".join(details)


class PowerCutAll(PowerCut):
    """Simultaneous power cut of all nodes, once the cluster has a leader."""

    name = "power-cut-all"
    target = "all"
    description = "kill all nodes at once and drop their unsynced writes"

    def start(self) -> None:
        self.nodes = self.victims()
        self._cut()
