"""Statistics for comparisons: medians, percentiles, spreads and ratios of pairs."""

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


@dataclass(frozen=True)
class Ratio:
    """Median and range of the ratios between two systems, measured in back-to-back pairs."""

    median: float
    low: float
    high: float


def ratio_of_pairs(ours: Sequence[float], theirs: Sequence[float]) -> Ratio | None:
    """Return the median and range of ours / theirs, or None if there is no valid pair."""
    ratios = [mine / other for mine, other in zip(ours, theirs, strict=False) if other > 0]
    return Ratio(median(ratios), min(ratios), max(ratios)) if ratios else None
