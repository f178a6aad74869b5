"""A cluster that begins with the backup of a former one."""

from __future__ import annotations

from functools import partial

from chaos.simulation.cluster.members import Member
from chaos.simulation.cluster.participants import SimSender
from chaos.simulation.cluster.world import World
from chaos.simulation.profiles import PARTITIONS, Profile, replace
from chaos.simulation.runtime.determinism import deterministic
from raftcoord.consensus.bootstrap import backups
from raftcoord.machine.successor import Successor, without_history

FORMER = Profile("former", seconds=2.0, clients=3, workloads=("locks", "sessions"))
"""A cluster whose state a restore drops, so that the reference models can begin empty."""


def former_profile(profile: Profile) -> Profile:
    """Return the profile of the cluster whose backup a run restores.

    Rings with partitions are inherited: the restore deals out those of the members with a session.
    A ring with handoff then waits for one lease.
    """
    workloads = (PARTITIONS,) if PARTITIONS in profile.workloads else FORMER.workloads
    return replace(FORMER, old=profile.old, workloads=workloads)


def take_backup(seed: int, profile: Profile) -> list[bytes]:
    """Run a cluster without faults, and return a backup of its state."""
    world = World(seed, profile=profile)
    with deterministic(world.loop.time, seed), world.sizes.in_force():
        world.begin()
        world.run(profile.seconds)
        machines = [member.machine for member in world.members.values() if member.machine]
        backup = list(without_history(max(machines, key=lambda it: it.applied).pack()))
        world.loop.close()
    return backup


def restore(world: World, backup: list[bytes]) -> None:
    """Create each member's data as `raftcoord snapshot restore` does. Call it before `begin`."""
    known = {name: member.addresses for name, member in world.members.items()}
    birth = world.rng.randrange(1, 1 << 48)
    for member in world.members.values():
        member.restore = partial(_restore_member, world, member, known, backup, birth)
        member.restore()


def _restore_member(
    world: World,
    member: Member,
    known: dict[str, tuple[str, str]],
    backup: list[bytes],
    birth: int,
) -> None:
    successor = Successor()
    successor.restore(backup)
    first = successor.found_after((FORMER.name,))
    member.start_as = "normal"
    with world.loop.host(member.name):
        env = member.create_environment(world.loop, world.sync, lambda _: None)
        sender = SimSender(world.participants, member.name, world.observers)
        backups.make_data(
            env,
            member.make(env, known, sender).node.settings,
            first.chunks,
            index=first.applied,
            clock=first.clock,
            birth=birth,
        )
    member.disk.crash()  # the command has exited, which releases the folder's lock
