"""Second phase of a run: a majority must make progress while the other members' faults last.

Random faults end after seconds, and their ends reconnect and restart nodes. That also repairs a
cluster that is stuck, and hides the bug. This phase, like the liveness mode of TigerBeetle's
simulator, has no such help:

1. It picks a majority, ends the faults within it, and leaves all others as they are.
2. The majority must open a session.
3. The majority becomes slow, and the other members get further faults that never end.
4. The session's renewals must commit within the bound of `rules.liveness`, and keep it open.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING

from chaos.simulation.cluster.holder import Holder
from chaos.simulation.cluster.recovery import heal_member, heal_world, recovery_time
from chaos.simulation.faults.data_loss import is_intact
from chaos.simulation.runtime.disk import CALLS
from raftcoord.consensus.raft.core import HANG
from raftcoord.consensus.rules.liveness import outage_time

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World
    from chaos.simulation.schedule import Nemesis

NAME = "lasting"
"""Name under which the observers learn of this phase's faults."""
ROUND_TRIPS = (0.0, 0.0, 0.0, 0.0, 0.02, 0.1, 0.5)
"""Seconds that the phase may add to the round trips within the majority."""
HANG_SECONDS = 1e6


def check_progress(world: World, nemesis: Nemesis) -> None:
    """Run the phase. Raises the first violation."""
    rng = Random(f"{world.seed}/lasting")
    nemesis.freeze()
    world.participants.calm = True  # their retries would otherwise back off for minutes
    majority = _pick_majority(world, rng)
    if not majority:
        nemesis.end()
        heal_world(world)
        majority = _pick_majority(world, rng) or sorted(world.members)
    world.note_fault(NAME, f"the majority is {' '.join(majority)}")
    for member in world.members.values():
        member.disk.disarm()  # the nemesis expects these exits only for a moment
        if member.env is not None:
            member.env.forks_wait = False  # a crowded leader rejects new sessions by design
    heal_majority(world, majority)

    sync, round_trip = rng.choice(world.profile.lasting_syncs), rng.choice(ROUND_TRIPS)
    round_trip = min(round_trip, world.profile.election_timeout)  # the bound demands it
    if world.sizes.crowded:  # the workloads' slow requests would occupy the few places
        sync = round_trip = 0.0
        world.sizes = world.sizes.widen_window()
    bound = outage_time(
        election_timeout=world.profile.election_timeout,
        sync=max(sync, world.sync[1]),
        round_trip=round_trip,
    )
    holder = Holder(world, majority, bound)
    if sync:
        slow_disks(world, rng.sample(majority, rng.randint(1, len(majority))), sync)
    slow_links(world, majority, majority, round_trip)
    for name in sorted(world.members.keys() - set(majority)):
        _break_member(world, name, rng)
    # A hanging call does harm only once a job makes it, and a journal file is full.
    has_hanging_call = any(it.env and it.env.hanging for it in world.members.values())
    holder.check(1.2 * bound + (2 * HANG if has_hanging_call else 0.0))
    world.note_fault(NAME, "over")


def _pick_majority(world: World, rng: Random) -> list[str]:
    """Return voters with intact data that stay a majority; [] if a change of members is open."""
    known = world.configuration()
    if known is None:
        return []
    hosts = [world.hosts[name] for name in sorted(known.voters - world.leaving)]
    usable = [host.name for host in hosts if is_intact(host) and not host.stopping]
    size = len(known.members.keys() | world.members.keys()) // 2 + 1
    rng.shuffle(usable)
    if rng.random() < 0.5:
        usable.sort(key=lambda name: name == world.leader())
    return sorted(usable[:size]) if len(usable) >= size else []


def heal_majority(world: World, majority: Sequence[str]) -> None:
    """End the faults of these members and of their links, and run until all of them work."""
    net, names = world.loop.net, set(majority)
    net.heal_all(world.hosts.keys() - names)
    for name in majority:
        heal_member(world, name)
    what = "the majority's members run"  # a downgraded one may first exit as too old
    world.until(lambda: all(world.hosts[it].node for it in names), recovery_time(world), what)
    # TCP retransmits up to a second after a partition has ended, and new bytes stay behind those
    # sent on a slow link. Until then, these members cannot reach each other, although one of them
    # may open a session through a leader outside.
    what = "the majority's links deliver again"
    world.until(lambda: not net.holds_bytes(names), recovery_time(world), what)


def slow_disks(world: World, names: Sequence[str], sync: float) -> None:
    """Let each sync of these members take about `sync` seconds, and never longer."""
    for name in names:
        if (env := world.hosts[name].env) is not None:
            env.sync = (0.9 * sync, sync)
    world.note_fault(NAME, f"syncs of {' '.join(names)} take {sync:g} s")


def slow_links(world: World, some: Sequence[str], others: Sequence[str], round_trip: float) -> None:
    """Add seconds to each round trip between one of `some` and one of `others`."""
    for a, b in permutations(sorted(world.hosts), 2):
        if a in some and b in others:
            world.loop.net.slow(a, b, round_trip / 2, both=True)
    world.note_fault(NAME, f"round trips of {' '.join(some)} take {round_trip:g} s")


def _break_member(world: World, name: str, rng: Random) -> None:
    """Give a member one fault, and in half of the cases also cut some of its links."""
    member, others = world.hosts[name], sorted(world.members.keys() - {name})
    kind = rng.choice(("none", "kill", "kill", "pause", "hang", "call", "full", "slow", "far"))
    if kind == "kill":
        world.kill(name)
    elif kind == "pause" and name in world.alive():
        world.pause(name)
    elif kind == "hang" and member.env is not None:
        member.env.stall(HANG_SECONDS)
    elif kind == "call" and member.env is not None:
        kind = call = rng.choice(CALLS)
        member.env.hanging.add(call)
    elif kind == "full":
        member.disk.capacity = member.disk.used()
    elif kind == "slow":
        slow_disks(world, [name], rng.uniform(0.2, 5.0))
    elif kind == "far":
        slow_links(world, [name], others, rng.uniform(0.2, 3.0))
    directions = [way for other in others for way in ((name, other), (other, name))]
    cuts = rng.sample(directions, rng.randint(1, len(others))) if rng.random() < 0.5 else []
    for direction in cuts:
        world.loop.net.cut(*direction, both=False)
    world.note_fault(NAME, ", ".join([f"{name}: {kind}", *(f"{a} > {b}" for a, b in cuts)]))
