"""The delay after a failure that a process could not report, as in an outage.

The nodes schedule every other retry. They know nothing of such a failure, and would let the process
repeat the function at once. The delay holds back only the process that has seen the failure.
"""

from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now

MIN_BACKOFF: Final = 1.0
MAX_BACKOFF: Final = 300.0
"""Seconds of the first and the longest delay, unless the run has its own options."""
MAX_DOUBLINGS: Final = 32
"""Enough to reach any longest delay. Without a limit, the power would overflow a float."""
MAX_REMEMBERED: Final = 1_024
"""Unreported failures that a worker, or a `Saga` for `run`, keeps. Also a `Saga`'s refusals."""

View = Mapping[str, Any]
"""A transaction as the HTTP API returns it."""


class _Delay(NamedTuple):
    interval: float
    end: float


class UnreportedFailures:
    """The delays of a saga's functions, by run, decision and participant."""

    def __init__(self) -> None:
        self._delays: OrderedDict[tuple[str, str | None, str], _Delay] = OrderedDict()

    def add(self, view: View, name: str) -> None:
        """Delay a participant's function, twice as long as after its last failure."""
        options = view.get("options", {})
        first = options.get("retry_interval", MIN_BACKOFF)
        longest = options.get("max_retry_interval", max(first, MAX_BACKOFF))
        if (last := self._delays.get(_key(view, name))) is not None:
            interval = min(2 * last.interval, longest)
        else:
            recorded = view["participants"][name].get("failure", {}).get("attempts", 0)
            interval = min(first * 2 ** min(recorded, MAX_DOUBLINGS), longest)
        end = now() + interval * jitter.uniform(0.75, 1.0)
        put_bounded(self._delays, _key(view, name), _Delay(interval, end))

    def discard(self, view: View, name: str) -> None:
        """Leave a function's delay to the nodes, because they have recorded its last failure."""
        self._delays.pop(_key(view, name), None)

    def remaining(self, view: View, name: str) -> float:
        """Return the seconds until this process may call a participant's function."""
        delay = self._delays.get(_key(view, name))
        return 0.0 if delay is None else max(delay.end - now(), 0.0)


def _key(view: View, name: str) -> tuple[str, str | None, str]:
    return view.get("uid", ""), view["decision"], name


def put_bounded(table: OrderedDict[Any, Any], key: object, value: object) -> None:
    """Store a value, and drop the oldest one above `MAX_REMEMBERED`."""
    table[key] = value
    if len(table) > MAX_REMEMBERED:
        table.popitem(last=False)
