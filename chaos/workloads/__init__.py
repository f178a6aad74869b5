"""Workloads: the requests that clients send during real and simulated runs.

`workload` defines the base class, and `driver` sends and records requests. The other modules hold
the workloads for one subject each.

In `members`, each client keeps one member of a handoff ring running, as a separate process with a
real `Client`. The process serves keys, takes locks and runs the tasks of a second ring's
partitions, until it is drained, closed, terminated or killed, sometimes after a pause. Its
successor joins under the same name before, during or after that. The workload starts about one
process per second, so it is not a default one. To test another build's client, set
`RAFTCOORD_CLIENT_BUILD` to a folder that contains its `raftcoord` package.
"""

from __future__ import annotations

import importlib

from chaos.workloads.elections import Elections
from chaos.workloads.etcd import Etcd
from chaos.workloads.idempotency import IdempotencyKeys
from chaos.workloads.keys import Keys
from chaos.workloads.library import Library
from chaos.workloads.locks import Disconnects, Locks, Probe
from chaos.workloads.members import Deployments
from chaos.workloads.native import Native
from chaos.workloads.partitions import Partitions
from chaos.workloads.rings import Handoff, RecreatedRings, Rings
from chaos.workloads.sessions import Sessions
from chaos.workloads.sharing import Sharing
from chaos.workloads.simple import Simple
from chaos.workloads.transactions import Callbacks, Guarded, Transactions
from chaos.workloads.watches import Watching
from chaos.workloads.workload import Workload

WORKLOADS: dict[str, type[Workload]] = {
    kind.name: kind
    for kind in (
        Locks,
        Sessions,
        Rings,
        Transactions,
        Simple,
        Library,
        Disconnects,
        RecreatedRings,
        Guarded,
        Callbacks,
        Elections,
        Watching,
        IdempotencyKeys,
        Handoff,
        Sharing,
    )
}
"""Workloads of a simulation whose profile names none. A change alters most recorded seeds."""
DEFAULT_WORKLOADS = (
    *(name for name in WORKLOADS if name not in (Callbacks.name, Watching.name)),
    Native.name,
    Keys.name,
    Etcd.name,
    Partitions.name,
)
"""Workloads that run against real nodes. The others need the simulation's callback receivers or its
short-lived watches.
"""
_REAL_ONLY: dict[str, type[Workload]] = {kind.name: kind for kind in (Deployments, Etcd, Native)}
"""Workloads that the simulation cannot run: they need processes, threads or etcd's routes."""


def workload(name: str) -> type[Workload]:
    """Look up a workload by name or as `package.module:Class`. Raises ValueError if invalid."""
    named = WORKLOADS | {Keys.name: Keys, Partitions.name: Partitions} | _REAL_ONLY
    if name in named:
        return named[name]
    module, _, attribute = name.partition(":")
    if not attribute:
        known = ", ".join(named)
        raise ValueError(f"unknown workload {name}; choose from {known}, or package.module:Class")
    try:
        found = getattr(importlib.import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise ValueError(f"workload {name} cannot be imported: {error}") from error
    if not (isinstance(found, type) and issubclass(found, Workload)):
        raise ValueError(f"{name} is not a subclass of chaos.workloads.Workload")
    return found


__all__ = ["DEFAULT_WORKLOADS", "WORKLOADS", "Probe", "Workload", "workload"]
