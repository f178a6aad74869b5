"""Problems of the cluster as this node sees them, one message each.

The console translates these messages by pattern; keep `console/health.js` in step.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from raftcoord.consensus.addresses import differences
from raftcoord.consensus.settings import MemberAddress
from raftcoord.consensus.status import NodeStatus, PeerStatus
from raftcoord.machine.machine import Machine
from raftcoord.machine.store.alarms import Alarm
from raftcoord.server.operations.members import members_of

LAGGING = 1_000
"""Lag in entries above which a member is reported. A learner with less is promoted to voter."""


class HealthSources(Protocol):
    """The part of `AppContext` that health checks read."""

    @property
    def status(self) -> Callable[[], NodeStatus]: ...
    @property
    def machine(self) -> Machine: ...
    @property
    def extra_problems(self) -> Callable[[], list[str]]: ...


def problems_of(context: HealthSources) -> list[str]:
    """Return all problems that this node knows of."""
    return problems(context.status(), context.machine.alarms) + context.extra_problems()


def problems(status: NodeStatus, alarms: Iterable[Alarm]) -> list[str]:
    """Return the problems found in a node's status and the state machine's alarms."""
    found = list(_node_problems(status))
    for name, member in members_of(status).items():
        found += _member_problems(status.id, name, member)
    for name, configured in status.configured.items():
        member = members_of(status)[name]
        found += differences(status.id, name, configured, MemberAddress(member.peer, member.http))
    found += _level_problems(status)
    for alarm in alarms:
        found.append(
            f"entry {alarm.index} hit a bug and was rolled back: {alarm.what}, {alarm.error}"
        )
    return found


def _node_problems(status: NodeStatus) -> Iterator[str]:
    if status.own is None:
        yield f"{status.id} is not a member of the cluster, as far as it knows"
    if is_cut_off(status):
        yield (
            f"{status.id} cannot reach a majority of the voters: it commits nothing and cannot"
            " tell whether the others have a leader"
        )
    elif status.leader is None:
        yield (
            f"{status.id} knows no leader but reaches a majority: either an election is in"
            f" progress, or {status.id} was removed from the cluster"
        )
    elif not status.ready:
        yield f"{status.id} has not caught up with {status.leader} yet"


def is_cut_off(status: NodeStatus) -> bool:
    """Return whether the node has no leader and cannot reach a majority of the voters.

    The others may then have a leader, and this node's state may be stale. A node that reaches a
    majority would learn of a leader, unless it was removed: removed nodes are not notified.
    """
    voters = [member for member in members_of(status).values() if member.voter]
    reachable = sum(member.connected and member.answers is not False for member in voters)
    return status.leader is None and 2 * reachable <= len(voters)


def _member_problems(observer: str, name: str, member: PeerStatus) -> Iterator[str]:
    if not member.connected:
        yield f"{name} is not connected to {observer}"
    elif member.answers is False:
        yield f"{name} is connected to {observer} and does not answer"
    if member.lag is not None and member.lag > LAGGING:
        yield f"{name} is {member.lag} entries behind"
    if member.full:
        yield f"the disk of {name} is full: it rejects writes"


def _level_problems(status: NodeStatus) -> Iterator[str]:
    known = {name: member.level or 0 for name, member in members_of(status).items()}
    highest = max(known.values(), default=0)
    behind = [name for name, level in known.items() if level < highest]
    if status.level < highest and behind:
        yield (
            f"the cluster stays at feature level {status.level} until {', '.join(behind)} can"
            f" support level {highest} too"
        )
