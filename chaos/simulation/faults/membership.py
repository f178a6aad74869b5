"""Membership changes requested concurrently or right after an election.

A leader must reject a change while another is in progress, and until it has committed an entry of
its own term (Ongaro, "bug in single-server membership changes", raft-dev, 10 July 2015).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.data_loss import can_run, may_leave
from chaos.simulation.faults.links import cut_off
from chaos.simulation.faults.processes import crash
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.rules.membership import Member

if TYPE_CHECKING:
    from raftcoord.consensus.node import Node
    from raftcoord.consensus.raft.pending import Outcome

FAULTS = FaultRegistry()

_ELECTION_WAIT = 2.0
"""Seconds to wait for a new leader."""
_SLOW_POLL, _FAST_POLL = 0.003, 0.0003
"""Polling intervals in seconds, before and during an election."""


class _Changes:
    """A set of membership changes that are always requested together.

    It removes up to two voters if that is safe, promotes an existing voter (a no-op that still
    counts as a change), and includes some invalid requests.
    """

    def __init__(self, ctx: FaultContext) -> None:
        self._ctx = ctx
        world, rng = ctx.world, ctx.rng
        going = [name for name in sorted(world.members) if may_leave(world, name)]
        rng.shuffle(going)
        self._leaving = going[: rng.choice((0, 1, 1, 2))]

    def request(self) -> bool:
        """Send the changes to every running node. Return whether any considers itself leader."""
        world = self._ctx.world
        running = sorted(world.alive())
        self._ctx.rng.shuffle(running)
        leaders = []
        for name in running:
            node = world.hosts[name].node
            if node is None:
                continue
            if node.core.role == LEADER:
                leaders.append(name)
            with world.loop.host(name):
                self._request_at(node)
        for name in self._leaving:
            # The simulated operator retries the removal and wipes the host afterwards.
            world.remove(name, partial(may_leave, world, name))
        if leaders:
            gone = " and ".join(self._leaving)
            self._ctx.note(" ".join(leaders) + (f", removing {gone}" if gone else ""))
        return bool(leaders)

    def _request_at(self, node: Node) -> None:
        known = node.core.history.current
        voters = self._ctx.rng.sample(sorted(known.voters), len(known.voters))
        changes: list[Callable[[], None]] = [
            *(partial(_promote, node, name) for name in voters[:1]),
            *(
                partial(node.remove, name, _ignore)
                for name in self._leaving
                if can_run(self._ctx.world, known.without(name).voters)
            ),
            partial(node.remove, "nobody", _ignore),
            partial(_add_invalid_learner, node),
        ]
        if len(voters) > 2:
            two_less = known.without(voters[0]).without(voters[1])
            changes.append(partial(node.raft.change_configuration, two_less, _ignore))
        self._ctx.rng.shuffle(changes)
        for change in changes:
            change()


def _promote(node: Node, name: str) -> None:
    current = node.core.history.current
    if name in current.members:
        node.raft.change_configuration(current.promoted(name), _ignore)


def _add_invalid_learner(node: Node) -> None:
    learner = Member("nowhere", "nowhere", voter=False)
    new = node.core.history.current.with_member("nobody", learner)
    node.raft.change_configuration(new, _ignore)


def _ignore(outcome: Outcome) -> None:
    """Ignore the outcome; the simulated operator retries."""


@FAULTS.register(2)
def changes_at_once(ctx: FaultContext) -> bool:
    """Request several membership changes at once, sometimes while a spare joins."""
    world = ctx.world
    if not _Changes(ctx).request():
        return False
    spares = sorted(world.spares)
    if spares and ctx.rng.random() < 0.5:
        world.add(ctx.rng.choice(spares))
    return True


@FAULTS.register(3)
def changes_at_first(ctx: FaultContext) -> bool:
    """Force an election and request changes before the new leader has committed anything.

    The old leader, which may not know that it is deposed, receives the requests too.
    """
    world, rng = ctx.world, ctx.rng
    leader = world.leader()
    node = None if leader is None else world.hosts[leader].node
    others = [name for name in sorted(world.members) if name != leader]
    if leader is None or node is None or leader not in world.alive() or not others:
        return False
    changes, term = _Changes(ctx), node.core.term
    how = rng.choice(("transfer", "kill", "cut", "cut"))
    if how == "transfer":
        with world.loop.host(leader):
            world.loop.call_soon(node.transfer, rng.choice(others), lambda _: None)
    elif how == "kill":
        crash(ctx, leader, power=False, down=rng.uniform(0.05, 1.5))
    else:
        cut_off(ctx, leader, others, ctx.duration(0.5, 3.0))
        changes.request()
    end = world.loop.time() + _ELECTION_WAIT * world.profile.stretch

    def poll() -> None:
        known = [host.node.core for host in world.hosts.values() if host.node is not None]
        newer = [core for core in known if core.term > term]
        if any(core.role == LEADER for core in newer):
            changes.request()
            ctx.after(rng.uniform(0.0, 0.1), changes.request)
        elif world.loop.time() < end:
            ctx.after(_FAST_POLL if newer else _SLOW_POLL, poll)

    poll()
    return True
