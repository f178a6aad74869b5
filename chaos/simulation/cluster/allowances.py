"""What the service judges forgive, each with the sentence of the manual that tells users so.

A limit of the harness itself, such as the interval between two ticks, is no allowance and says so
where it is defined. Nor is the conversion from a node's drifting clock. Times are virtual seconds.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from chaos.simulation.cluster.builds import NEW
from chaos.simulation.cluster.health import is_working
from raftcoord.consensus.rules import liveness
from raftcoord.server.handling.submit import LEVEL_WAIT

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World
    from raftcoord.server.gateway.waiters import LockWaiters

REQUEST_LIMIT = 5.0
"""Time for which a request that met a fault may stay open, and after which it may still commit.

Manual: operate/failures.md: "A node gives up on a request after 5 s."
"""

REVISION_WAIT = 5.0
"""Time for which a read waits for a revision that no write has created yet.

Manual: reference/api.md: "`?min_revision=N` waits up to 5 s for the node to reach revision N."
"""

STALL = 1.0
"""Cluster time that a leader may add before it fails, without committing the expiries in it.

Manual: operate/failures.md: "leases stop counting down after one second"
"""

TRANSFER = 1.0
"""Time for which a leader appends nothing while it tries to hand over.

Manual: reference/routes-generated.md: "Writes pause for at most a second, and none is lost."
"""

PAUSED_LEADER = 0.5
"""Cluster time that passes at once when a paused leader resumes.

Manual: internals/consensus.md: "a pause of the leader costs a lease at most half a second"
"""

HANG_NOTICE = 4.5
"""Time for which a node whose disk hangs may stay ready: 4 s, and the period of its checks.

Manual: operate/failures.md: "The node fails `/readyz` after 4 s."
"""

CUT_OFF_WATCH = 10.0
"""Further time that a watch of locks may need to catch up, on top of the client's own recovery.

A node that is cut off keeps the watch open for a while, and the client moves only when it ends.

Manual: reference/api.md: "cut off from the leader for 15 to 20 s"
"""

RETRY_JITTER = 0.25
"""Share by which the interval between two requests to a participant varies.

Manual: reference/callbacks.md: "which it varies at random by up to a quarter"
"""


def failover(world: World) -> float:
    """Return the time without writes after a leader has failed, once disks and links are fast.

    Manual: operate/failures.md: "The leader fails or stalls. | 8 T + 12 S + 10 R"
    """
    return liveness.outage_time(election_timeout=world.profile.election_timeout, sync=0.0)


def commit(world: World) -> float:
    """Return the time that a write takes in a healthy cluster.

    Manual: operate/failures.md: "One of the majority keeps leading. | 3 S + 3 R"
    """
    return liveness.commit_time(sync=world.sync[1], round_trip=_round_trip(world))


def expiry_delay(*, sync: float, round_trip: float = 0.0) -> float:
    """Return by how much a dead holder's lease outlasts its ttl, if no leader fails.

    The syncs must be steady. The leader's clock then stops during two commits at most, when they
    first become slow (see `rules.clock`). The entry that expires the lease waits for the previous
    one that advanced the clock, and then commits itself.

    Manual: operate/failures.md: "a dead holder's lease ends within its `ttl` plus 12 S + 12 R"
    """
    return 4 * liveness.commit_time(sync=sync, round_trip=round_trip)


def late_expiry(world: World) -> float:
    """Return the time by which a deadline fires late in a healthy cluster.

    Manual: operate/failures.md: "a dead holder's lease ends within its `ttl` plus 12 S + 12 R"
    """
    return expiry_delay(sync=world.sync[1], round_trip=_round_trip(world))


def level_wait(world: World) -> float:
    """Return the time for which a node holds back a request during an unfinished upgrade.

    Manual: operate/upgrades.md: "get `upgrade-unfinished` within a second."
    """
    levels = (it.machine.level for it in world.members.values() if it.machine)
    return LEVEL_WAIT if any(level < NEW.highest for level in levels) else 0.0


def level_report(world: World) -> float:
    """Return the time after a rollback in which the level may rise on the newer build's report.

    A leader relies on a report for its longest election timeout, also with the fault `wild_clock`.

    Manual: operate/upgrades.md: "That time is three times `raft.election_timeout`"
    """
    return 3 * world.profile.election_timeout


def lacks_space(world: World) -> bool:
    """Return whether expiries may wait, because the leader or every majority lacks disk space.

    A full leader counts until it has handed over, which `FullDisks` demands in time.

    Manual: operate/failures.md: "No majority has space. | Writes fail with `storage-full`"
    """
    limited = {name for name, it in world.members.items() if it.disk.capacity is not None}
    others = sum(is_working(world, name) for name in world.members.keys() - limited)
    return bool(limited) and (world.leader() in limited or 2 * others <= len(world.members))


def awaits_file(world: World) -> bool:
    """Return whether expiries may wait, because the leader stalls until it has its next file.

    `Holder` checks that such a stall ends in time.

    Manual: operate/failures.md: "The leader fails or stalls. | 8 T + 12 S + 10 R"
    """
    node = None if (leader := world.leader()) is None else world.members[leader].node
    return node is not None and node.core.log.is_allocating and not node.core.log.fitting((64,))


def receives_snapshot(world: World, majority: Sequence[str]) -> bool:
    """Return whether writes may wait because a member of the majority is being sent a snapshot.

    Manual: operate/failures.md: "It excludes waits for a snapshot: its transfer"
    """
    nodes = filter(None, (member.node for member in world.members.values()))
    return any(any(map(it.raft.snapshotter.sender.sends_to, majority)) for it in nodes)


def drops_cancels(waiters: LockWaiters) -> bool:
    """Return whether a node would give up on a further cancel that the cluster rejects.

    Manual: reference/locks.md: "the node retries for 30 s, for at most"
    """
    return waiters.cancel_retries >= waiters._limit


def late_messages(world: World, majority: Sequence[str]) -> float:
    """Return the time by which a narrow or slow link delays a leader's messages to the majority.

    Manual: operate/failures.md: "the follower notices a failure later, by as long as they take."
    """
    nodes = {name: world.hosts[name].node for name in majority}
    links = [(it.core.leader.id, name) for name, it in nodes.items() if it and it.core.leader]
    net = world.loop.net
    delays = [net.queueing_delay(*link) for link in links]
    # The bound includes the majority's own links, and a distant leader must give way in time.
    for leader, follower in links:
        if leader not in majority and _has_failed(world, leader):
            delays.append(net.time_to_arrive(leader, follower))
    return max(delays, default=0.0)


def further_files(files: int, sync: float) -> float:
    """Return the time that a follower needs on top if it catches up across `files` journal files.

    Manual: operate/failures.md: "needs 2 S for each further one."
    """
    return 2 * sync * max(files - 1, 0)


def _has_failed(world: World, leader: str) -> bool:
    """Return whether a node that has led is down, paused or deposed, or has a hanging disk."""
    env = world.hosts[leader].env
    if env is None or env.is_stalled:
        return True
    return leader not in world.alive() or leader != world.leader()


def _round_trip(world: World) -> float:
    return 2 * world.loop.net.latency[1]
