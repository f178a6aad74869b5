"""Starting and stopping the measured systems."""

from bench.systems.etcd import Etcd
from bench.systems.nodes import System
from bench.systems.raftcoord import Raftcoord
from bench.systems.redis import Redis
from bench.systems.zookeeper import Zookeeper

KINDS: dict[str, type[System]] = {kind.name: kind for kind in (Raftcoord, Etcd, Redis, Zookeeper)}
"""All supported systems, raftcoord first."""

__all__ = ["KINDS", "System"]
