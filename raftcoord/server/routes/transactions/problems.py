"""The problems of unfinished transactions, by which a list marks and selects them.

They come from the survey that health and the metrics use, so all three agree. A list that judged
each run by itself could not tell an unattended run from one that waits behind a backlog, and would
need 50 pages to find one overdue run among 100,000.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Literal

from raftcoord.machine.transactions.listing import MAX_SCANNED
from raftcoord.machine.transactions.views import TransactionView
from raftcoord.server.operations.health.backlog import STILL_WORKING, Backlog
from raftcoord.shared.results import TransactionProblem

Wanted = Literal[TransactionProblem, "any"]
"""Filter of a list."""
_STALLS: tuple[TransactionProblem, ...] = ("overdue", "unattended")


class Problems:
    """The problems that one survey has found."""

    def __init__(self, backlog: Backlog) -> None:
        self._ids: dict[TransactionProblem, Sequence[int]] = {
            "failing": backlog.failures.ids,
            "overdue": backlog.runs.overdue.ids,
            "unattended": backlog.runs.unattended.ids,
        }
        self._has_uncertain_runs = backlog.runs.uncertain > 0

    def is_incomplete(self, wanted: Wanted | None) -> bool:
        """Return whether a list may lack runs, or without a filter, some of their problems."""
        return self._has_uncertain_runs and wanted != "failing"

    def candidates(self, wanted: Wanted, after: int | None) -> list[int]:
        """Return the next ids that had a problem, sorted, and more of them than a page scans."""
        found: set[int] = set()
        for problem, ids in self._ids.items():
            if wanted in (problem, "any"):
                start = bisect_right(ids, after or 0)
                found.update(ids[start : start + MAX_SCANNED + 1])
        return sorted(found)

    def of(self, view: TransactionView) -> list[TransactionProblem]:
        """Return the problems of a transaction, which may have advanced since the survey."""
        found: list[TransactionProblem] = ["failing"] if _is_failing(view) else []
        if view.undoing or view.state in ("open", "committed"):
            found += [problem for problem in _STALLS if _contains(self._ids[problem], view.id)]
        return found

    def matches(self, wanted: Wanted, view: TransactionView) -> bool:
        """Return whether a transaction passes a filter."""
        found = self.of(view)
        return bool(found) if wanted == "any" else wanted in found


def _is_failing(view: TransactionView) -> bool:
    """Return whether the last attempt of a participant that has its turn has failed."""
    for participant in view.participants.values():
        callback = participant.callback
        if callback is None:
            if participant.failure is not None:
                return True
        elif callback.active and callback.attempts and callback.error not in STILL_WORKING:
            return True
    return False


def _contains(ids: Sequence[int], number: int) -> bool:
    at = bisect_left(ids, number)
    return at < len(ids) and ids[at] == number
