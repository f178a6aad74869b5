"""Causing health problems in the replicated state, and reading their messages and metrics."""

from dataclasses import replace
from typing import Any

from raftcoord.commands import AcquireLock, BeginTransaction, RecordBackup
from raftcoord.server.config.sections import HealthConfig
from raftcoord.server.gateway import handoff_ages
from raftcoord.server.gateway.transaction_ages import TransactionAges
from raftcoord.server.operations.health.backlog import LISTED_HANDOFFS
from tests.server.harness import Harness, served
from tests.server.operations.helpers import samples, value
from tests.server.operations.members_helpers import member, status
from tests.server.operations.stuck_sagas import DAY, apply, stuck_sagas


class Clock:
    """Clock from which a server measures the ages of handoffs and transactions."""

    def __init__(self, server: Harness) -> None:
        self.now = 0.0
        server.gateway.handoff_ages = handoff_ages.HandoffAges(server.machine, lambda: self.now)
        server.gateway.ages = TransactionAges(server.machine, lambda: round(1000 * self.now))


def configure(server: Harness, **fields: Any) -> None:
    for name, setting in fields.items():
        object.__setattr__(server.context, name, setting)


async def problems(server: Harness, headers: dict[str, str] | None = None) -> list[str]:
    return (await server.get("/v1/cluster", headers)).json()["problems"]


async def metric(server: Harness, name: str, **labels: str) -> float:
    return value(await samples(server), f"raftcoord_{name}", **labels)


async def join(server: Harness, ring: str, name: str) -> dict[str, int]:
    """Add a member to a handoff ring, and return the body that acknowledges this version."""
    await server.put(f"/v1/rings/{ring}", {"handoff": True, "virtual_nodes": 8})
    session = (await server.post("/v1/sessions", {"ttl": 600})).json()["id"]
    joined = await server.put(f"/v1/rings/{ring}/members/{name}", {"session": session})
    return {"session": session, "version": joined.json()["version"]}


async def owe_handoff(server: Harness, ring: str) -> dict[str, int]:
    """Let member a lose keys to b, and return the body with which it would acknowledge."""
    first, second = await join(server, ring, "a"), await join(server, ring, "b")
    return second | {"session": first["session"]}


DOWN = member(connected=False)


async def every_state_problem() -> list[str]:
    """Return one message of each kind about the replicated state and the tolerated failures."""
    async with served() as server:
        stuck_sagas(server)
        clock = Clock(server)
        for number in range(LISTED_HANDOFFS + 1):
            await owe_handoff(server, f"r{number}")
        begin = {"participants": ["db"], "timeout": 9, "votes": {"db": "commit"}, "decide": "auto"}
        await server.post("/v1/transactions", begin)
        announced = {"worker": {"failing_relays": ["--database 1"]}}
        await server.post("/v1/sessions", {"ttl": 60, "meta": announced})
        clock.now += 3_600
        degraded = replace(status(), peers={"n2": member(), "n3": DOWN})
        configure(server, health=HealthConfig(max_backup_age=1), status=lambda: degraded)
        found = await problems(server)
        apply(server, RecordBackup(0))
        found += await problems(server)
    async with served() as server:
        for key in ("steps/order/hangs", "steps/order/waits"):
            apply(server, BeginTransaction(("a",), DAY, decide="auto", key=key, ask="in_order"))
        apply(server, AcquireLock("steps/order/1", "worker", ttl=DAY))
        apply(server, BeginTransaction(("a",), 1_000, "auto", votes={"a": "commit"}))
        server.node.advance(3_600_000)
        found += await problems(server)
        server.node.append(b"")  # a snapshot has the time of its last entry
        server.gateway.resync()  # as after a snapshot without notes on runs
        return found + await problems(server)
