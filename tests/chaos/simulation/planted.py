"""Workloads that plant a defect in the process that runs them, for `--workloads`."""

from chaos.checkers.linear import search
from chaos.workloads.locks import Locks
from raftcoord.consensus.transport.handshake import Handshake


class TrustingNodes(Locks):
    """Nodes that accept peers without the secret: a violation once an intruder connects."""

    async def step(self) -> None:
        Handshake._check_proof = lambda *_: None
        await super().step()


class HopelessSearch(Locks):
    """A linearizability search that reaches its limit at once."""

    async def step(self) -> None:
        search.VISITS_PER_YIELD = 0
        await super().step()


class Raising(Locks):
    """A bug in the test tools."""

    async def step(self) -> None:
        raise ZeroDivisionError("planted")
