"""Comparison of the checkout with another revision: `python3 -m bench --versus REVISION`.

Both run as three-node clusters at the same time, and one load generator measures them alternately.
Only the `raftcoord` package differs, including its Python client. On a shared virtual machine, two
clusters with the same code differed by up to 10 % in processor time and 22 % in cycles per second,
as medians of 8 to 12 pairs. Do not trust smaller differences from one run.
"""

from __future__ import annotations

import subprocess
import sys
import tarfile
from collections.abc import Iterator, Sequence
from io import BytesIO
from pathlib import Path

from msgspec import structs

from bench.errors import BenchError
from bench.machine_info import BUSY
from bench.report.results import OURS, Figure, Results, Sample, pairs
from bench.report.tables import Grid, compare, number
from bench.runner import Say, describe_run, run
from bench.scenarios import Case, Plan, Scenario, Selected
from bench.systems import KINDS
from bench.systems.nodes import System
from bench.systems.raftcoord import Raftcoord
from cluster.environment import ROOT

CASES = {
    "locks": {"leader, 1", "leader, 64", "follower, 64"},
    "clients": {"64", "64 threads"},
    "transactions": {"leader, 64"},
    "reads": {"linearizable, leader"},
}
"""Scenarios of a run without `--only`, and the cases that are measured in each of them."""


class _OnlyOurs(Selected):
    """The selected cases that measure raftcoord's nodes, without those of libraries."""

    def cases(self, plan: Plan) -> Iterator[Case]:
        for case in super().cases(plan):
            if OURS in case.measures:
                yield Case(case.label, {OURS: case.measures[OURS]}, times=case.times)


def commit_of(revision: str) -> str:
    """Return the short hash of a revision. Raises BenchError if git does not know it."""
    return _git("rev-parse", "--verify", "--short", f"{revision}^{{commit}}").decode().strip()


def extract(commit: str, folder: Path) -> Path:
    """Return a new folder with the `raftcoord` package of a commit and the checkout's bench.

    Raises BenchError if the commit has no such package, or if Python would import another one.
    """
    source = folder / "source"
    with tarfile.open(fileobj=BytesIO(_git("archive", commit, "raftcoord"))) as archive:
        archive.extractall(source, filter="data")
    for package in ("bench", "cluster"):
        (source / package).symlink_to(ROOT / package, target_is_directory=True)
    # The bench imports `raftcoord.shared`, which 0.8.0 lacks. The code of 0.8.0 never uses it.
    shared = source / "raftcoord" / "shared"
    if not shared.exists():
        shared.symlink_to(ROOT / "raftcoord" / "shared", target_is_directory=True)
    check_import(source)
    return source


def _git(*arguments: str) -> bytes:
    try:
        done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)
    except FileNotFoundError as error:
        raise BenchError("--versus needs git, which is not installed") from error
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip()
        raise BenchError(f"git {' '.join(arguments)} failed: {reason}")
    return done.stdout


def check_import(source: Path) -> None:
    """Raise BenchError if a Python process that starts in `source` runs another raftcoord."""
    command = [sys.executable, "-c", "import raftcoord; print(raftcoord.__file__)"]
    imported = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
    expected = source / "raftcoord" / "__init__.py"
    if Path(imported.stdout.strip()) != expected:
        found = imported.stdout.strip() or imported.stderr.strip()[-300:]
        raise BenchError(f"Python imports {found} instead of {expected}; unset PYTHONSAFEPATH")


def versus(
    commit: str, plan: Plan, scenarios: Sequence[Scenario], folder: Path, say: Say
) -> Results:
    """Measure the checkout and a commit, which is the label of its figures in the results.

    Raises BenchError if the commit cannot be extracted or a cluster does not start.
    """
    check_import(ROOT)
    source = extract(commit, folder)
    selected = [_OnlyOurs(scenario, CASES.get(scenario.name)) for scenario in scenarios]
    results = describe_run(selected, folder)
    systems: dict[str, System] = {
        commit: Raftcoord(folder / "commit", source=source),
        OURS: KINDS[OURS](folder / "checkout"),
    }
    run(results, plan, selected, systems, say)
    return results


def comparison(results: Results, commit: str) -> Grid:
    """Return two rows for each case, throughput or time, and processor time of all nodes.

    A row has both medians, the checkout's divided by the commit's, and the range of that ratio over
    the pairs. Pairs during which other processes were busy are left out, unless there are no
    others.
    """
    rows = []
    for scenario in results.titles:
        for case, figures in results.cases(scenario):
            sides = {figure.system: figure for figure in figures}
            if len(sides) == 2 and pairs(*figures):
                old, new = _quiet(sides[commit], sides[OURS])
                remark = " (errors)" if old.errors or new.errors else ""
                used = f"{len(new.samples)} of {len(sides[OURS].samples)}"
                name = f"{scenario}: {case}{remark}"
                rows.append([name, new.unit, *_cells(old, new), used])
                before, after = _processor_time(old), _processor_time(new)
                if any(before.values) and any(after.values):
                    rows.append(["", before.unit, *_cells(before, after), used])
    return Grid(["case", "unit", commit, "checkout", "ratio", "range", "change", "pairs"], rows)


def _quiet(old: Figure, new: Figure) -> tuple[Figure, Figure]:
    """Return both with only the pairs that saw little other work; with all if there are none."""
    every = pairs(old, new)
    kept = [pair for pair in every if max(sample.others for sample in pair) <= BUSY] or every
    before, after = ([pair[side] for pair in kept] for side in (0, 1))
    return structs.replace(old, samples=before), structs.replace(new, samples=after)


def _processor_time(figure: Figure) -> Figure:
    """Return the figure of the processor time that all nodes took for each operation."""
    samples = [Sample(sample.cpu or 0.0) for sample in figure.samples]
    return structs.replace(figure, unit="CPU µs", more_is_better=False, samples=samples)


def _cells(old: Figure, new: Figure) -> list[str]:
    return [number(old.value), number(new.value), *compare(new, old)]
