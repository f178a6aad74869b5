"""All faults, by name."""

from __future__ import annotations

from collections.abc import Mapping

from chaos.nemesis import processes
from chaos.nemesis.clocks import CLOCKS
from chaos.nemesis.disks import DISKS
from chaos.nemesis.fault import Fault
from chaos.nemesis.lasting import SlowMajority, StuckLeader
from chaos.nemesis.logs import BlockedLog
from chaos.nemesis.network.faults import NETWORK

# Changing the order changes the schedule of every seed.
_KINDS: tuple[type[Fault], ...] = (
    processes.KillLeader,
    processes.KillFollower,
    processes.KillAll,
    processes.PauseLeader,
    processes.PauseFollower,
    processes.PauseAll,
    *NETWORK,
    processes.RollingRestart,
    processes.WipedNode,
    processes.KillClient,
    processes.PauseClient,
    *DISKS,
    *CLOCKS,
    BlockedLog,
    SlowMajority,
    StuckLeader,
)
FAULTS = {kind.name: kind for kind in _KINDS}
ALL = "all"


def default_faults() -> dict[str, type[Fault]]:
    """Return the faults for a run without `--kinds`."""
    return {
        name: kind
        for name, kind in FAULTS.items()
        if kind.default and kind.unsupported_reason() is None
    }


def parse_kinds(text: str, known: Mapping[str, type[Fault]]) -> dict[str, type[Fault]]:
    """Parse a comma-separated list of faults; "all" selects every supported one.

    Raises ValueError for an unknown or unsupported fault.
    """
    if text == ALL:
        return {name: kind for name, kind in known.items() if kind.unsupported_reason() is None}
    names = list(filter(None, text.split(",")))
    if not names:
        raise ValueError(f"no kind of fault is named; choose from {', '.join(known)}")
    for name in names:
        if problem := unusable(name, known):
            raise ValueError(problem)
    return {name: known[name] for name in names}


def unusable(name: str, known: Mapping[str, type[Fault]]) -> str | None:
    """Return an error message if the fault is unknown or unsupported on this machine."""
    if name not in known:
        return f"unknown fault {name}; choose from {', '.join(known)}"
    if (reason := known[name].unsupported_reason()) is not None:
        return f"{name} is not supported here: {reason}"
    return None
