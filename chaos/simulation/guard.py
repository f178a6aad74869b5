"""Observers as the world tells them: what one raises ends the run, and touches nothing else."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from chaos.simulation.observer import OBSERVED, Observer
from chaos.simulation.violation import Violation


class Guard(Observer):
    """Fan-out to several observers that intercepts their exceptions.

    Observers are called from inside server code, which must never see or handle their exceptions.

    Args:
        fail: called with a violation.
        bug: called with any other exception.
    """

    def __init__(
        self,
        observers: Sequence[Observer],
        fail: Callable[[Violation], None],
        bug: Callable[[BaseException], None],
    ) -> None:
        for name in OBSERVED:
            heard = tuple(
                getattr(item, name)
                for item in observers
                if getattr(type(item), name) is not getattr(Observer, name)
            )
            if heard:
                setattr(self, name, _guarded(heard, fail, bug))


def _guarded(
    methods: tuple[Callable[..., None], ...],
    fail: Callable[[Violation], None],
    bug: Callable[[BaseException], None],
) -> Callable[..., None]:
    def guarded(*arguments: Any) -> None:
        for tell in methods:
            try:
                tell(*arguments)
            except Violation as violation:
                fail(violation)
            except Exception as error:  # noqa: BLE001 - it is raised where the run ends
                bug(error)

    return guarded
