"""Command line of `python3 -m chaos simulate`."""

from __future__ import annotations

import argparse
import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from chaos import exit_status, workloads
from chaos.inputs import reading
from chaos.report.live import Live, format_minutes
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import CLIENT, MIXED, PROFILES, Profile, replace
from chaos.simulation.runner.campaign import (
    CHOICES,
    Job,
    Run,
    Summary,
    command_for,
    profiles_of,
    run_campaign,
)
from chaos.simulation.runner.pool import Lost, cores
from chaos.simulation.runner.results import Results
from chaos.workloads.etcd import Etcd
from chaos.workloads.members import Deployments
from chaos.workloads.native import Native

MAX_SEED = (1 << 63) - 1
MAX_SEEDS = 10_000_000
SEEDS_ONLY_OPTIONS = {
    "results": "shrunk runs differ from their seed and are not recorded; omit it",
    "jobs": "shrinking runs in a single process; omit it",
    "trace": "for the trace hash of one seed give --seeds SEED",
    "reach-all": "one run cannot reach every situation; give --seeds RANGE",
    "schedule": "it uses the seed's own faults; to replay a file give --seeds SEED",
}
"""Options that conflict with --explain, each with advice for the user."""

Explain = Callable[[int, Profile, Path, Callable[[str], None]], int]
"""Takes a seed, its profile, the report file and a print function; returns the exit status."""


