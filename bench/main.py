"""Command line of `python3 -m bench`."""

from __future__ import annotations

import argparse
import math
import os
import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType

from bench import transfers
from bench.cost.record import RECORDED, check, record
from bench.errors import BenchError
from bench.folders import DATA, data_folder
from bench.pollers import report as pollers
from bench.report import manual
from bench.report import results as files
from bench.report.changes import changes
from bench.report.pages import fill
from bench.report.plots import write_plots
from bench.report.results import OURS, Results
from bench.report.terminal import console, show, show_changes, show_comparison
from bench.runner import describe_run, measure
from bench.scenarios import ALL, Plan, Scenario, Selected
from bench.scenarios.partitions import report as partitions
from bench.scenarios.stages import STAGES
from bench.scenarios.stalls.measure import report, stalls
from bench.smoke import smoke_cost, smoke_partitions, smoke_stalls, smoke_workers
from bench.systems import KINDS
from bench.versus import CASES, commit_of, comparison, versus
from bench.workers import report as workers
from raftcoord import cluster_name
from raftcoord.local.errors import ClusterError

ONLY_IF_SELECTED = ("connections", "crowds", "keys", "many_keys", "slow_disks")
"""Scenarios that would take minutes of a complete run."""
QUICK = Plan(seconds=0.7, repeat=1, kills=2, locks=10_000, sessions=1_000, watchers=200, keys=2_000)
MANUAL = Plan(seconds=10, repeat=3, minutes=math.inf)
"""Plan of `--manual`. It has no time limit, which would reduce the rounds."""

NAMES = {**ALL, "stages": STAGES}
ALIASES = {"variants": "locks"}
"""Former scenario → the one that reports its main figure."""
SEPARATE = {
    "partitions": partitions.run,
    "workers": workers.run,
    "pollers": pollers.run,
    "transfers": transfers.run,
}
"""Option → the benchmark that it runs instead of the scenarios."""


