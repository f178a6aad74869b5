"""The workers' logs of their rounds.

A round's times enclose its whole transaction. A round that waits for the fence, or that the fence
rejects, thus counts as polling. All processes read the machine's one monotonic clock.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class Logged(NamedTuple):
    """One round. `worker` is the id of its process."""

    began: float
    ended: float
    key: int
    worker: int
    has_failed: bool

    def line(self) -> bytes:
        """Return its line in the log."""
        return b"%f %f %d %d %d\n" % self


def read(log: Path) -> list[Logged]:
    """Return the rounds that have ended."""
    *lines, _unfinished = log.read_text("ascii").split("\n")
    return [
        Logged(float(began), float(ended), int(key), int(worker), has_failed == "1")
        for began, ended, key, worker, has_failed in map(str.split, lines)
    ]


class Moves(NamedTuple):
    """What the rounds show of the keys' changes of worker.

    Attributes:
        moves: rounds whose key was last polled by another worker.
        overlaps: rounds that began while another worker was polling their key.
    """

    moves: int
    overlaps: int


def moves_in(rounds: Iterable[Logged]) -> Moves:
    """Count the moves and the overlaps."""
    moves = overlaps = 0
    last_worker: dict[int, int] = {}
    ends: defaultdict[int, dict[int, float]] = defaultdict(dict)
    for each in sorted(rounds):
        moves += last_worker.get(each.key, each.worker) != each.worker
        last_worker[each.key] = each.worker
        by_worker = ends[each.key]
        overlaps += any(end > each.began for it, end in by_worker.items() if it != each.worker)
        by_worker[each.worker] = each.ended
    return Moves(moves=moves, overlaps=overlaps)