def register(
    commands: argparse._SubParsersAction[argparse.ArgumentParser], explain: Explain
) -> None:
    """Add the `simulate` subcommand."""
    parser = commands.add_parser(
        "simulate",
        help="run deterministic simulations of whole clusters",
        description="Simulate whole clusters in virtual time. The seed determines the entire run.",
        epilog=exit_status.HELP,
    )
    parser.add_argument("--seeds", metavar="RANGE", help="7, 1..200, or 1..10,17,30..40")
    parser.add_argument(
        "--profile",
        choices=CHOICES,
        default=MIXED,
        help="three: three nodes; five: five nodes with membership changes; upgrade: a rolling"
        " upgrade from the previous release; sagas: sagas, TCC and reliable messages; runs:"
        " workers that claim the runs of a saga; budget:"
        " memory limits that stay close to the use; keys: keys and their watches; partitions: rings"
        " with partitions; access: access control; mixed (default): one of these with a few of its"
        " workloads and a few kinds of faults, by seed; client: programs that use the Python"
        " client; overload: a crowd, and holders of short leases; outage: sagas that fill the"
        " budget; both: three and five",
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
    parser.add_argument(
        "--reach-all",
        action="store_true",
        help=f"exit with {exit_status.UNKNOWN} unless the runs reach every rare situation",
    )
    parser.add_argument("--seconds", type=float, help="virtual seconds under faults")
    parser.add_argument("--clients", type=int, help="number of client hosts")
    parser.add_argument(
        "--workloads", help="comma-separated workload names; native runs --profile client"
    )
    parser.set_defaults(go=partial(_main, explain=explain))


def _main(options: argparse.Namespace, explain: Explain) -> int:
    """Run the command and return its exit status."""
    try:
        _check(options)
        seeds = parse_seeds(options.seeds if options.explain is None else options.explain)
        if options.explain is not None and len(seeds) != 1:
            raise ValueError(f"--explain takes one seed, not {options.explain!r}")
        choices = _choices(options.profile, _overrides(options))
        if options.explain is not None and len(choices) != 1:
            raise ValueError("--explain describes one run: give native alone, or omit it")
    except ValueError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return exit_status.USAGE
    steps = _steps(options.schedule)
    jobs = [
        Job(seed, replace(profile, **values), steps)
        for seed in seeds
        for choice, values in choices
        for profile in profiles_of(seed, choice)
    ]
    if options.explain is None:
        return _simulate(options, jobs)
    (job,) = jobs
    return explain(job.seed, job.profile, options.out or Path(f"seed-{job.seed}.html"), _echo)


def _check(options: argparse.Namespace) -> None:
    """Raise ValueError for options that conflict or are out of range."""
    if (options.seeds is None) == (options.explain is None):
        raise ValueError("give either --seeds RANGE or --explain SEED")
    if options.explain is not None:
        for name, instead in SEEDS_ONLY_OPTIONS.items():
            value = getattr(options, name.replace("-", "_"))
            if value is not None and value is not False:
                raise ValueError(f"--{name} cannot be combined with --explain: {instead}")
        if options.profile == "both":
            raise ValueError("--explain describes one run: give --profile three or --profile five")
    elif options.out is not None:
        raise ValueError("--out requires --explain")
    if options.jobs is not None and options.jobs < 1:
        raise ValueError(f"--jobs {options.jobs} is below 1")
    if options.seconds is not None and not 0 < options.seconds <= 3600:
        raise ValueError(f"--seconds {options.seconds:g} is not between 0 and 3600")
    if options.clients is not None and not 1 <= options.clients <= 1000:
        raise ValueError(f"--clients {options.clients} is not between 1 and 1000")


def parse_seeds(text: str) -> list[int]:
    """Parse ranges like `1..10,17` into distinct seeds, in order. Raises ValueError."""
    seeds: dict[int, None] = {}
    for part in text.split(","):
        found = re.fullmatch(r"([0-9]+)(?:\.\.([0-9]+))?", part)
        if found is None:
            raise ValueError(f"{part!r} is not a seed or a range; write 7, 1..200 or 1..10,17")
        low, high = int(found[1]), int(found[2] or found[1])
        if high < low:
            raise ValueError(f"seeds {part}: the range ends before it begins")
        if high > MAX_SEED:
            raise ValueError(f"seeds {part}: a seed is at most {MAX_SEED}")
        if len(seeds) + high - low >= MAX_SEEDS:
            raise ValueError(f"seeds {text}: more than {MAX_SEEDS} seeds; split the range")
        seeds.update(dict.fromkeys(range(low, high + 1)))
    return list(seeds)


def _overrides(options: argparse.Namespace) -> dict[str, Any]:
    """Return the fields that the options override. Raises ValueError for an unknown workload."""
    values: dict[str, Any] = {}
    if options.seconds is not None:
        values["seconds"] = options.seconds
    if options.clients is not None:
        values["clients"] = options.clients
    if options.workloads is not None:
        values["workloads"] = tuple(options.workloads.split(","))
        for workload in values["workloads"]:
            workloads.workload(workload)
            if workload in (Deployments.name, Etcd.name):
                raise ValueError(f"the workload {workload} needs real nodes: use `chaos run`")
    return values


def _choices(profile: str, overrides: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    """Return each profile to run, with its overrides. The workload `native` means `client`."""
    if Native.name not in overrides.get("workloads", ()):
        return [(profile, overrides)]
    common = {name: value for name, value in overrides.items() if name != "workloads"}
    others = tuple(name for name in overrides["workloads"] if name != Native.name)
    return [(CLIENT, common), *([(profile, common | {"workloads": others})] if others else [])]


def _steps(file: Path | None) -> tuple[Step, ...] | None:
    if file is None:
        return None
    from chaos.simulation import schedule

    with reading(file):
        return schedule.read(file)


def _simulate(options: argparse.Namespace, jobs: list[Job]) -> int:
    """Run a campaign, printing each run that is not valid and then the summary."""
    results = None if options.results is None else Results(options.results)
    traced = options.trace or len(jobs) <= len(PROFILES)
    summary, progress, began = Summary(), Live(sys.stderr), time.monotonic()
    interrupted = False
    try:
        with closing(run_campaign(jobs, options.jobs or cores(), results)) as runs:
            for run in runs:
                summary.add(run)
                for line in _describe(run, traced, options.schedule):
                    progress.close()
                    _echo(line)
                pace = (time.monotonic() - began) / max(summary.runs - summary.known, 1)
                progress.status(
                    runs=f"{summary.runs}/{len(jobs)}",
                    violations=summary.bad,
                    left=format_minutes(pace * (len(jobs) - summary.runs)),
                )
    except KeyboardInterrupt:
        interrupted = True
    progress.close()
    if interrupted:
        _echo(f"interrupted after {summary.runs} of {len(jobs)} runs")
    for line in summary.lines(time.monotonic() - began):
        _echo(line)
    missed = summary.missed if options.reach_all else []
    if missed:
        _echo(f"NOT REACHED: {', '.join(missed)}; run more seeds, or adjust chaos.simulation.swarm")
    return exit_status.of_checks(
        violated=summary.bad > 0,
        undecided=bool(summary.undecided or missed),
        interrupted=interrupted,
    )


def _describe(run: Run, traced: bool, schedule: Path | None) -> Iterator[str]:
    """Yield a run's trace hash if `traced`, and unless it is valid, why and how to reproduce it."""
    seed, outcome = run.job.seed, run.outcome
    name = f"seed {seed} ({run.job.profile.name})"
    if isinstance(outcome, Lost):
        yield f"{name}: LOST: {outcome.why}"
    else:
        if traced:
            over = "" if outcome.way == "direct" else f", by {outcome.way}"
            yield f"{name}: trace {outcome.trace}, {outcome.seconds:.1f} virtual seconds{over}"
        if broken := outcome.broken:
            yield f"{name}, at {broken.at:.3f} s: {broken.judge}: {broken.text}"
        elif outcome.undecided:
            yield f"{name}: {outcome.doubt}"
        else:
            return
    command = command_for(seed, run.job.profile)
    if schedule is None:
        yield f"    reproduce: {command} --seeds {seed}"
        yield f"    explain:   {command} --explain {seed}"
    else:
        yield f"    reproduce: {command} --seeds {seed} --schedule {shlex.quote(str(schedule))}"


def _echo(line: str) -> None:
    print(line, flush=True)
