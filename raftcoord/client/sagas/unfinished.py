"""The unfinished runs of one saga, as a worker knows them from lists.

A worker lists its runs only for `once=True`, and while the cluster does not serve its claims.

Only a full list shows that a run has timed out, or that an operator wants it retried. But during an
outage of a step's service, thousands of runs wait, and listing them each second would double the
cost of every other run. So a worker lists a bounded number of runs per second on average. In
between, it asks only for new ones, and computes when the others are due.
"""

import math
from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote, urlencode

from raftcoord.client.runtime.clock import now
from raftcoord.client.sagas.backoff import Backoff
from raftcoord.client.transactions import has_reached
from raftcoord.client.transport.cluster import ClusterConnection

LISTED_PER_SECOND: Final = 500
"""Runs. Listing them takes about 35 ms of processor time, in the worker and the leader together."""

Views = dict[int, dict[str, Any]]


@dataclass(slots=True)
class Run:
    """One run, as of its last list or attempt.

    Attributes:
        due: time of its next attempt, by `now`; infinite once it is finished.
    """

    backoff: Backoff
    view: dict[str, Any]
    due: float = 0.0

    def update(self, view: dict[str, Any]) -> None:
        self.view = view
        is_finished = has_reached(view, "finished")
        self.due = math.inf if is_finished else now() + self.backoff.remaining(view)


class Unfinished:
    """The runs whose keys have a prefix.

    Attributes:
        runs: by transaction id.
    """

    def __init__(self, prefix: str, new_backoff: Callable[[], Backoff]) -> None:
        self.runs: dict[int, Run] = {}
        self._prefix = prefix
        self._new_backoff = new_backoff
        self._listed_at = -math.inf
        self._last_id = 0

    def needs_full_list(self) -> bool:
        """Return whether the next search must list all runs, and not only the new ones."""
        seconds = len(self.runs) / LISTED_PER_SECOND
        return seconds <= 1 or now() >= self._listed_at + seconds

    async def fetch(self, connection: ClusterConnection, *, is_full: bool) -> Views:
        """Return all unfinished runs, or the open ones that have begun since the last search."""
        views = {}
        for state in ("open", "undoing", "committed") if is_full else ("open",):
            query = {
                "state": state,
                "prefix": self._prefix,
                "after": 0 if is_full else self._last_id,
            }
            while query["after"] is not None:
                target = f"/v1/transactions?{urlencode(query, quote_via=quote)}"
                page = (await connection.request("GET", target)).value
                views.update({view["id"]: view for view in page["transactions"]})
                query["after"] = page["next"]
        return {number: view for number, view in views.items() if view.get("ask") == "in_order"}

    def merge(self, views: Views, running: Container[int], *, is_full: bool) -> None:
        """Take over the result of `fetch`. The jobs of the `running` runs update those."""
        known = self.runs
        if is_full:
            self.runs = {}
            self._listed_at = now()
        else:
            self.runs = {number: run for number, run in known.items() if run.due < math.inf}
        for number, view in views.items():
            run = self.runs[number] = known.get(number) or Run(self._new_backoff(), view)
            if number not in running:
                run.update(view)
        self._last_id = max(views, default=0 if is_full else self._last_id)
