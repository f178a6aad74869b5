"""Command line of `python3 -m chaos simulate`."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from chaos import workloads
from chaos.inputs import reading
from chaos.simulation.outcome import Outcome, Step
from chaos.simulation.profiles import PROFILES, Profile, replace
from chaos.simulation.runner.pool import cores

if TYPE_CHECKING:
    from chaos.simulation.runner.campaign import Play, Run, Summary

USAGE = 64
INTERRUPTED = 130
Echo = Callable[[str], None]
SEEDS_ONLY_OPTIONS = {
    "results": "shrunk runs differ from their seed and are not recorded; omit it",
    "jobs": "shrinking runs in a single process; omit it",
    "trace": "for the trace hash of one seed give --seeds SEED",
    "schedule": "it uses the seed's own faults; to replay a file give --seeds SEED",
}
"""Options that conflict with --explain, each with advice for the user."""


class Explain(Protocol):
    """A function that writes the report for a seed and returns the exit status."""

    def __call__(self, seed: int, profile: Profile, out: Path, echo: Echo, /) -> int: ...


def register(
    commands: argparse._SubParsersAction[argparse.ArgumentParser],
    explain: Explain,
    play: Play | None = None,
) -> None:
    """Add the `simulate` subcommand.

    Args:
        play: module-level function that runs one job; tests replace it.
    """
    from chaos.simulation.runner import campaign

    parser = commands.add_parser(
        "simulate",
        help="run deterministic simulations of whole clusters",
        description="Simulate whole clusters in virtual time. The seed determines the entire run.",
        epilog="exit status: 0 valid, 1 violation found, 64 usage error, 65 unreadable file,"
        " 130 Ctrl-C or SIGTERM",
    )
    parser.add_argument("--seeds", metavar="RANGE", help="7, 1..200, or 1..10,17,30..40")
    parser.add_argument(
        "--profile",
        choices=campaign.CHOICES,
        default="mixed",
        help="mixed (default) picks a profile by seed; both runs three and five",
    )
    parser.add_argument("--jobs", type=int, help=f"processes (default {cores()})")
    parser.add_argument(
        "--results", type=Path, help="record runs in this file and skip those already in it"
    )
    parser.add_argument(
        "--explain", metavar="SEED", help="shrink a failing seed and write its trace"
    )
    parser.add_argument(
        "--out", type=Path, help="report file; text unless *.html (default: seed-SEED.html)"
    )
    parser.add_argument("--schedule", type=Path, help="read the fault schedule from this file")
    parser.add_argument("--trace", action="store_true", help="print the trace hash of every run")
    parser.add_argument("--seconds", type=float, help="virtual seconds under faults")
    parser.add_argument("--clients", type=int, help="number of client hosts")
    parser.add_argument("--workloads", help="comma-separated workload names")
    parser.set_defaults(
        go=lambda options: _main(options, explain, campaign.play if play is None else play)
    )


def _main(options: argparse.Namespace, explain: Explain, play: Play) -> int:
    """Run the command. Raises OSError, Unreadable, CannotRead, or KeyboardInterrupt outside a
    campaign.
    """
    problem = _problem(options)
    if problem is not None:
        return _usage_error(problem)
    try:
        seeds = parse_seeds(options.explain if options.explain is not None else options.seeds)
        profiles = {name: _profile(name, options) for name in PROFILES}
    except ValueError as error:
        return _usage_error(str(error))
    if options.explain is None:
        return _simulate(options, seeds, profiles, play)
    if len(seeds) != 1:
        return _usage_error(f"--explain takes one seed, not {options.explain!r}")
    return _explain(options, seeds[0], profiles, explain)


def _problem(options: argparse.Namespace) -> str | None:
    if (options.seeds is None) == (options.explain is None):
        return "give either --seeds RANGE or --explain SEED"
    if options.explain is not None:
        for name, instead in SEEDS_ONLY_OPTIONS.items():
            value = getattr(options, name)
            if value is not None and value is not False:
                return f"--{name} cannot be combined with --explain: {instead}"
    if options.jobs is not None and options.jobs < 1:
        return f"--jobs {options.jobs} is below 1"
    if options.seconds is not None and not 0 < options.seconds <= 3600:
        return f"--seconds {options.seconds:g} is not between 0 and 3600"
    if options.clients is not None and not 1 <= options.clients <= 1000:
        return f"--clients {options.clients} is not between 1 and 1000"
    if options.out is not None and options.explain is None:
        return "--out requires --explain"
    return None


def _usage_error(sentence: str) -> int:
    print(f"chaos: {sentence}", file=sys.stderr)
    return USAGE


def _profile(name: str, options: argparse.Namespace) -> Profile:
    """Apply the options to a profile. Raises ValueError for an unknown workload."""
    values: dict[str, Any] = {}
    if options.seconds is not None:
        values["seconds"] = options.seconds
    if options.clients is not None:
        values["clients"] = options.clients
    if options.workloads is not None:
        values["workloads"] = tuple(options.workloads.split(","))
        for workload in values["workloads"]:
            workloads.workload(workload)
    return replace(PROFILES[name], **values)


def _replay_options(options: argparse.Namespace) -> str:
    """Return the options needed to reproduce a run."""
    given = ""
    if options.seconds is not None:
        given += f" --seconds {options.seconds:g}"
    if options.clients is not None:
        given += f" --clients {options.clients}"
    if options.workloads is not None:
        given += f" --workloads {options.workloads}"
    if options.schedule is not None:
        given += f" --schedule {options.schedule}"
    return given


def _explain(
    options: argparse.Namespace, seed: int, profiles: dict[str, Profile], explain: Explain
) -> int:
    from chaos.simulation.runner.campaign import profile_of

    names = profile_of(seed, options.profile)
    if len(names) > 1:
        return _usage_error("--explain describes one run: give --profile three or --profile five")
    out = options.out or Path(f"seed-{seed}.html")
    return explain(seed, profiles[names[0]], out, _echo)


def _simulate(
    options: argparse.Namespace, seeds: list[int], profiles: dict[str, Profile], play: Play
) -> int:
    from chaos.simulation.runner.campaign import (
        Campaign,
        Job,
        Progress,
        Summary,
        describe,
        profile_of,
    )

    steps = _steps(options.schedule)
    jobs = [
        Job(seed, profiles[name], steps)
        for seed in seeds
        for name in profile_of(seed, options.profile)
    ]
    progress = Progress(len(jobs), _write, live=sys.stderr.isatty())
    summary = Summary()
    traced = options.trace or len(jobs) <= len(PROFILES)

    def on_result(run: Run, so_far: Summary) -> None:
        if run.bad or traced:
            progress.clear()
        if traced:
            _echo(_trace(run))
        if run.bad:
            for line in describe(run, _replay_options(options)):
                _echo(line)
        progress.tick(so_far)

    interrupted = False
    try:
        processes = min(options.jobs or cores(), len(jobs))
        Campaign(jobs, processes, options.results, play).run(on_result, summary)
    except KeyboardInterrupt:
        progress.clear()
        _echo(f"interrupted after {summary.runs} of {len(jobs)} runs")
        interrupted = True
    progress.clear()
    for line in summary.lines(progress.wall):
        _echo(line)
    if summary.bad:
        return 1
    return INTERRUPTED if interrupted else 0


def _steps(file: Path | None) -> tuple[Step, ...] | None:
    if file is None:
        return None
    from chaos.simulation import schedule

    with reading(file):
        return schedule.read(file)


def _trace(run: Run) -> str:
    name = f"seed {run.job.seed} ({run.job.profile.name})"
    if not isinstance(run.outcome, Outcome):
        return f"{name}: no trace"
    over = "" if run.outcome.way == "direct" else f", by {run.outcome.way}"
    return f"{name}: trace {run.outcome.trace}, {run.outcome.seconds:.1f} virtual seconds{over}"


def _echo(line: str) -> None:
    print(line, flush=True)


def _write(text: str) -> None:
    sys.stderr.write(text)
    sys.stderr.flush()


MAX_SEED = (1 << 63) - 1
MAX_SEEDS = 10_000_000


class BadSeeds(ValueError):
    """Raised for an invalid seed range.

    Args:
        text: the input.
        position: 1-based character position of the error.
        reason: description of the error.
    """

    def __init__(self, text: str, position: int, reason: str) -> None:
        super().__init__(f"seeds {text!r}, character {position}: {reason}")
        self.position = position
        self.reason = reason


def parse_seeds(text: str) -> list[int]:
    """Parse a range like `1..10,17` into distinct seeds, in order. Raises BadSeeds."""
    seeds: dict[int, None] = {}
    position = 1
    for part in text.split(","):
        first, dots, last = part.partition("..")
        low = _number(text, first, position)
        high = _number(text, last, position + len(first) + 2) if dots else low
        if high < low:
            raise BadSeeds(text, position, f"{part} ends before it begins")
        if high - low >= MAX_SEEDS or len(seeds) + high - low >= MAX_SEEDS:
            raise BadSeeds(text, position, f"more than {MAX_SEEDS} seeds; split the range")
        seeds.update(dict.fromkeys(range(low, high + 1)))
        position += len(part) + 1
    return list(seeds)


def _number(text: str, digits: str, position: int) -> int:
    if not digits:
        raise BadSeeds(text, position, "a seed is missing; write 7, 1..200 or 1..10,17")
    for offset, digit in enumerate(digits):
        if not (digit.isascii() and digit.isdigit()):
            raise BadSeeds(text, position + offset, f"{digit!r} is not a digit")
    number = int(digits) if len(digits) <= 19 else MAX_SEED + 1
    if number > MAX_SEED:
        raise BadSeeds(text, position, f"a seed is at most {MAX_SEED}")
    return number
