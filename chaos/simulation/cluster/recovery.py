"""Final phase of a run: once faults stop, the cluster must recover within bounded time.

The checks, in order:

1. All members are voters.
2. The cluster accepts writes with one member down.
3. All client operations complete, and so do all sagas.
4. All members converge and become quiescent.
5. Everything can be read through every node, as at the end of a run on a real cluster.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from chaos.simulation.cluster import allowances
from chaos.workloads.driver.caller import REQUEST_TIMEOUT
from chaos.workloads.driver.final_reads import read_everything
from chaos.workloads.sagas import SERVICE_URL
from raftcoord.commands import SetBudget, level_of
from raftcoord.errors import LimitReached
from raftcoord.machine.budget import HISTORY, NAMES
from raftcoord.server.handling.submit import LEVEL_WAIT

if TYPE_CHECKING:
    from chaos.simulation.cluster.members import Member
    from chaos.simulation.cluster.world import World

LONGEST_LEASE = 30.0
"""Upper bound in seconds on the workloads' leases, waits and timeouts, including fault delays.

The holder's session grows with the election timeout, and so does this bound.
"""
LONGEST_SAGA = 360.0
"""Upper bound in seconds on a hanging request, the longest backoff and the remaining steps."""
REST = 0.5
"""Virtual seconds without a new revision after which the cluster is quiescent, at the usual
election timeout. They span several heartbeats, at each of which a leader may begin a task.
"""
SOON = 60_000
"""Deadlines further away than this (ms of cluster time) are retention periods, not leases."""
FINAL = "final"
"""Name of the host and agent that do the final reads."""


def recovery_time(world: World) -> float:
    """Return the virtual seconds within which a majority must accept a write after faults stop.

    Requests from before may still occupy the nodes, and the cluster may need an election. The
    harness's client then loses one timeout of its own at a node that is down.
    """
    return allowances.REQUEST_LIMIT + allowances.failover(world) + REQUEST_TIMEOUT


def settle(world: World) -> None:
    """Heal all faults and check that the cluster recovers. Raises the first violation."""
    heal_world(world)
    recovery, stretch = recovery_time(world), world.profile.stretch
    down = world.rng.choice(sorted(world.members))
    power = world.rng.random() < 0.5
    if len(world.members) > 2:  # membership changes may have left fewer
        world.kill(down, power=power)
        _must_write(world, "a bare majority accepts a write")
        world.start_again(down)
    world.clients.stop()
    _must_write(world, "the whole cluster accepts a write")
    world.until(
        lambda: world.clients.done, REQUEST_TIMEOUT + recovery, "all client operations complete"
    )
    world.until(lambda: _agree(world), recovery, "all members hold the same state")
    world.until(lambda: _services_idle(world), LONGEST_SAGA, "all sagas finish")
    rest = _Quiescence(world)
    world.until(rest.reached, LONGEST_LEASE * stretch, "the cluster becomes quiescent")
    _final_reads(world)
    if any(len(m.gateway.submissions) for m in _running(world) if m.gateway and m.gateway.is_open):
        world.run(REST)  # a delayed cancel of an abandoned acquire is in flight, not leaked
    world.until(lambda: not _retries_too_new(world), REQUEST_TIMEOUT, "rejected retries time out")
    if any(m.gateway.reads.awaits_revision() for m in _running(world) if m.gateway):
        world.run(LEVEL_WAIT)  # an abandoned request waits for a feature level
    # A deadline may have fired meanwhile, and followers learn of its commit slightly later.
    what = "all members hold the same state in the end"
    world.until(lambda: _agree(world) and not _reconfigures(world), recovery, what)
    # A poll could keep meeting these periodic reads. One that never ends fails the next check.
    world.loop.run_until_condition(lambda: not _confirms_time(world), REST, check=False)
    world.observers.ended(world.loop.time(), world)
    world.raise_violation()


def heal_world(world: World) -> None:
    """End all faults, and run until all members vote."""
    world.participants.calm = True
    world.loop.net.heal_all()
    for name in list(world.members):
        heal_member(world, name)
    world.until(lambda: _all_vote(world), 2 * recovery_time(world), "all members vote again")


def heal_member(world: World, name: str) -> None:
    """End the faults of a member's disk, clock and process."""
    member = world.hosts[name]
    member.disk.disarm()
    member.disk.capacity = None
    if member.env is not None:
        member.env.sync = world.sync
        member.env.end_stall()
        if not world.clocks_honest:
            member.env.run_clock_at(1.0)
    world.resume(name)
    _start_if_missing(world, member)


def _start_if_missing(world: World, member: Member) -> None:
    if not world.loop.is_alive(member.name):
        if member.stopped_for and member.damaged:
            world.wipe(member.name)
        world.start(member.name)


