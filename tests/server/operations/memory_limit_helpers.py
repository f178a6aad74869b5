"""Running a node's check of its memory limit with chosen sizes."""

from raftcoord.commands import SetBudget
from raftcoord.server.operations.health.memory_limit import MIB, Limit, MemoryLimit
from tests.server.harness import Harness
from tests.server.operations.stuck_sagas import apply


def checked(server: Harness, limit: int, budget: int, used: int) -> MemoryLimit:
    """Return the result of a check. Sizes are in MiB; a budget of 0 is none."""
    apply(server, SetBudget({"memory": budget * MIB}))
    server.machine._store.bytes = used * MIB
    memory = MemoryLimit("n1", server.machine)
    memory.check(Limit(limit * MIB, "cgroup"))
    return memory