def main(argv: list[str]) -> int:
    """Run the command. Return 0 on success, 1 on errors or exceeded limits, 130 if interrupted."""
    options = _parser().parse_args(argv)
    signal.signal(signal.SIGTERM, _interrupt)
    os.environ.pop(cluster_name.VARIABLE, None)  # the clients use the benchmark's own clusters
    try:
        return _go(options)
    except (ClusterError, OSError, ValueError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("\nbench: interrupted; everything it started is stopped", file=sys.stderr)
        return 130


def _go(options: argparse.Namespace) -> int:
    if options.list:
        for scenario in ALL.values():
            print(f"{scenario.name:<13} {scenario.title}")
        print(f"{'stages':<13} {STAGES}")
        return 0
    if options.record_cost:
        record(options.record_cost)
        return 0
    if options.cost:
        return check(options.cost)
    if options.smoke:
        status = smoke_cost(_say) | smoke_stalls(options.data, _say)
        smoke_partitions(options.data, _say)
        smoke_workers(options.data, _say)
        return status
    if selected := [run for option, run in SEPARATE.items() if getattr(options, option)]:
        return selected[0](options.data, options.report, _say)
    if options.stalls:
        found = stalls(options.data, _say, is_short=options.quick, only=options.only or ())
        return report(found)
    if options.versus:
        return _compare_revisions(options)
    # Read first, so that an unreadable file does not waste minutes of measuring.
    old = files.read(options.compare) if options.compare else None
    results = files.read(options.file) if options.file else _measure(options)
    if options.report:
        places = fill(options.report, results, options.sections)
        _say(f"{options.report}: {places} places are filled")
    elif old is None:
        show(results, console())
    if options.plots:
        write_plots(results, options.plots)
    if old is not None:
        show_changes(changes(old, results), console())
    return 1 if results.errors or not (results.figures or results.stages) else 0


def _compare_revisions(options: argparse.Namespace) -> int:
    """Measure the checkout beside another revision, and print the ratios."""
    commit = commit_of(options.versus)
    scenarios = [ALL[name] for name in options.only or CASES if name in ALL]
    with data_folder(options.data) as folder:
        results = versus(commit, _plan(options), scenarios, folder, _say)
    files.write(results, options.json or options.data / "versus.json")
    show_comparison(results, comparison(results, commit), console())
    return int(bool(results.errors) or not results.figures)


def _plan(options: argparse.Namespace) -> Plan:
    base = QUICK if options.quick else MANUAL if options.manual else Plan()
    given = {name: getattr(options, name) for name in Plan.__dataclass_fields__}
    return Plan(**{name: getattr(base, name) if value is None else value
                   for name, value in given.items()})  # fmt: skip


def _measure(options: argparse.Namespace) -> Results:
    """Measure and save the results. A run that ends early saves the figures that it has."""
    plan = _plan(options)
    against = (OURS, *(name for name in options.against if name != OURS))
    scenarios: list[Scenario]
    if options.manual:
        for name in against:
            if missing := KINDS[name].missing():
                raise BenchError(f"--manual needs every system of --against, but {missing}")
        cases = manual.cases()
        only = options.only or [name for name in NAMES if name in cases]
        scenarios = [Selected(ALL[one], cases.get(one), plan.repeat) for one in only if one in ALL]
    else:
        only = options.only or [name for name in NAMES if name not in ONLY_IF_SELECTED]
        scenarios = [ALL[name] for name in only if name in ALL]
    with data_folder(options.data) as folder:
        results = describe_run(scenarios, folder)
        try:
            measure(results, plan, scenarios, against, folder, _say, "stages" in only)
        except BaseException:
            if results.figures:
                results.skipped["rest"] = "the rest of the run, which ended early"
                _save(results, options)
            raise
    _save(results, options)
    return results


def _save(results: Results, options: argparse.Namespace) -> None:
    file = options.json or options.data / "last.json"
    files.write(results, file)
    write_plots(results, options.data / "plots")
    _say(f"results are in {file}, and plots are in {options.data / 'plots'}")


def _say(text: str) -> None:
    print(f"bench: {text}", file=sys.stderr, flush=True)


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise KeyboardInterrupt


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python3 -m bench",
        description="Measure throughput, latency and processor time of raftcoord beside other "
        "systems on this machine. Every system syncs each write to disk.",
    )
    parser.add_argument(
        "file", nargs="?", type=Path, help="show the results of an earlier run instead of measuring"
    )
    others = [name for name in KINDS if name != OURS]
    parser.add_argument(
        "--against",
        type=_names(KINDS),
        default=others,
        metavar="NAME,…",
        help=f"systems to measure besides, if installed (default: {','.join(others)})",
    )
    parser.add_argument(
        "--only",
        type=_names(NAMES),
        metavar="NAME,…",
        help=f"scenarios (see --list; default: all but {','.join(ONLY_IF_SELECTED)})",
    )
    parser.add_argument("--list", action="store_true", help="print the scenarios and exit")
    parser.add_argument(
        "--quick", action="store_true", help="short run with few locks, for a first look"
    )
    parser.add_argument(
        "--manual",
        action="store_true",
        help=f"measure the cases of the manual and the README, in {MANUAL.repeat} rounds",
    )
    parser.add_argument(
        "--smoke",
        action="store_true",
        help="run --cost, a short check of stalls, and --partitions and --workers with tiny sizes",
    )
    for flag, purpose in (
        ("--cost", "check that no request executes over 1%% more bytecodes than recorded"),
        ("--record-cost", "record the bytecodes of each kind of request"),
    ):
        parser.add_argument(
            flag, nargs="?", type=Path, const=RECORDED, metavar="FILE", help=purpose
        )
    parser.add_argument(
        "--stalls",
        action="store_true",
        help="check that no request stalls a node; with --quick, without large states",
    )
    parser.add_argument(
        "--partitions",
        action="store_true",
        help="measure a ring with partitions beside classic rings and uhashring",
    )
    parser.add_argument(
        "--workers",
        action="store_true",
        help="measure a saga's worker beside DBOS, with a small and a large backlog",
    )
    parser.add_argument(
        "--pollers",
        action="store_true",
        help="measure three workers of a poller with few and many keys, and their deployment",
    )
    parser.add_argument(
        "--transfers",
        action="store_true",
        help="measure a transfer between two databases, with and without a key",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="file for the results")
    parser.add_argument(
        "--plots", type=Path, metavar="FOLDER", help="write the plots to this folder too"
    )
    parser.add_argument(
        "--compare", type=Path, metavar="OLD.json", help="print the changes since that run"
    )
    parser.add_argument(
        "--versus", metavar="REVISION", help="measure the checkout beside another git revision"
    )
    parser.add_argument(
        "--report", type=Path, metavar="PAGE", help="write the figures into this page"
    )
    parser.add_argument(
        "--sections",
        type=lambda text: text.split(","),
        default=[],
        metavar="NAME,…",
        help="with --report, fill only these sections of the page",
    )
    parser.add_argument(
        "--data", type=Path, default=DATA, help="folder for the data of all nodes, not in memory"
    )
    parser.add_argument(
        "--seconds", type=_number(float, 0.1, 600), help="length of each measurement"
    )
    parser.add_argument("--repeat", type=_number(int, 1, 100), help="largest number of rounds")
    parser.add_argument(
        "--minutes",
        type=_number(float, 0.1, 600),
        help="approximate length of the run, which can reduce the rounds (default: 10; "
        "with --manual, no limit)",
    )
    parser.add_argument("--kills", type=_number(int, 1, 1000), help="failures of each leader")
    parser.add_argument("--locks", type=_number(int, 1, 10_000_000), help="locks held at a restart")
    parser.add_argument("--sessions", type=_number(int, 1, 100_000), help="sessions to renew")
    parser.add_argument(
        "--watchers", type=_number(int, 1, 1_000), help="connections that watch a change"
    )
    parser.add_argument(
        "--keys", type=_number(int, 2_000, 500_000), help="keys in the larger of two stores"
    )
    return parser


def _names(known: Mapping[str, object]) -> Callable[[str], list[str]]:
    def convert(text: str) -> list[str]:
        names = [ALIASES.get(name, name) for name in text.split(",") if name]
        for name in names:
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(known)}")
        return [name for name in known if name in names]

    return convert


def _number(kind: type[int] | type[float], low: float, high: float) -> Callable[[str], float]:
    def convert(text: str) -> float:
        value = kind(text)
        if not low <= value <= high:
            raise argparse.ArgumentTypeError(f"{text} is not from {low:g} to {high:g}")
        return value

    convert.__name__ = f"number from {low:g} to {high:g}"
    return convert
