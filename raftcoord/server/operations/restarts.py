"""Protection of the quorum from an orchestrator that restarts nodes too quickly.

Kubernetes stops the next pod as soon as the last one is ready, and also while a third one is down.
Two replaced pods cannot connect while DNS caches their old addresses, yet both are ready: each
reaches the leader. If the leader stops then, the cluster has no quorum.
"""

import asyncio
import logging
from collections.abc import Mapping

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.node import Node
from raftcoord.consensus.rules.slow_disks import is_slow
from raftcoord.consensus.status import NodeStatus, available_voters
from raftcoord.errors import NotReady
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.health.checks import is_cut_off, voters_of
from raftcoord.server.operations.majority import connected_majority, missing_connections

_log = logging.getLogger("raftcoord.process")

READ_TIMEOUT = 0.4
"""Seconds in which a node that has caught up completes a linearizable read."""
RETRY = 0.5
"""Maximum seconds between two surveys of a node that waits to stop."""
CUT_OFF = 2.0
"""Seconds without a majority after which a node stops waiting. A redial takes up to 1.25 s."""


class Restarts:
    """The checks of `/readyz?reached=true` and `node.stop_wait`.

    Attributes:
        successor: the fastest member of the majority that `wait_to_stop` found, to lead next.
    """

    def __init__(self, node: Node, gateway: Gateway, environment: Environment) -> None:
        self.successor: str | None = None
        self._node = node
        self._gateway = gateway
        self._environment = environment
        self._reached = False

    async def require_reached(self) -> None:
        """Raise NotReady until this node has once been up to date and connected to all live voters.

        Call it only while the node is ready. Later losses do not count: members notice a dead node
        at different times, and would all turn unready meanwhile.
        """
        if self._reached:
            return
        status = self._node.status()
        # A ready node has received the log, but may need seconds more to apply it.
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                await self._gateway.confirm()
        except TimeoutError:
            raise NotReady(f"{status.id} is still applying the log", reason="catching-up") from None
        if missing := await self._unconnected_live_voters(status):
            text = f"{status.id} is not connected to {', '.join(sorted(missing))} yet"
            raise NotReady(text, reason="not-reached")
        self._reached = True

    async def _unconnected_live_voters(self, status: NodeStatus) -> set[str]:
        """Return the voters without a connection to this node, unless the leader lacks them too."""
        missing = {name for name, peer in status.peers.items() if peer.voter and not peer.connected}
        leader = status.leader or ""
        if not missing or leader == status.id:
            return set()
        views = await self._node.raft.surveys.ask([leader])
        return missing & views.get(leader, missing)

    async def wait_to_stop(self, timeout: float) -> None:
        """Wait at most `timeout` seconds until the other voters have a quorum without this node."""
        try:
            async with asyncio.timeout(timeout):
                self.successor = await self._find_successor()
        except TimeoutError:
            text = "%s stops after waiting %g s (node.stop_wait); the cluster may lose its quorum"
            _log.warning(text, self._node.settings.id, timeout)

    async def _find_successor(self) -> str | None:
        """Wait for a majority of other voters and return one; None if waiting cannot help."""
        surveys, now = self._node.raft.surveys, self._environment.monotonic
        had_majority_at, logged = now(), ""
        while True:
            status = self._node.status()
            if status.own is None or not status.own.voter:
                return None
            if len(status.peers) < 2:  # with fewer than three members, every quorum needs this one
                return None
            if not is_cut_off(status):
                had_majority_at = now()
            elif now() - had_majority_at >= CUT_OFF:
                return None
            # Set the flag before reading the others' flags. Of two nodes that stop at once, at
            # least one then sees that the other is leaving. If both do, the random pause decides.
            surveys.leaving = True
            views = await surveys.ask(available_voters(status) - {status.id})
            syncs = surveys.sync_times()
            if majority := connected_majority(views, voters_of(status)):
                return min((syncs.get(name, 0.0), name) for name in majority)[1]
            surveys.leaving = False
            if (obstacle := _obstacle(status, views, syncs)) != logged:
                logged = obstacle
                _log.warning("%s keeps serving, because the quorum needs it: %s", status.id, logged)
            await asyncio.sleep(RETRY * self._environment.random())


def _obstacle(
    status: NodeStatus, views: Mapping[str, frozenset[str]], syncs: Mapping[str, float]
) -> str:
    """Describe why the other voters have no quorum."""
    present = sorted(name for name, view in views.items() if name in view)
    absent = [name for name, peer in status.peers.items() if peer.voter and name not in present]
    reasons = [
        f"{name} has a slow disk"
        if is_slow(syncs.get(name))
        else f"{name} is down, damaged, behind or stopping"
        for name in absent
    ]
    reasons += missing_connections({name: views[name] for name in present})
    reasons += [f"{name} is a learner" for name, peer in status.peers.items() if not peer.voter]
    return "; ".join(reasons)
