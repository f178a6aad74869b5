"""The phases of a run: holders begin, a crowd overloads the leader, and the result is checked."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from chaos.simulation.cluster.members import HTTP_PORT, Member
from chaos.simulation.overload.crowd import Crowd
from chaos.simulation.overload.holders import TTL, Holder
from chaos.simulation.overload.leader import SCALE, limit_capacity
from chaos.simulation.violation import Violation

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World

OVERLOAD = "overload"
"""Name of the checks in this module."""
HOLDERS = 8
"""Holders of each kind."""
SETUP_TIMEOUT = 15.0


class Load(Struct, frozen=True):
    """A crowd and the leader that it meets, before `SCALE` applies.

    Args:
        capacity: writes per second that the leader can serve.
        factor: rate of arrivals, as a multiple of the capacity.
        patience: seconds after which a caller gives up and reconnects.
        min_goodput: share of the capacity that must reach the callers as successful responses.
        fills_backlog: whether callers arrive faster than the leader can reject them. The kernel
            then drops new connections, so the run has only holders with a kept connection.
    """

    capacity: int
    factor: float
    patience: float
    min_goodput: float
    fills_backlog: bool = False


LOADS = (
    # Callers that never give up, and send again at once.
    Load(capacity=4_000, factor=8, patience=60, min_goodput=0.8),
    # The benchmark's impatient callers, with its target.
    Load(capacity=2_200, factor=3, patience=1, min_goodput=0.31),
    # Callers that give up soon after the queue has become long.
    Load(capacity=4_500, factor=3, patience=0.6, min_goodput=0.31),
    # A flood, in which thousands of callers give up at once.
    Load(capacity=5_000, factor=6, patience=1, min_goodput=0, fills_backlog=True),
)
"""The loads of seeds 1, 2, 3, and so on in turn."""


def play_overload(world: World, until: float | None) -> None:
    """Overload the leader with the seed's load. Raises the first violation.

    Args:
        until: see `simulate`.
    """
    load = LOADS[(world.seed - 1) % len(LOADS)]
    world.until(lambda: world.leader() is not None, SETUP_TIMEOUT, "a leader is elected")
    leader = world.hosts[world.leader() or ""]
    port = HTTP_PORT + leader.number
    crowd = Crowd(port, load.patience)
    gathering = _start(world, crowd.gather(world.profile.clients))
    world.until(gathering.done, SETUP_TIMEOUT, "the crowd is connected")

    for keeps_connection in (True, load.fills_backlog):
        for _ in range(HOLDERS):
            holder = Holder(port, keeps_connection=keeps_connection)
            _start(world, holder.hold(delay=world.rng.uniform(0, TTL / 3)))
    world.run(TTL / 2)

    term = _term(world)
    limit_capacity(world.loop, leader, load.capacity / SCALE)
    _start(world, crowd.arrive(load.factor * load.capacity / SCALE / 2))  # a cycle is two writes
    if until is not None:
        world.run(min(world.began + until - world.loop.time(), world.profile.seconds))
        return
    world.run(world.profile.seconds)
    world.clients.counts.update(crowd.counts)
    if _term(world) != term:
        raise Violation(OVERLOAD, f"the crowd caused an election: {world.describe()}")
    _check_crowd(load, crowd, leader, world.profile.seconds)


def _start(world: World, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start a client's task, whose exception ends the run."""
    with world.loop.host("clients"):
        task = world.loop.create_task(work)
        task.add_done_callback(asyncio.Task.result)
    return task


def _term(world: World) -> int:
    return max(it.node.core.term for it in world.members.values() if it.node is not None)


def _check_crowd(load: Load, crowd: Crowd, leader: Member, seconds: float) -> None:
    """Check that the leader was overloaded, and has still served its share."""
    assert leader.process is not None
    starts = leader.process.app.context.starts
    if not (starts.waits.seconds and starts.rejected and crowd.counts["refused"]):
        raise Violation(OVERLOAD, f"the crowd was not both queued and rejected: {crowd.counts}")
    if load.patience < seconds and not crowd.counts["unknown"]:
        raise Violation(OVERLOAD, "no caller gave up, so the load is too light to test that")
    goodput = crowd.counts["ok"] * SCALE / seconds / load.capacity
    if goodput < load.min_goodput:
        text = f"goodput is {goodput:.0%} of the capacity; expected {load.min_goodput:.0%}"
        raise Violation(OVERLOAD, text)
