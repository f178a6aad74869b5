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
    PROFILES,
    SAGAS,
    Beginning,
    ClientMode,
    Profile,
    replace,
)
from chaos.workloads import WORKLOADS
from chaos.workloads.locks import Native

SECONDS = 8.0
LOAD = 25.0
"""Virtual seconds under faults, and operations in each. They determine the cost of a seed."""
UNWEIGHTED = 6
"""Weight in the draw of a fault that has none, because no named profile draws it."""


class Theme(Struct, frozen=True):
    """A kind of cluster, and what a run must contain to test it.

    Args:
        base: the named profile that provides the cluster, further faults and the workloads to draw.
        share: relative number of seeds.
        workloads: every run has one of these.
        faults: every run has two of these.
    """

    base: str
    share: int
    workloads: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()


_RIGHTS, _TEAMS = "chaos.workloads.rights:Rights", "chaos.workloads.teams:Teams"
_MEMBERSHIP = (
    *("add_member", "remove_member", "remove_leader", "replace_member"),
    *("changes_at_once", "changes_at_first"),
)
_BEGINNINGS: tuple[Beginning, ...] = ("init", "init", "init", "init", "auto", "auto", "restore")
THEMES = (
    Theme("three", 5),
    Theme("three", 4, ("locks", "locks", "sharing", "elections", "leaving", "native")),
    Theme("five", 1),
    Theme("five", 2, faults=_MEMBERSHIP),
    Theme("upgrade", 2, ("chaos.workloads.upgrades:Upgrades",)),
    Theme("keys", 2),
    Theme("sagas", 1),
    Theme("budget", 1),
    Theme("shares", 1, (_RIGHTS,)),
    Theme("access", 1, (_RIGHTS, _TEAMS)),
)


def swarm_profile(seed: int) -> Profile:
    """Return the profile of a seed."""
    rng = Random(f"{seed}/swarm")
    (theme,) = rng.choices(THEMES, [theme.share for theme in THEMES])
    base = PROFILES[theme.base]
    workloads = _workloads(rng, theme)
    ways: tuple[ClientMode, ...] = ("http", "stream", *(() if base.auth else ("direct",) * 4))
    return replace(
        base,
        name=MIXED,
        seconds=SECONDS,
        load=LOAD,
        pause=rng.choice((0.3, 0.5, 1.0)),
        workloads=workloads,
        way="stream" if Native.name in workloads else rng.choice(ways),
        faults=_faults(rng, theme),
        extra_faults={},
        sizes=_sizes(rng) | base.sizes,
        start=rng.choice(_BEGINNINGS),
    )


def _workloads(rng: Random, theme: Theme) -> tuple[str, ...]:
    """Draw one to three workloads."""
    offered = PROFILES[theme.base].workloads or (*WORKLOADS, "keys", SAGAS)
    first = rng.choice(theme.workloads or offered)
    return tuple(dict.fromkeys((first, *rng.choices(offered, k=rng.choice((0, 1, 1, 2))))))


def _faults(rng: Random, theme: Theme) -> dict[str, int]:
    """Draw one to four of all faults, and add those of the theme. Return their weights."""
    from chaos.simulation.faults import FAULTS

    weights = [fault.weight or UNWEIGHTED for fault in FAULTS.values()]
    names = rng.choices(list(FAULTS), weights, k=rng.randint(1, 4))
    names += rng.sample(theme.faults, min(2, len(theme.faults)))
    faults = {name: rng.choice((10, 10, 30)) for name in names}
    if rng.random() < 0.4:  # it harms no node, so it masks no other fault
        faults["snapshot_for_entries"] = 40
    return faults | PROFILES[theme.base].extra_faults


def _sizes(rng: Random) -> dict[str, int]:
    """Draw sizes with which a short run compacts logs and fills queues; see also `sizes_of`."""
    sizes = {
        "segment": rng.choice((2 << 10, 4 << 10, 16 << 10)),
        "snapshot": rng.choice((1 << 10, 3 << 10, 16 << 10)),
        "keep": rng.choice((1, 1, 6, 40)),
    }
    if rng.random() < 0.25:
        sizes |= {"starts": rng.randint(1, 2), "start_bytes": rng.choice((8 << 10, 1 << 20))}
    return sizes
