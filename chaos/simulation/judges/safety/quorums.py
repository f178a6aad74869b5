"""Quorum queries over the durable journals of all members.

Journals of earlier processes are kept too: an acknowledgement was correct even if a wipe or
corruption later destroyed the data.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from chaos.simulation.judges.safety.durable_journal import DurableJournal
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.observer import Observer
from raftcoord.consensus.rules.membership import Configuration

PROCESSES_KEPT = 4
"""Number of processes per member for which journals are kept."""
ENTRIES_KEPT = 256
"""Number of entries kept before the newest applied one; older ones are never queried."""


class DurableJournals(Observer):
    """The durable journals of all members. Call `refresh` before a query."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs
        self._world: Any = None
        self._all: dict[str, deque[DurableJournal]] = {}
        self._running: dict[str, DurableJournal] = {}
        self._newest = (0, 0)
        self._known = 0
        self._ahead = False
        self._forgotten = 0

    def began(self, world: Any) -> None:
        self._world = world

    def started(self, time: float, member: str, life: int) -> None:
        durable = self._running[member] = DurableJournal(self._world.hosts[member].disk)
        self._all.setdefault(member, deque(maxlen=PROCESSES_KEPT)).appendleft(durable)

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        if operation in ("sync", "sync_dir"):
            durable = self._running.get(member)
            if durable is not None:
                durable.changed(operation)

    def fault(self, time: float, name: str, detail: str) -> None:
        """Read the durable records before the fault can corrupt them."""
        self.refresh()

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        """Read the process's journal once more; a power cut may have persisted more records."""
        durable = self._running.pop(member, None)
        if durable is not None:
            durable.changed("sync_dir")
            durable.refresh()

    def refresh(self) -> bool:
        """Read newly durable records. Return whether any journal exists."""
        for durable in self._running.values():
            durable.refresh()
        return bool(self._all)

    def lacking(self, index: int, holds: Callable[[DurableJournal], bool]) -> str | None:
        """Return None if a majority satisfies `holds`; otherwise describe the minority that does.

        Args:
            index: log index that determines which configurations may apply.
        """
        lacking = None
        for configuration in self._possible(index):
            have = self._holders(configuration, holds)
            if 2 * len(have) > len(configuration.voters):
                return None
            lacking = f"{sorted(have)} of the voters {sorted(configuration.voters)}"
        return lacking

    def _possible(self, index: int) -> list[Configuration]:
        """Return the last applied configuration and all later ones (Ongaro's dissertation,
        §4.1)."""
        known = self._logs.configurations
        newest = self._newest
        if len(known) != self._known or self._ahead:
            self._known = len(known)
            applied = [at for at in known if at[0] <= index and self._logs.is_applied(*at)]
            newest = self._newest = max(applied, default=(0, 0))
            self._ahead = any(at[0] > newest[0] for at in known)
        if not self._ahead:
            return [known[newest]] if newest in known else []
        return [known[at] for at in known if at == newest or at[0] > newest[0]]

    def _holders(
        self, configuration: Configuration, holds: Callable[[DurableJournal], bool]
    ) -> set[str]:
        return {
            name
            for name, member in configuration.members.items()
            if member.voter
            and any(
                # The incarnation is unknown if even the header is unreadable.
                durable.incarnation in (member.incarnation, None) and holds(durable)
                for durable in self._all.get(name, ())
            )
        }

    def former(self, member: str) -> list[DurableJournal]:
        """Return the journals of a member's processes, newest first."""
        return list(self._all.get(member, ()))

    def passed(self, index: int) -> None:
        """Note that all entries up to `index` have been checked."""
        if index - self._forgotten > 2 * ENTRIES_KEPT:
            self._forgotten = index - ENTRIES_KEPT
            for journals in self._all.values():
                for durable in journals:
                    durable.forget(self._forgotten)
