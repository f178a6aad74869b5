"""Checks and measures the cluster's recovery from each fault.

A fault is recorded as `begin` and `end` lines with its name as the role, a kill as `kill` and
`recovered`. Its impact on clients is the time without an accepted write.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import pairwise

from chaos.checkers.common.responses import is_write
from chaos.checkers.violation import Violation
from chaos.history import FOREVER, SECOND, Fault, History, Operation

TIMEOUT_KEY = "patience"
"""Key in `History.run`: seconds within which the cluster must accept a write again."""
DEFAULT_TIMEOUT = 60.0
AFTERMATH = 5 * SECOND
"""Nanoseconds after a fault that are attributed to it, because delayed messages arrive then."""
ENDS = {"begin": "end", "kill": "recovered"}
"""The closing event for each event that starts a fault."""
CLIENT_PAUSE = "pause-client"
"""The fault during which clients neither renew their leases nor read their responses."""


@dataclass(frozen=True)
class Recovery:
    """A kill and the seconds until a later write was accepted; None if none was."""

    kill: Fault
    seconds: float | None


@dataclass(frozen=True)
class Window:
    """A fault and its impact on clients.

    Args:
        kind: fault name; `kill-leader`, `kill-follower` or `kill-all` for kills.
        begin: start in nanoseconds.
        end: end in nanoseconds, or the end of the history if none was recorded.
        seconds: time from `begin` until a later write was accepted; None if none was.
        gap: longest time without an accepted write, in seconds, from `begin` until 5 s after `end`
            or until the next fault.
        ended: whether the end was recorded.
    """

    kind: str
    begin: int
    end: int
    seconds: float | None
    gap: float
    nodes: tuple[str, ...] = ()
    round: int = 0
    detail: str = ""
    ended: bool = True


class _Writes:
    """The accepted writes of a history."""

    def __init__(self, history: History) -> None:
        writes = [item for item in history.operations if item.ok and is_write(item.kind)]
        self.begins = [item.begin for item in writes]
        # earliest[i]: the earliest end among the writes from i on.
        self.earliest = [item.end for item in writes]
        self.ends = sorted(self.earliest)
        for at in range(len(writes) - 2, -1, -1):
            self.earliest[at] = min(self.earliest[at], self.earliest[at + 1])

    def next_after(self, moment: int) -> int | None:
        """Return the earliest response to a write invoked after `moment`."""
        at = bisect_left(self.begins, moment)
        return self.earliest[at] if at < len(self.begins) else None

    def longest_gap(self, begin: int, end: int) -> int:
        """Return the longest time without an accepted write between `begin` and `end`."""
        inside = self.ends[bisect_left(self.ends, begin) : bisect_right(self.ends, end)]
        moments = [begin, *inside, max(begin, end)]
        return max(b - a for a, b in pairwise(moments))


def recoveries(history: History) -> list[Recovery]:
    """Return the recovery from each kill, in order."""
    writes = _Writes(history)
    kills = [fault for fault in history.faults if fault.what == "kill"]
    return [Recovery(kill, _seconds(kill.at, writes.next_after(kill.at))) for kill in kills]


def windows(history: History) -> list[Window]:
    """Return the window of each fault, in order."""
    writes, last, last_attempt = _Writes(history), _last_moment(history), _last_attempt(history)
    found = []
    begins = sorted(item.at for item in history.faults if item.what in ENDS)
    for begin, end in _pairs(history.faults):
        over = max(begin.at, last) if end is None else end.at
        # Time after the start of the next fault is attributed to that fault.
        following = next((at for at in begins if at > over), over + AFTERMATH)
        until = min(over + AFTERMATH, following, max(last_attempt, begin.at))
        kind = f"kill-{begin.role}" if begin.what == "kill" else begin.role
        window = Window(
            kind,
            begin.at,
            over,
            _seconds(begin.at, writes.next_after(begin.at)),
            writes.longest_gap(begin.at, until) / SECOND,
            begin.nodes,
            begin.round,
            begin.detail,
            end is not None,
        )
        found.append(window)
    return found


def client_pauses(history: History) -> list[Window]:
    """Return the windows in which a client process was paused."""
    return [window for window in windows(history) if window.kind == CLIENT_PAUSE]


def _seconds(begin: int, end: int | None) -> float | None:
    return None if end is None else (end - begin) / SECOND


def _last_attempt(history: History) -> int:
    """Return the time of the last write attempt; a gap after the workload is no outage."""
    writes = [item for item in history.operations if is_write(item.kind)]
    return max(map(_moment, writes), default=_last_moment(history))


def _moment(item: Operation) -> int:
    return item.end if item.end != FOREVER else item.begin


def _last_moment(history: History) -> int:
    """Return the time of the last event in the history."""
    moments = map(_moment, history.operations)
    return max([*moments, *(fault.at for fault in history.faults)], default=0)


def _pairs(faults: Iterable[Fault]) -> Iterator[tuple[Fault, Fault | None]]:
    """Yield the start and end event of each fault, ordered by start."""
    ends: dict[int, Fault] = {}
    begun: list[Fault] = []
    for fault in faults:
        if fault.what in ENDS:
            begun.append(fault)
            continue
        for at, begin in enumerate(begun):
            same = (begin.round, begin.role) == (fault.round, fault.role)
            if at not in ends and same and ENDS[begin.what] == fault.what:
                ends[at] = fault
                break
    for at, begin in enumerate(begun):
        yield begin, ends.get(at)


def check(history: History) -> Iterator[Violation]:
    """Check that the cluster accepts writes and its nodes return after every fault.

    The recovery timeout runs from the start of a fault that spares a majority, and otherwise from
    its end. A timeout beyond the end of the history is not checked.
    """
    for fault in history.faults:
        if fault.what == "no-recovery":
            text = f"round {fault.round}: {fault.detail}"
            before = [item for item in history.faults if item.round == fault.round]
            yield Violation("no recovery", text, faults=tuple(before[-6:]))
    yield from _not_in_time(history)


def _not_in_time(history: History) -> Iterator[Violation]:
    writes = _Writes(history)
    last_attempt = max(
        (item.begin for item in history.operations if is_write(item.kind)), default=0
    )
    timeout = float(history.run.get(TIMEOUT_KEY, DEFAULT_TIMEOUT))
    for begin, end in _pairs(history.faults):
        if begin.what != "begin":
            continue
        minority = 0 < len(begin.nodes) <= (len(history.nodes) - 1) // 2
        if not minority and end is None:
            continue
        since = begin if minority or end is None else end
        accepted = writes.next_after(since.at)
        until = since.at + int(timeout * SECOND)
        if (accepted is None or accepted > until) and last_attempt > until:
            text = (
                f"no write was accepted within {timeout:g} s of the {since.what} of"
                f" {begin.role}, which hit {', '.join(begin.nodes) or 'the links'}"
            )
            shown = (begin,) if end is None else (begin, end)
            yield Violation("no recovery", text, faults=shown)
