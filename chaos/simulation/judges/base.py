"""The base class of all judges, and the names under which they report violations."""

from __future__ import annotations

from typing import Any

from chaos.simulation.observer import Observer
from raftcoord.consensus.raft.core import LEADER

ACCESS = "access"
ANSWERS = "answers"
APPEND_ONLY = "leader append-only"
BOUNDS = "bounds"
BUDGET = "budget"
CLIENT_CALLS = "client calls"
CLIENT_FOLLOWERS = "client followers"
CLIENT_HOLDERS = "client holders"
CLIENT_LEASES = "client leases"
CLIENT_LEFTOVERS = "client leftovers"
CRASH = "crash"
DECISIONS = "decisions"
DURABILITY = "durability"
ELECTIONS = "election safety"
KEYS = "key store"
LEASES = "leases"
LEVELS = "feature levels"
LIVENESS = "liveness"
MATCHING = "log matching"
ONCE = "applied once"
ONE_HOLDER = "one holder"
PARTITIONS = "partitions"
READS = "reads"
SAFETY = "state machine safety"
SAGAS = "sagas"
STRANGERS = "strangers"
TOKENS = "tokens"


class Judge(Observer):
    """Observer that raises `Violation`. `world` is the simulated cluster, once the run began."""

    world: Any = None

    def began(self, world: Any) -> None:
        self.world = world

    def leads(self, member: str, term: int) -> bool:
        """Return whether the member is now the leader of this term."""
        node = self.world.hosts[member].node
        return node is not None and (node.core.role, node.core.term) == (LEADER, term)
