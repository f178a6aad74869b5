"""Workload for the simple protocol, sent through `raftcoord.simple`."""

from __future__ import annotations

from typing import Any

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload
from raftcoord.errors import (
    ERRORS,
    NotHolder,
    NotReady,
    OutcomeUnknown,
    RaftcoordError,
    TransactionDecided,
)
from raftcoord.simple.retries import LockRetries, TransactionRetries

LOCKS = ("library/1", "library/2")
TRANSACTIONS = ("library/3", "library/4")
EXPIRES = (0.3, 1.0, 3.0)
TIMEOUT = 3.0
LONGEST_HOLD = 0.03
CONFLICT = 409


class WorkloadStopped(Exception):
    """Raised when the workload is stopped during a backoff."""


class AgentPeer:
    """Transport for the retry logic of `raftcoord.simple` that records every request."""

    def __init__(self, agent: Caller) -> None:
        self._agent = agent

    async def request(
        self, method: str, fields: dict[str, Any], conflict: type[RaftcoordError]
    ) -> dict[str, Any]:
        """Return the response or raise its error."""
        kind, arguments = _operation(method, fields)
        response = await self._agent.ask(kind, **arguments)
        if response.ok:
            return response.answer
        if response.outcome == "unknown":
            raise OutcomeUnknown(response.why or "no answer", reason="no-answer")
        if response.outcome == "never-sent":
            raise NotReady(response.why or "not sent", reason="unreachable")
        error = conflict if response.status == CONFLICT else RaftcoordError
        raise ERRORS.get(response.slug or "", error)(str(response.slug))

    async def sleep(self, seconds: float) -> None:
        """Sleep. Raises WorkloadStopped if the sleep is cut short."""
        since = self.now()
        await self._agent.pause(seconds)
        if self.now() - since < seconds / 2:
            raise WorkloadStopped

    def now(self) -> float:
        return self._agent.seconds()

    def uniform(self, least: float, most: float) -> float:
        return self._agent.random.uniform(least, most)

    def value(self) -> str:
        """Return an unused value."""
        return self._agent.unique("v")


class Library(Workload):
    """Locks and transactions using the retry logic of `raftcoord.simple`."""

    name = "library"

    async def step(self) -> None:
        """Lock and unlock, or prepare and decide; give up on errors."""
        try:
            if self.agent.chance(0.5):
                await self._lock()
            else:
                await self._transaction()
        except (RaftcoordError, WorkloadStopped):
            return

    async def _lock(self) -> None:
        agent, peer = self.agent, AgentPeer(self.agent)
        lock = LockRetries(peer, agent.random.choice(LOCKS), TIMEOUT)
        grant = await lock.acquire(agent.random.choice(EXPIRES))
        await agent.pause(agent.random.uniform(0, LONGEST_HOLD))
        try:
            await lock.release(grant)
        except NotHolder:
            return

    async def _transaction(self) -> None:
        agent, peer = self.agent, AgentPeer(self.agent)
        transaction = TransactionRetries(peer, agent.random.choice(TRANSACTIONS), TIMEOUT)
        value = await transaction.prepare(agent.random.choice(EXPIRES))
        if value is None:
            return
        try:
            if agent.chance(0.7):
                await transaction.commit(value)
            else:
                await transaction.rollback(value)
        except TransactionDecided:
            return


def _operation(method: str, fields: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Return the operation kind and arguments of a simple-protocol request."""
    key, value, expire = fields["key"], fields["value"], float(fields["expire"])
    if method == "GET":
        if expire:
            return "simple.lock", {"key": key, "expire": expire, "value": value}
        return "simple.unlock", {"key": key, "value": value}
    if expire:
        return "simple.prepare", {"key": key, "expire": expire, "value": value}
    if "prepared" in fields or value == "0":
        return "simple.rollback", {"key": key, "prepared": fields.get("prepared")}
    return "simple.commit", {"key": key, "value": value}
