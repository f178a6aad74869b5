"""The profile `mixed`, in which each seed draws a few workloads and a few kinds of faults.

With all workloads at once, each sends two requests per second, so a lock rarely has a waiter. With
all faults at once, each occurs once at most, and masks the bugs that another would expose. A run
with few features repeats each one until it meets the others at a bad moment (Groce et al., "Swarm
Testing", ISSTA 2012).
"""

from __future__ import annotations

from random import Random

from msgspec import Struct

from chaos.simulation.profiles import (
    MIXED,
    PARTITIONS,
    PROFILES,
    RUNS,
    SAGAS,
    Beginning,
    ClientMode,
    Profile,
    replace,
)
from chaos.simulation.settings import with_drawn_settings
from chaos.workloads import WORKLOADS

SECONDS = 8.0
LOAD = 20.0
"""Virtual seconds under faults, and operations in each. They determine the cost of a seed."""
MAX_WORKLOADS = 3
SLOW_SYNC = (0.005, 0.05)
"""Seconds per disk job with which most faults meet commands in flight."""
_SMALL_SIZES = (
    {"starts": 1},
    {"starts": 1, "start_bytes": 1},
    {"batch": 1 << 10},
    {"read_buffer": 512},
    {"feed": 8},
    {"stale_timers": 2},
    {"sorted_chunk": 4},
)
"""Fields of `Sizes` with which a short run reaches the code for large loads. A run has a few."""


class Theme(Struct, frozen=True):
    """A kind of cluster, and what a run must contain to test it.

    Args:
        base: the named profile that provides the cluster, further faults and the workloads to draw.
        share: relative number of seeds.
        workloads: every run has one of these.
        faults: every run has two of these.
        starts: the cluster begins in one of these ways.
        partitions: share of the runs with room for another workload that add `partitions`.
        runs: the same for `RUNS`.
    """

    base: str
    share: int
    workloads: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    starts: tuple[Beginning, ...] = ("init", "init", "init", "init", "auto", "restore")
    partitions: float = 0.0
    runs: float = 0.2


_RIGHTS, _TEAMS = "chaos.workloads.rights:Rights", "chaos.workloads.teams:Teams"
_WAITING = ("locks", "locks", "sharing", "elections", "leaving")
_REMOVALS = ("remove_member", "remove_leader", "replace_member")
THEMES = (
    Theme("three", 7, partitions=0.25),
    Theme("three", 3, _WAITING),
    Theme("three", 2, (*_WAITING, "keyed", "keyed"), ("stop", "stop_leader", "rolling_restart")),
    Theme("three", 1, _WAITING, ("snapshot_for_entries", "back_up")),
    Theme("three", 1, faults=("kill", "power_cut", "power_cut_of_all"), starts=("auto",)),
    Theme("five", 1, partitions=0.25),
    Theme("five", 1, faults=("add_member", *_REMOVALS)),
    Theme("five", 1, faults=("add_member", "changes_at_once", "changes_at_first")),
    Theme("upgrade", 2, ("chaos.workloads.upgrades:Upgrades",), partitions=0.4, runs=0.5),
    Theme("upgrade", 1, (SAGAS, "keyed", "keys"), runs=0.7),
    Theme("keys", 2),
    Theme("sagas", 1, runs=0.7),
    Theme("budget", 1, partitions=0.5, runs=0.7),
    Theme("shares", 1, (_RIGHTS,), partitions=0.5, runs=0.7),
    Theme("access", 1, (_RIGHTS, _TEAMS), runs=0.7),
)


def swarm_profile(seed: int) -> Profile:
    """Return the profile of a seed."""
    rng = Random(f"{seed}/swarm")
    (theme,) = rng.choices(THEMES, [theme.share for theme in THEMES])
    base = PROFILES[theme.base]
    workloads, faults, sizes = _workloads(rng, theme), _faults(rng, theme), _sizes(rng)
    if len(workloads) < MAX_WORKLOADS and Random(f"{seed}/partitions").random() < theme.partitions:
        workloads += (PARTITIONS,)
    runs_rng = Random(f"{seed}/runs")
    if len(workloads) < MAX_WORKLOADS and runs_rng.random() < theme.runs:
        workloads += (RUNS,)
    ways: tuple[ClientMode, ...] = ("http", "stream", *(() if base.auth else ("direct",) * 6))
    pause = rng.choice((0.3, 0.5, 1.0))
    if rng.random() < 0.4:  # this fault harms no node, so it can come on top of the others
        faults["snapshot_for_entries"] = sum(faults.values())
        pause /= 2
    profile = replace(
        base,
        name=MIXED,
        seconds=SECONDS,
        load=LOAD,
        pause=pause,
        sync=SLOW_SYNC if rng.random() < 0.2 else base.sync,
        workloads=workloads,
        way=rng.choice(ways),
        faults=faults,
        extra_faults={},
        idle_share=0.25,
        sizes=sizes | base.sizes,
        start=rng.choice(theme.starts),
        # The bounds on progress assume that a follower's window holds all entries that it lacks.
        lasting_syncs=(0.0,) if "batch" in sizes else base.lasting_syncs,
    )
    return with_drawn_settings(seed, profile)


def _workloads(rng: Random, theme: Theme) -> tuple[str, ...]:
    """Draw one to three workloads."""
    offered = PROFILES[theme.base].workloads or (*WORKLOADS, "keys", SAGAS)
    first = rng.choice(theme.workloads or offered)
    return tuple(dict.fromkeys((first, *rng.choices(offered, k=rng.choice((0, 1, 1, 2))))))


def _faults(rng: Random, theme: Theme) -> dict[str, int]:
    """Draw one to four of all faults, and add those of the theme. Return their weights."""
    from chaos.simulation.faults import CLUSTER_FAULTS

    # A fault without a weight aims at one rare situation, which no other fault brings about.
    weights = [1 if fault.weight else 2 for fault in CLUSTER_FAULTS.values()]
    names = rng.choices(list(CLUSTER_FAULTS), weights, k=rng.randint(1, 4))
    faults = {name: rng.choice((10, 10, 30)) for name in names}
    faults |= dict.fromkeys(rng.sample(theme.faults, min(2, len(theme.faults))), 30)
    return faults | PROFILES[theme.base].extra_faults


def _sizes(rng: Random) -> dict[str, int]:
    """Draw sizes with which a short run compacts logs and fills queues; see also `sizes_of`."""
    sizes = {
        "segment": rng.choice((2 << 10, 4 << 10, 16 << 10)),
        "snapshot": rng.choice((1 << 10, 3 << 10, 16 << 10)),
        "keep": rng.choice((1, 1, 6, 40)),
    }
    for small in rng.sample(_SMALL_SIZES, rng.randint(0, 3)):
        sizes |= small
    return sizes
