"""Power cuts: kill nodes and drop the changes that they have not synced."""

from __future__ import annotations

import time

from chaos.nemesis.fault import Site
from chaos.nemesis.faulty_control import JOURNAL
from chaos.nemesis.faulty_nodes import FaultyFault, control_of
from chaos.nemesis.unsynced import UnsyncedChanges

SYNC_TIMEOUT = 0.5
"""Seconds within which a node under load starts a sync."""
TRACK = "--track-unsynced"


class PowerCut(FaultyFault):
    """Power cut of one node.

    The node is killed during a stalled sync, so it has data to lose that it must not have
    acknowledged. A node on the small tmpfs is only killed: its undo log would fill that disk.
    """

    name = "power-cut"
    about = "kill one node and drop its unsynced writes"
    default = False
    takes = True
    spans = ((0.1, 1.0),)

    @classmethod
    def prepare(cls, site: Site) -> None:
        super().prepare(site)
        for node, launch in site.nodes.launch.items():
            if launch.data is None and TRACK not in launch.program:
                launch.program[-1:-1] = [TRACK, str(site.nodes.place(node).data)]

    def start(self) -> None:
        tracked = self._tracked(self.site.nodes.ids)
        if self.choose(leader=0.5) not in tracked:
            self.nodes = (self.random.choice(tracked),)
        self._cut()

    def stop(self) -> None:
        self.site.nodes.start(*self.nodes)

    def _tracked(self, nodes: tuple[str, ...]) -> list[str]:
        return [node for node in nodes if self.site.nodes.launch[node].data is None]

    def _cut(self) -> None:
        controls = {node: control_of(self.site, node) for node in self._tracked(self.nodes)}
        deadline = time.monotonic() + SYNC_TIMEOUT
        for control in controls.values():
            control.stall_syncs(where=JOURNAL)

        def stalled() -> bool:
            return time.monotonic() > deadline or all(each.hits for each in controls.values())

        self.site.wait(stalled, "no sync was stalled")
        self.at = self.site.nodes.kill(*self.nodes)
        details = []
        for node, control in controls.items():
            lost = UnsyncedChanges(self.site.nodes.place(node).data).drop(self.random)
            details.append(f"{node} lost {lost} pages or names")
            control.clear()
        self.detail = ", ".join(details)


class PowerCutAll(PowerCut):
    """Simultaneous power cut of all nodes, once the cluster has a leader."""

    name = "power-cut-all"
    about = "kill all nodes at once and drop their unsynced writes"

    def start(self) -> None:
        self.leader()
        self.nodes = self.site.nodes.ids
        self._cut()
