"""Whether faults excuse a member, or the whole cluster, from making progress."""

from __future__ import annotations

from typing import Any


def is_reachable(world: Any, name: str) -> bool:
    """Return whether a member is running and none of its links has an active fault."""
    net, member = world.loop.net, world.members.get(name)
    if net.loss or net.loss_reset:
        return False
    if member is None or member.node is None or member.paused or member.stopping:
        return False
    return not any(name in way for hurt in (net._cuts, net._slow, net._narrow) for way in hurt)


def has_slow_clock(world: Any, name: str) -> bool:
    """Return whether a member's clock is so slow that its timeouts outlast a client's patience."""
    if world.clocks_honest or name not in world.hosts:
        return False
    env = world.hosts[name].env
    return env is not None and bool(env.rate < 0.9)


def is_working(world: Any, name: str) -> bool:
    """Return whether a member is a reachable voter with its folders and a fast, maybe full disk."""
    return _is_fast_voter(world, name) and not _has_lost_folder(world.members[name])


def _has_lost_folder(member: Any) -> bool:
    return bool(member.disk.displaced_in == member.disk.life)


def _is_fast_voter(world: Any, name: str) -> bool:
    if not is_reachable(world, name):
        return False
    member = world.members[name]
    is_fast = member.env is not None and member.env.sync == world.sync
    return is_fast and member.node.core.is_voter() and member.disk.hook is None


def is_healthy(world: Any) -> bool:
    """Return whether no member, link or disk has an active fault."""
    return can_repair(world) and not any(map(_has_lost_folder, world.members.values()))


def can_repair(world: Any) -> bool:
    """Return whether no member, link or disk has an active fault, apart from lost folders."""
    net = world.loop.net
    if net._cuts or net._slow or net._narrow or net._damage:
        return False
    for name, member in world.members.items():
        disk = member.disk
        fails = disk.fail_next_sync or disk.failing_reads or disk.fail_next
        if fails or disk.capacity is not None or not _is_fast_voter(world, name):
            return False
        if member.env.hanging and not member.node.core.disk_hangs:
            return False  # its clients wait until it has noticed that, which `FullDisks` judges
    stalled: int = sum(member.env.is_stalled for member in world.members.values())
    return 2 * stalled < len(world.members)