def _running(world: World) -> list[Member]:
    return [member for member in world.members.values() if member.node is not None]


def _all_vote(world: World) -> bool:
    """Return whether there is a leader and the voters are exactly the members, all able to vote.

    A member with a damaged tail or an empty log cannot vote until it has caught up.
    """
    for member in list(world.members.values()):
        _start_if_missing(world, member)
    known = world.configuration()
    if known is None or world.leader() is None or len(_running(world)) < len(world.members):
        return False
    return known.voters == set(world.members) == set(known.members) and all(
        member.node is not None
        and member.node.core.is_voter()
        and member.node.core.last().term > 0
        and not member.node.core.log.abstains
        for member in _running(world)
    )


def _must_write(world: World, what: str) -> None:
    task: asyncio.Task[None]
    with world.loop.host(FINAL):
        task = world.loop.create_task(_write(world))
    world.until(task.done, recovery_time(world), what)


async def _write(world: World) -> None:
    """Acquire and release a lock, retrying until both succeed. Remove limits that prevent it."""
    name = f"{FINAL}.{len(world.lines)}"
    agent = world.clients.agent(name, nodes=tuple(m.name for m in _running(world)))
    while not agent.stopping:
        taken = await agent.ask("lock.acquire", name=name, owner=name, ttl=60.0)
        grant = taken.answer if taken.ok else taken.answer.get("grant")
        if grant is not None:
            token = int(grant["token"])
            freed = await agent.ask("lock.release", name=name, owner=name, token=token)
            if freed.ok or freed.slug == "not-holder":
                break
        if taken.slug == LimitReached.slug:
            remove_limits(world)
        await agent.pause(0.05)
    agent.close()


def remove_limits(world: World) -> None:
    """Ask the leader once to remove the limits of the memory budget."""
    world.submit(SetBudget(dict.fromkeys(name for name in NAMES if name != HISTORY)))


def _agree(world: World) -> bool:
    """Return whether all members have the same applied index and digest."""
    members = _running(world)
    seen = {(m.node.applied, m.machine.digest()) for m in members if m.node and m.machine}
    return len(members) == len(world.members) and len(seen) == 1


def _reconfigures(world: World) -> bool:
    """Return whether a leader waits for a change of the members, such as a new address."""
    nodes = filter(None, (member.node for member in world.members.values()))
    return any(it.raft.proposals.waiting and it.core.history.index > it.core.commit for it in nodes)


def _confirms_time(world: World) -> bool:
    """Return whether a node is renewing its ceiling on the cluster time, by a read."""
    return any(it.node.raft.reads._is_confirming for it in _running(world) if it.node)


def _retries_too_new(world: World) -> bool:
    """Return whether a node retries a command that needs a higher feature level.

    After an attempt with an unknown outcome, a rejection settles nothing. The node then retries
    until the command times out, even if its client has left.
    """
    return any(
        it.entry is not None and it.entry.unsure and level_of(it.encoded) > m.machine.level
        for m in _running(world)
        if m.machine and m.gateway and m.gateway.is_open
        for it in m.gateway.submissions._open.values()
        if isinstance(it.encoded, bytes)
    )


def _services_idle(world: World) -> bool:
    """Return whether no request to a service is pending or delayed."""
    tables = [m.machine.transactions.callbacks.table for m in _running(world) if m.machine]
    urls = (callback.url for table in tables for callback in table.rows.values())
    return not world.services.pending and not any(url.startswith(SERVICE_URL) for url in urls)


class _Quiescence:
    """Detector for a cluster that appends nothing and has no lease left to expire."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._revision = -1
        self._since = world.loop.time()

    def reached(self) -> bool:
        """Return whether all members have been idle at the same index for `REST` seconds."""
        world = self._world
        revisions = {m.node.applied for m in _running(world) if m.node is not None}
        now = world.loop.time()
        if len(revisions) != 1 or self._revision not in revisions:
            self._revision = max(revisions, default=-1)
            self._since = now
        return now - self._since >= REST * world.profile.stretch and not any(
            map(_due_soon, _running(world))
        )


def _due_soon(member: Member) -> bool:
    """Return whether a deadline is near or a decision callback is still unacknowledged."""
    machine = member.machine
    if machine is None:
        return False
    deadline, transactions = machine.next_deadline(), machine.transactions
    return (deadline is not None and deadline < machine.clock + SOON) or any(
        transactions.table.rows[number].decision for number, _ in transactions.callbacks.table.rows
    )


def _final_reads(world: World) -> None:
    async def read() -> None:
        agent = world.clients.agent(FINAL, nodes=tuple(world.members))
        for _ in range(3):
            if await read_everything(agent):
                break
        agent.close()

    with world.loop.host(FINAL):
        task = world.loop.create_task(read())
    world.until(task.done, recovery_time(world), "everything can be read through every node")
