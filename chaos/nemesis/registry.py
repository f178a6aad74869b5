"""All faults, by name."""

from __future__ import annotations

from collections.abc import Mapping

from chaos.nemesis.clocks import CLOCKS
from chaos.nemesis.disks import DISKS
from chaos.nemesis.fault import Fault
from chaos.nemesis.network.faults import (
    CutPair,
    DeafLeader,
    Halves,
    IsolateFollower,
    IsolateLeader,
    LossyLinks,
    MuteLeader,
    ReconnectStorm,
    SlowLinks,
)
from chaos.nemesis.processes import (
    KillAll,
    KillClient,
    KillFollower,
    KillLeader,
    PauseAll,
    PauseClient,
    PauseFollower,
    PauseLeader,
    RollingRestart,
    WipedNode,
)

_KINDS: tuple[type[Fault], ...] = (
    KillLeader,
    KillFollower,
    KillAll,
    PauseLeader,
    PauseFollower,
    PauseAll,
    IsolateLeader,
    IsolateFollower,
    Halves,
    CutPair,
    MuteLeader,
    DeafLeader,
    SlowLinks,
    LossyLinks,
    ReconnectStorm,
    RollingRestart,
    WipedNode,
    KillClient,
    PauseClient,
    *DISKS,
    *CLOCKS,
)
FAULTS = {kind.name: kind for kind in _KINDS}
ALL = "all"


def default_faults() -> dict[str, type[Fault]]:
    """Return the faults for a run without `--kinds`."""
    return {
        name: kind
        for name, kind in FAULTS.items()
        if kind.default and kind.needs == "nothing" and kind.unsupported_reason() is None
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
        if name not in known:
            raise ValueError(f"unknown fault {name}; choose from {', '.join(known)}")
        if (reason := known[name].unsupported_reason()) is not None:
            raise ValueError(f"{name} is not supported here: {reason}")
    return {name: known[name] for name in names}
