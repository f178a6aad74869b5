"""Recovery times summarized by kind of fault."""

from __future__ import annotations

from dataclasses import dataclass
from statistics import median

from chaos.checkers.recovery import Window


@dataclass(frozen=True)
class Summary:
    """Recovery statistics of one kind of fault.

    Args:
        kind: name of the fault.
        count: number of injections.
        times: seconds to the next accepted write, ascending.
        without: number of injections with no later accepted write.
        gap: longest time without an accepted write during such a fault, in seconds.
    """

    kind: str
    count: int
    times: tuple[float, ...]
    without: int
    gap: float

    @property
    def median(self) -> float | None:
        return median(self.times) if self.times else None

    @property
    def longest(self) -> float | None:
        return self.times[-1] if self.times else None


def summaries(found: list[Window]) -> list[Summary]:
    """Summarize each kind, listing those without recovery first and then the slowest."""
    kinds: dict[str, list[Window]] = {}
    for window in found:
        kinds.setdefault(window.kind, []).append(window)
    known = [_summary(kind, of_kind) for kind, of_kind in kinds.items()]
    return sorted(known, key=lambda item: (-item.without, -(item.longest or 0), item.kind))


def _summary(kind: str, of_kind: list[Window]) -> Summary:
    times = sorted(window.seconds for window in of_kind if window.seconds is not None)
    gap = max(window.gap for window in of_kind)
    return Summary(kind, len(of_kind), tuple(times), len(of_kind) - len(times), gap)
