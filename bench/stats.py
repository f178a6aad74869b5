"""Statistics for comparisons: medians, percentiles, spreads and ratios."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

NOISY = 0.25
"""Spread above which a figure is marked as noisy: the machine was busy or the run too short."""


def median(values: Sequence[float]) -> float:
    """Return the median. Raise ValueError if there are no values."""
    if not values:
        raise ValueError("no values")
    ordered = sorted(values)
    half = len(ordered) // 2
    return ordered[half] if len(ordered) % 2 else (ordered[half - 1] + ordered[half]) / 2


def percentile(ordered: Sequence[float], share: float) -> float:
    """Return the nearest-rank percentile of sorted values, for 0 < share ≤ 1.

    The result is always one of the values. Raises ValueError if there are none.
    """
    if not ordered:
        raise ValueError("no values")
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def spread(values: Sequence[float]) -> float:
    """Return (largest - smallest) / median; 0 for a single value."""
    middle = median(values)
    return (max(values) - min(values)) / middle if middle else 0.0


def rounded(value: float) -> float:
    """Round a value as the reports show it: to two significant digits."""
    return float(f"{value:.2g}")


@dataclass(frozen=True)
class Ratio:
    """The quotient of two medians, and the range of the quotients in the single rounds.

    Attributes:
        value: the quotient of the exact medians. That of the rounded ones can be a tenth off.
        low, high: the ends of the range, which always includes `value`.
        pairs: number of rounds in which both sides were measured.
    """

    value: float
    low: float
    high: float
    pairs: int

    @property
    def is_clear(self) -> bool:
        """Return whether there are several pairs, and their rounded range excludes 1."""
        return self.pairs > 1 and not rounded(self.low) <= 1 <= rounded(self.high)


def ratio_of_medians(
    ours: float, theirs: float, pairs: Sequence[tuple[float, float]]
) -> Ratio | None:
    """Return ours / theirs with the range of the pairs, or None if nothing can be divided."""
    quotients = [mine / other for mine, other in pairs if other > 0]
    if not quotients or theirs <= 0:
        return None
    value = ours / theirs
    # A round that only one side has can move the value out of the pairs' range.
    return Ratio(value, min(value, *quotients), max(value, *quotients), len(quotients))
