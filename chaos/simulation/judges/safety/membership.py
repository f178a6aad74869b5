"""Every member uses the configuration from its log or snapshot.

Source: Ongaro's dissertation, §4.1: a server uses the latest configuration in its log.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation

SAFETY = "state machine safety"


class Membership(Observer):
    """Comparison of each member's configuration with the log, at its applied index."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs

    def tick(self, time: float, world: Any) -> None:
        applied = [
            (at[0], self._logs.configurations[at])
            for at in sorted(self._logs.configurations)
            if self._logs.is_applied(*at)
        ]
        for name, host in world.members.items():
            if host.node is None:
                continue
            core = host.node.core
            index, mine = next(
                (known for known in reversed(applied) if known[0] <= core.applied), (0, None)
            )
            held = core.history.at(core.applied)
            if mine is not None and held != mine:
                text = (
                    f"{name} has applied entry {core.applied} and uses {format_members(held)};"
                    f" entry {index} says {format_members(mine)}"
                )
                raise Violation(SAFETY, text)


def format_members(configuration: Any) -> str:
    """Format a configuration as a list of name#incarnation."""
    return ", ".join(
        f"{name}#{member.incarnation:x}{'' if member.voter else ' (learner)'}"
        for name, member in configuration.members.items()
    )
