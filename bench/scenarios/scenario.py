"""Base types of scenarios."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field

from bench.report.results import Sample
from bench.systems.nodes import System

Measure = Callable[[System, int], Sample]
"""Function that takes one sample, given the system and the repetition number."""


@dataclass(frozen=True)
class Plan:
    """Durations and sizes of a run.

    Attributes:
        seconds: length of each measurement window.
        repeat: largest number of rounds.
        minutes: time after which no measurement starts.
        kills: leader failures per system.
        locks: held locks in the restart and backup scenarios.
        keys: stored keys in the larger cluster of `many_keys`; the smaller has a tenth.
    """

    seconds: float = 1.0
    repeat: int = 5
    minutes: float = 10.0
    kills: int = 5
    locks: int = 1_000_000
    sessions: int = 10_000
    watchers: int = 1_000
    keys: int = 200_000

    @property
    def warmup(self) -> float:
        """Return the seconds of warm-up before a window."""
        return min(0.5, self.seconds / 4)


@dataclass(frozen=True)
class Case:
    """One case of a scenario.

    Attributes:
        measures: the measuring function for each system.
        libraries: the measuring function for each library that needs no nodes.
        times: repetitions, if the scenario runs outside the rounds.
    """

    label: str
    measures: Mapping[str, Measure] = field(default_factory=dict)
    libraries: Mapping[str, Callable[[], Sample]] = field(default_factory=dict)
    times: int = 1


class Scenario(ABC):
    """A group of related measurements.

    Attributes:
        name: the name for `--only`.
        title: a one-line description.
        unit: the unit of its values.
        repeats: whether it runs in each round. Other scenarios run once, after the rounds.
        fills: whether it leaves many locks held. Such scenarios run last and have time reserved.
    """

    name: str
    title: str
    unit: str
    more_is_better = True
    repeats = True
    fills = False

    def own_systems(self) -> list[System]:
        """Return the running clusters that the scenario has started for itself."""
        return []

    @abstractmethod
    def cases(self, plan: Plan) -> Iterator[Case]:
        """Yield the cases in table order."""

    def close(self) -> None:  # noqa: B027 (most scenarios have nothing to do)
        """Stop the clusters that the cases share. Only for scenarios outside the rounds."""


class Selected(Scenario):
    """A scenario with only some of its cases.

    Args:
        labels: labels of the cases to keep; None for all.
    """

    def __init__(self, scenario: Scenario, labels: Collection[str] | None) -> None:
        self.name, self.title, self.unit = scenario.name, scenario.title, scenario.unit
        self.more_is_better, self.repeats = scenario.more_is_better, scenario.repeats
        self.fills = scenario.fills
        self._scenario = scenario
        self._labels = labels

    def own_systems(self) -> list[System]:
        return self._scenario.own_systems()

    def cases(self, plan: Plan) -> Iterator[Case]:
        for case in self._scenario.cases(plan):
            if self._labels is None or case.label in self._labels:
                yield case

    def close(self) -> None:
        self._scenario.close()
