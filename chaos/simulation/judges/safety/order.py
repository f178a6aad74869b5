"""Cluster time never decreases in the log, and no response is older than the grant that it reports.

A history shows either violation only by a further coincidence, so this judge checks them where they
arise.
"""

from __future__ import annotations

from chaos.history import Result
from chaos.simulation.judges.base import ANSWERS, LEASES, Judge
from chaos.simulation.judges.models.model import Entry
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.violation import Violation


class Order(Judge):
    """Check of the entries' timestamps, and of the revisions in responses to acquires."""

    def __init__(self) -> None:
        self._index = self._stamp = 0
        self._granted_at: dict[int, int] = {}  # token → revision

    def applied(self, entry: AppliedEntry) -> None:
        index, stamp = entry.index, entry.stamp
        if index <= self._index or not stamp:  # only entries with a command have a timestamp
            return
        if stamp < self._stamp:
            text = f"entry {index} is stamped {self._stamp - stamp} ms before entry {self._index}"
            raise Violation(LEASES, text)
        self._index, self._stamp = index, stamp

    def read(self, entry: Entry) -> None:
        """Record the revision of each grant."""
        for event in entry.events:
            if event.kind == "lock.granted":
                self._granted_at[event.data.reply.token] = entry.revision

    def completed(self, time: float, line: Result) -> None:
        if line.outcome != "ok" or line.revision is None or "holder" not in line.answer:
            return
        token = line.answer.get("token", 0)
        if line.revision < (granted := self._granted_at.get(token, 0)):
            text = f"{line.id} reports token {token} at revision {line.revision}"
            raise Violation(ANSWERS, f"{text}, but it was granted at revision {granted}")
