"""The results of a run and their JSON format."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec import Struct, field

from bench.machine_info import SyncFloor
from bench.stats import NOISY, Ratio, median, ratio_of_medians, spread

FORMAT = 2
OURS = "raftcoord"

Scope = Literal["full", "manual", "tiny"]
"""How much a part measures: everything, what the manual shows, or everything with tiny sizes."""


class Sample(Struct, frozen=True, omit_defaults=True):
    """One measurement.

    Attributes:
        value: in the unit of its figure.
        p50, p99, longest: latency of an operation in milliseconds.
        cpu: processor time of all nodes per operation, in microseconds.
        generator: share of one core that the load generator used.
        refused: share of requests rejected as overloaded.
        of_capacity: the value as a share of the capacity, which was measured directly before.
        handovers: grants of a contended lock per second that went to another caller than the last.
        longest_wait: longest wait for that lock, in milliseconds.
        keepalive_p99: latency of lease renewals beside the load, in milliseconds.
        lost_kept, lost_new: lost leases of holders on a kept connection, and on new connections.
        elections: number of Raft terms that began.
        others: share of all processors that unrelated processes used.
        round: number of its round, from 0; None if the file does not record it.
    """

    value: float
    p50: float | None = None
    p99: float | None = None
    longest: float | None = None
    cpu: float | None = None
    generator: float | None = None
    refused: float | None = None
    of_capacity: float | None = None
    handovers: float | None = None
    longest_wait: float | None = None
    keepalive_p99: float | None = None
    lost_kept: int | None = None
    lost_new: int | None = None
    elections: int | None = None
    others: float = 0.0
    round: int | None = None
    errors: dict[str, int] = field(default_factory=dict)


class Figure(Struct, frozen=True):
    """The samples of one system in one case."""

    scenario: str
    case: str
    system: str
    unit: str
    more_is_better: bool
    samples: list[Sample]

    @property
    def values(self) -> list[float]:
        return [sample.value for sample in self.samples]

    @property
    def value(self) -> float:
        return median(self.values)

    @property
    def spread(self) -> float:
        """Return (largest - smallest) / median."""
        return spread(self.values)

    @property
    def noisy(self) -> bool:
        """Return whether the samples differ too much for a reliable median."""
        return self.spread > NOISY

    @property
    def errors(self) -> dict[str, int]:
        found: dict[str, int] = {}
        for sample in self.samples:
            for reason, times in sample.errors.items():
                found[reason] = found.get(reason, 0) + times
        return found

    def typical(self, what: str) -> float | None:
        """Return the median of a field of the samples, or None if a sample lacks it."""
        values = [getattr(sample, what) for sample in self.samples]
        return median(values) if None not in values else None

    def worst(self, what: str) -> float | None:
        """Return the largest value of a field of the samples, or None if a sample lacks it."""
        values = [getattr(sample, what) for sample in self.samples]
        return max(values) if None not in values else None


class PartTable(Struct, frozen=True):
    """A table of a part.

    Attributes:
        words: number of leading columns that hold text.
        is_published: whether a page shows it too, and not only the terminal.
    """

    title: str
    heads: list[str]
    rows: list[list[str]]
    words: int
    is_published: bool = True


class Part(Struct, frozen=True):
    """The results of one benchmark of `bench.parts`.

    Attributes:
        checks: each check for a regression or a wrong result → whether it has passed.
        headlines: label of a row in the README → raftcoord's figure and the other system's.
    """

    tables: list[PartTable]
    checks: dict[str, bool]
    headlines: dict[str, tuple[Figure, Figure]] = field(default_factory=dict)


class Results(Struct, kw_only=True):
    """Results of one run.

    Attributes:
        took: duration in seconds.
        window: seconds of each measurement; 0 if the file does not record it.
        spent: seconds per scenario or part.
        titles: description of each scenario.
        skipped: reason for each skipped system or scenario.
        failed: reason for each failed case or part.
        idle: share of one core that each system uses without load.
        stages: microseconds per lock+unlock, by node and part.
        parts: results of the benchmarks of `bench.parts`, by name.
    """

    format: int = FORMAT
    command: str
    started: str
    took: float = 0.0
    window: float = 0.0
    spent: dict[str, float] = field(default_factory=dict)
    surroundings: dict[str, Any]
    busy_before: float
    floor: SyncFloor
    versions: dict[str, str] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)
    idle: dict[str, float] = field(default_factory=dict)
    titles: dict[str, str] = field(default_factory=dict)
    figures: list[Figure] = field(default_factory=list)
    stages: dict[str, dict[str, float]] = field(default_factory=dict)
    parts: dict[str, Part] = field(default_factory=dict)

    def add(self, figure: Figure, sample: Sample) -> None:
        """Add a sample to its figure, and the figure to the results if it is new."""
        known = self.find(figure.scenario, figure.case, figure.system)
        if known is None:
            self.figures.append(figure)
            known = figure
        known.samples.append(sample)

    def find(self, scenario: str, case: str, system: str) -> Figure | None:
        """Return the matching figure, if any."""
        names = (scenario, case, system)
        return next((f for f in self.figures if (f.scenario, f.case, f.system) == names), None)

    def cases(self, scenario: str) -> Iterator[tuple[str, list[Figure]]]:
        """Yield each case of a scenario with the figures of all systems, raftcoord first."""
        cases: dict[str, list[Figure]] = {}
        for figure in self.figures:
            if figure.scenario == scenario:
                cases.setdefault(figure.case, []).append(figure)
        yield from cases.items()

    @property
    def is_empty(self) -> bool:
        """Return whether nothing has been measured."""
        return not (self.figures or self.stages or self.parts)

    @property
    def others(self) -> float:
        """Return the share of all processors that other processes used, as a median of the samples.

        Without samples: the share in use before the run.
        """
        shares = [sample.others for figure in self.figures for sample in figure.samples]
        return median(shares) if shares else self.busy_before

    @property
    def errors(self) -> dict[str, int]:
        """Return the count of each error of the run."""
        found = {f"{where}: {why}": 1 for where, why in self.failed.items()}
        for figure in self.figures:
            for reason, times in figure.errors.items():
                found[f"{figure.system}, {figure.scenario}, {figure.case}: {reason}"] = times
        for name, part in self.parts.items():
            failed = [check for check, has_passed in part.checks.items() if not has_passed]
            found |= {f"{name}: failed to confirm that {check}": 1 for check in failed}
        return found


def pairs(first: Figure, second: Figure) -> list[tuple[Sample, Sample]]:
    """Return the samples of the rounds in which both figures were measured."""
    left, right = (
        {at if one.round is None else one.round: one for at, one in enumerate(figure.samples)}
        for figure in (first, second)
    )
    return [(sample, right[number]) for number, sample in left.items() if number in right]


def ratio(ours: Figure, theirs: Figure) -> Ratio | None:
    """Return our median divided by theirs, whatever the unit; None if they cannot be compared."""
    values = [(mine.value, other.value) for mine, other in pairs(ours, theirs)]
    return ratio_of_medians(ours.value, theirs.value, values)


def write(results: Results, file: Path) -> None:
    """Write the results as JSON. An interruption leaves the file's earlier content intact."""
    text = msgspec.json.format(msgspec.json.encode(results), indent=1)
    if file.exists() and not file.is_file():  # a rename would replace a pipe or /dev/stdout
        file.write_bytes(text + b"\n")
        return
    file = file.resolve()
    unfinished = file.with_name(f"{file.name}.new")
    unfinished.write_bytes(text + b"\n")
    unfinished.replace(file)


def read(file: Path) -> Results:
    """Read results. Raise ValueError if the file has another format."""
    try:
        found = msgspec.json.decode(file.read_bytes(), type=Results)
    except msgspec.DecodeError as error:
        raise ValueError(f"{file} is not a result of `python3 -m bench --json`: {error}") from error
    if found.format != FORMAT:
        raise ValueError(f"{file} has format {found.format}, and this bench reads {FORMAT}")
    return found
