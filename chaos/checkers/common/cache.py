"""Cache for values that several checkers derive from the same history."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import wraps
from typing import TypeVar

from chaos.history import History

T = TypeVar("T")


def per_history(compute: Callable[[History], T]) -> Callable[[History], T]:
    """Cache the result for the most recent history while it lives. Callers must not mutate it."""
    cache: list[tuple[weakref.ref[History], T]] = []

    @wraps(compute)
    def cached(history: History) -> T:
        if cache and cache[0][0]() is history:
            return cache[0][1]
        result = compute(history)
        cache[:] = [(weakref.ref(history, lambda _: cache.clear()), result)]
        return result

    return cached
