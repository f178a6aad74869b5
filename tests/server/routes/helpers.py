"""Exceeding a server's memory budget, and looking up a feature's status."""

from typing import Any

from raftcoord.commands import AcquireLock, SetBudget
from raftcoord.testing.server import InMemoryServer
from tests.server.operations.stuck_sagas import apply

MIB = 1 << 20


def overfill(server: InMemoryServer) -> None:
    """Hold more than 1 MiB of locks, then lower the budget and the limit for keys to that."""
    for number in range(400):
        apply(server, AcquireLock(f"fill/{number}", "filler", ttl=600_000, meta={"a": "x" * 3_000}))
    apply(server, SetBudget({"memory": MIB, "idempotency": MIB}))
    assert server.machine.budget.free("locks") == 0


def feature(view: dict[str, Any], name: str) -> dict[str, Any]:
    return next(one for one in view["features"] if one["name"] == name)
