"""Real nodes into which a test can inject faults."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from chaos.nemesis.fault import FaultContext
from chaos.nemesis.registry import FAULTS
from chaos.running.clients import Clients
from chaos.running.local_cluster import LocalCluster
from chaos.running.settings import Settings
from cluster.harness.waiting import PATIENCE
from raftcoord.local.data.folder import held
from raftcoord.local.data.layout import ClusterLayout


@contextlib.contextmanager
def prepared(folder: Path, names: Iterable[str]) -> Iterator[FaultContext]:
    """Yield the context of three nodes that are prepared for these faults, but not started."""
    kinds = {name: FAULTS[name] for name in names}
    with held(ClusterLayout(folder)) as data:
        nodes = LocalCluster(Settings([], kinds, 1, folder, folder / "history"), data)
        clients = Clients(folder)
        context = FaultContext(folder, nodes, clients, PATIENCE, nodes.links, [clients.follow])
        with context.cleanup:
            try:
                for kind in kinds.values():
                    kind.prepare(context)
                yield context
            finally:
                clients.stop(timeout=0)
                nodes.stop_all(timeout=0)
