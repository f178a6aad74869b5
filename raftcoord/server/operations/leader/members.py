"""Member removal and leadership transfer.

Only the leader performs these operations. Other nodes reject them and name the leader.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Protocol

from raftcoord.consensus.raft.pending import NO_LEADER_TEXT, Done, Outcome
from raftcoord.consensus.rules.elections import is_quorum
from raftcoord.consensus.rules.slow_disks import majority_sync
from raftcoord.consensus.status import NodeStatus, PeerStatus
from raftcoord.errors import (
    MemberNeeded,
    NoLeader,
    NotLeader,
    OutcomeUnknown,
    RaftcoordError,
    TransferFailed,
    UnknownMember,
)
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.leader.disk_monitor import DiskMonitor

REMOVE_TIMEOUT = 5.0
"""Seconds to wait for the outcome of a removal."""
SLOWER = 1.5
"""Factor by which a removal may slow down a majority that is slow already: equal disks vary."""


class MembershipNode(Protocol):
    """The part of `consensus.node.Node` that `Members` uses."""

    def status(self) -> NodeStatus:
        """Return this node's view of the cluster."""

    def remove(self, name: str, done: Done) -> None:
        """Remove a member."""

    def transfer(self, target: str | None, done: Callable[[bool], None]) -> None:
        """Transfer leadership."""


def members_of(status: NodeStatus) -> dict[str, PeerStatus]:
    """Return all members by id, including this node if it is a member."""
    own = {} if status.own is None else {status.id: status.own}
    return dict(sorted({**status.peers, **own}.items()))


class Members:
    """Operator actions on the cluster's membership.

    Attributes:
        disks: knows the slow voters, on which a removal must not make the majority depend.
    """

    def __init__(self, node: MembershipNode, gateway: Gateway) -> None:
        self.disks = DiskMonitor(node.status)
        self._node = node
        self._gateway = gateway

    async def remove(self, name: str) -> int:
        """Remove a member and return the revision of the change.

        The leader does not remove itself: it transfers leadership, and the client retries at the
        new leader.

        Raises:
            NotLeader, NoLeader: this node is not the leader.
            UnknownMember: there is no such member.
            MemberNeeded: the remaining voters would have no quorum, or only a slow one.
            NotReady: another membership change is in progress.
            OutcomeUnknown: the member may have been removed.
        """
        status = self._require_leader()
        _check_known(status, name)
        _check_remaining_quorum(status, name, self.disks.slow)
        if name == status.id:
            # A leader that removes itself leaves the others without one for an election timeout.
            with suppress(OutcomeUnknown):  # only the transfer is in doubt; nothing was removed
                await self.transfer(None)
            self._require_leader()
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._node.remove(
            name, lambda outcome: None if future.done() else future.set_result(outcome)
        )
        outcome = None
        with suppress(TimeoutError):
            async with asyncio.timeout(REMOVE_TIMEOUT):
                outcome = await future
        if outcome is None or outcome.kind == "unknown":
            detail = f"{name} may or may not have been removed: check the member list"
            raise OutcomeUnknown(detail, reason="timeout", idempotency_key=None)
        if outcome.error is not None:
            raise outcome.error
        return outcome.revision

    async def transfer(self, to: str | None) -> NodeStatus:
        """Transfer leadership and return this node's status once the new leader is known.

        Writes pause during the transfer, for at most a second.

        Args:
            to: a voter; None for the one with the most up-to-date log.

        Raises:
            NotLeader, NoLeader: this node is not the leader.
            UnknownMember: there is no such member.
            TransferFailed: this node is still the leader, or a member other than `to` is.
            OutcomeUnknown: this node stepped down and knows no new leader.
        """
        status = self._require_leader()
        if to is not None:
            _check_known(status, to)
            if to == status.id:
                return status
        future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._node.transfer(to, lambda moved: None if future.done() else future.set_result(moved))
        if not await future:
            raise _transfer_failed(status, to)
        with suppress(RaftcoordError):  # a read waits until there is a leader again
            await self._gateway.confirm()
        now = self._node.status()
        if now.leader is None:
            text = (
                f"{status.id} stepped down and knows no leader: it may be cut off; check the"
                " other nodes"
            )
            raise OutcomeUnknown(text, reason="no-leader", idempotency_key=None)
        if now.leader == status.id or to not in (None, now.leader):
            text = f"{now.leader} is the leader instead of {to or 'another member'}"
            raise TransferFailed(text, leader=now.leader, member=to)
        return now

    def _require_leader(self) -> NodeStatus:
        status = self._node.status()
        if status.role == "leader":
            return status
        if status.leader is None:
            raise NoLeader(NO_LEADER_TEXT, retry_after=0.1)
        raise NotLeader(
            f"only the leader can do this: {status.leader}, at {status.leader_http}",
            leader=status.leader,
            leader_http=status.leader_http,
        )


def _check_known(status: NodeStatus, name: str) -> None:
    known = members_of(status)
    if name not in known:
        raise UnknownMember(
            f"the cluster has no member {name}; its members are {', '.join(known)}", member=name
        )


def _check_remaining_quorum(status: NodeStatus, name: str, slow: Mapping[str, float]) -> None:
    """Raise MemberNeeded if the reachable voters would have no quorum, or a slower one.

    Args:
        name: the member to remove.
        slow: the sync time of each member with a slow disk.
    """
    present = {one: member for one, member in members_of(status).items() if member.voter}
    syncs = {one: slow.get(one, 0.0) for one, it in present.items() if it.connected and it.answers}
    voters = [one for one in present if one != name]
    reachable = [one for one in voters if one in syncs]
    if is_quorum(reachable, frozenset(voters)):
        after = majority_sync((syncs[one] for one in reachable), len(voters))
        if after <= SLOWER * majority_sync(syncs.values(), len(present)):
            return
        slowest = next(one for one in reachable if syncs[one] == after)
        text = (
            f"{name} is needed: without it, each write would wait {after * 1000:.0f} ms for the"
            f" disk of {slowest}, and leases could expire; repair that disk first"
        )
    elif voters:
        connected = f"only {', '.join(reachable)}" if reachable else "none"
        text = (
            f"{name} is needed: the remaining voters {', '.join(voters)} would have no majority"
            f" (connected: {connected}); bring the others back first"
        )
    else:
        text = f"{name} is the last voter, and a cluster needs one"
    raise MemberNeeded(text, member=name, voters=voters, connected=reachable)


def _transfer_failed(status: NodeStatus, to: str | None) -> TransferFailed:
    peer = None if to is None else status.peers[to]
    if peer is None:
        why = "no other connected voter took over within a second"
    elif not peer.voter:
        why = f"{to} is not a voter"
    elif not peer.connected:
        why = f"{to} is not connected"
    else:
        why = f"{to} did not take over within a second, or another transfer is in progress"
    return TransferFailed(f"{why}; {status.id} remains the leader", leader=status.id, member=to)
