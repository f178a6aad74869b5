"""The renewals that members have applied.

The state does not show them all: a renewal moves no deadline while cluster time stands still.
"""

from __future__ import annotations

from chaos.simulation.observer import AppliedEntry, Observer
from raftcoord.commands import KeepAlive


class Renewals(Observer):
    """Record of each session's renewals.

    Attributes:
        last_index: (member, session) → index of the last entry with a renewal that it has applied.
    """

    def __init__(self) -> None:
        self.last_index: dict[tuple[str, int | str], int] = {}

    def applied(self, entry: AppliedEntry) -> None:
        for single in entry.result.each() if b"keepalive" in entry.payload else ():
            if single.envelope is not None and isinstance(single.envelope.command, KeepAlive):
                for session in single.envelope.command.ids:
                    self.last_index[entry.member, session] = entry.index
