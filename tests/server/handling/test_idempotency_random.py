"""Random retries with idempotency keys through gateways that lose requests and responses.

Every command runs exactly once, all its attempts get the same reply, and a client that is granted a
lock holds it.
"""

import asyncio
from random import Random
from typing import Any

import pytest

from raftcoord.commands import AcquireLock, AnyCommand, Granted, OpenSession, ReleaseLock
from raftcoord.errors import NoLeader, OutcomeUnknown
from raftcoord.machine.machine import Applied, Machine
from raftcoord.server.gateway import waiters
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.gateway.waiters import Acquire
from raftcoord.testing.node import Fault
from tests.server.controlled import ControlledNode
from tests.server.harness import LEVEL, start_at, until

FAULTS: tuple[Fault, ...] = ("lost", "answer-lost", "answer-lost", "no-leader", "silent")
CALLERS = 3
ROUNDS = 3


class Cluster:
    """Three gateways that share one state machine."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.machine = Machine()
        start_at(self.machine, LEVEL)
        self.node = ControlledNode(self.machine)
        self.node.on_applied = self._applied
        self.gateways = [Gateway(self.machine) for _ in range(3)]
        for number, gateway in enumerate(self.gateways, 1):
            gateway.open(self.node, f"n{number}", 1)

    def _applied(self, index: int, applied: Applied) -> None:
        for gateway in self.gateways:
            gateway.on_applied(index, applied)
        if self.random.random() < 0.3:
            self.node.faults.append(self.random.choice(FAULTS))
        if self.random.random() < 0.1:
            self.machine.restore(list(self.machine.pack()))

    async def submit(self, command: AnyCommand, key: str) -> Any:
        """Retry until there is a reply, sometimes with two concurrent attempts or a disconnect."""
        while True:
            count = self.random.choice((1, 1, 2))
            attempts = [asyncio.create_task(self._attempt(command, key)) for _ in range(count)]
            if self.random.random() < 0.2:
                await asyncio.sleep(0.002 * self.random.random())
                attempts[0].cancel()
            outcomes = await asyncio.gather(*attempts, return_exceptions=True)
            results = [one for one in outcomes if isinstance(one, CommandResult)]
            if results:
                assert len({_comparable(one.reply) for one in results}) == 1
                return results[0].reply
            for one in outcomes:
                assert isinstance(one, NoLeader | OutcomeUnknown | asyncio.CancelledError), one

    async def _attempt(self, command: AnyCommand, key: str) -> CommandResult:
        gateway = self.random.choice(self.gateways)
        if isinstance(command, Acquire):
            return await gateway.submit(command, key=key, timeout=0.03)
        return await gateway.submit(command, key=key, timeout=0.03)

    async def settle(self) -> None:
        """Wait until no command is pending and all abandoned grants are released."""
        for gateway in self.gateways:
            await until(lambda gateway=gateway: not gateway.acquires._lingering)  # type: ignore[misc]
            await until(lambda gateway=gateway: not len(gateway.submissions))  # type: ignore[misc]


def _comparable(reply: Any) -> Any:
    return reply.token if isinstance(reply, Granted) else reply


async def run_clients(random: Random) -> None:
    cluster = Cluster(random)
    machine = cluster.machine
    done = 0

    async def run_client(name: str) -> None:
        nonlocal done
        for number in range(ROUNDS):
            key = f"{name}-{number}"
            session = await cluster.submit(OpenSession(86_400_000), f"{key}-open")
            assert await cluster.submit(OpenSession(86_400_000), f"{key}-open") == session
            acquire = AcquireLock("a", name, session.id, wait=60_000)
            granted = await cluster.submit(acquire, f"{key}-take")
            assert machine.locks.check("a", granted.token) is not None
            release = ReleaseLock("a", name, granted.token, session.id)
            assert (await cluster.submit(release, f"{key}-free")).token == granted.token
            done += 1

    await asyncio.gather(*(run_client(f"c{number}") for number in range(CALLERS)))
    cluster.node.faults.clear()
    await cluster.settle()
    assert done == CALLERS * ROUNDS
    assert len(machine.sessions.table) == done
    assert not machine.alarms


@pytest.mark.parametrize("seed", range(20))
def test_a_keyed_command_runs_once(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiters, "RETRY_LINGER", 0.02)
    monkeypatch.setattr(waiters, "CANCEL_TIMEOUT", 0.2)
    asyncio.run(run_clients(Random(seed)))
