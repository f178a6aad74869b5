"""Command line of `python3 -m bench`."""

from __future__ import annotations

import argparse
import math
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import FrameType

from bench import parts
from bench.cost.record import RECORDED, check, record
from bench.errors import BenchError
from bench.folders import DATA, data_folder
from bench.load import etcd_client
from bench.parts import PARTS
from bench.report import manual
from bench.report import results as files
from bench.report.changes import changes
from bench.report.pages import fill, part_lines, put
from bench.report.plots import write_plots
from bench.report.results import OURS, Results, Scope
from bench.report.terminal import console, show, show_changes, show_comparison, show_part
from bench.runner import describe_run, measure, measure_part
from bench.scenarios import ALL, Plan, Scenario, Selected
from bench.scenarios.stages import STAGES
from bench.scenarios.stalls.measure import report, stalls
from bench.smoke import smoke_cost, smoke_partitions, smoke_stalls, smoke_workers
from bench.systems import KINDS
from bench.systems.etcd import Etcd
from bench.versus import CASES, commit_of, comparison, versus
from raftcoord.local.errors import ClusterError
from raftcoord.shared import cluster_name

ONLY_IF_SELECTED = ("connections", "crowds", "keys", "many_keys", "programs", "slow_disks", *PARTS)
"""Scenarios and parts that would take minutes of a complete run."""
QUICK = Plan(seconds=0.7, repeat=1, kills=2, locks=10_000, sessions=1_000, watchers=200, keys=2_000)
MANUAL = Plan(seconds=2, repeat=3, minutes=math.inf)
"""Plan of `--manual`. A time limit would drop rounds or tables."""

NAMES = {**ALL, "stages": STAGES, **PARTS}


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
        for name in PARTS:
            print(f"{name:<13} see --{name} in --help")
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
    if selected := [name for name in PARTS if getattr(options, name)]:
        return max(_run_part(name, options) for name in selected)
    if options.stalls:
        found = stalls(options.data, _say, is_short=options.quick, only=options.only or ())
        return report(found)
    if options.versus:
        return _compare_revisions(options)
    return _report_run(options)


def _report_run(options: argparse.Namespace) -> int:
    """Measure or read a run, and report it. Return 1 if it has errors or no figures."""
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
    return 1 if results.errors or results.is_empty else 0


def _run_part(name: str, options: argparse.Namespace) -> int:
    """Run one benchmark of `bench.parts` alone. Return 1 if one of its checks fails."""
    parts.require(name)
    part = PARTS[name].run(_scope(options), options.data, _say)
    show_part(part, console())
    if options.report:
        put(options.report, lambda section: part_lines(part) if section == name else None)
    return int(not all(part.checks.values()))


def _compare_revisions(options: argparse.Namespace) -> int:
    """Measure the checkout beside another revision, and print the ratios."""
    commit = commit_of(options.versus)
    scenarios = [ALL[name] for name in options.only or CASES if name in ALL]
    with data_folder(options.data) as folder:
        results = versus(commit, _plan(options), scenarios, folder, _say)
    files.write(results, options.json or options.data / "versus.json")
    show_comparison(results, comparison(results, commit), console())
    return int(bool(results.errors) or not results.figures)


def _scope(options: argparse.Namespace) -> Scope:
    return "tiny" if options.quick else "manual" if options.manual else "full"


def _plan(options: argparse.Namespace) -> Plan:
    base = QUICK if options.quick else MANUAL if options.manual else Plan()
    given = {name: getattr(options, name) for name in Plan.__dataclass_fields__}
    return Plan(**{name: getattr(base, name) if value is None else value
                   for name, value in given.items()})  # fmt: skip


def _require_for_manual(against: Sequence[str]) -> None:
    """Raise BenchError unless each system is installed, and recent enough to publish its rates."""
    for name in against:
        if missing := KINDS[name].missing():
            raise BenchError(f"--manual needs every system of --against, but {missing}")
    if Etcd.name not in against:
        return
    if missing := etcd_client.missing():
        raise BenchError(missing)
    if (version := Etcd.version()).startswith("etcd 3.4."):
        raise BenchError(f"--manual needs etcd 3.5 or newer, but the first in PATH is {version}")


def _measure(options: argparse.Namespace) -> Results:
    """Measure and save the results. A run that ends early saves the figures that it has."""
    plan = _plan(options)
    against = (OURS, *(name for name in options.against if name != OURS))
    scenarios: list[Scenario]
    if options.manual:
        _require_for_manual(against)
        cases = manual.cases()
        only = options.only or [name for name in NAMES if name in cases or name in manual.PARTS]
        # The scenarios outside the rounds keep their own repetitions: an overload takes 15 s.
        scenarios = [Selected(ALL[name], cases.get(name)) for name in only if name in ALL]
    else:
        only = options.only or [name for name in NAMES if name not in ONLY_IF_SELECTED]
        scenarios = [ALL[name] for name in only if name in ALL]
    # Ask first, so that a missing package does not end the run after minutes.
    versions = {name: parts.versions(name) for name in only if name in PARTS}
    with data_folder(options.data) as folder:
        results = describe_run(scenarios, folder)
        # Each intermediate file says so, because a killed run cannot add the remark.
        results.skipped["rest"] = "the rest of the run, which ended early"
        uses_grpcio = Etcd.name in against and not {"clients", "programs"}.isdisjoint(only)
        if uses_grpcio and (missing := etcd_client.missing()):
            results.skipped["grpcio"] = missing
        save = partial(_write, results, options)
        try:
            if scenarios or "stages" in only:
                measure(results, plan, scenarios, against, folder, _say, "stages" in only, save)
            for name, found in versions.items():
                results.versions.update(found)
                measure_part(results, name, _scope(options), options.data, _say)
                save()
        except BaseException:
            if not results.is_empty:
                _save(results, options)
            raise
    del results.skipped["rest"]
    _save(results, options)
    return results


def _file(options: argparse.Namespace) -> Path:
    file: Path = options.json or options.data / "last.json"
    return file


def _write(results: Results, options: argparse.Namespace) -> None:
    """Write the results so far. Without any, keep the file of the previous run."""
    if not results.is_empty:
        files.write(results, _file(options))


def _save(results: Results, options: argparse.Namespace) -> None:
    file = _file(options)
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
        "--quick", action="store_true", help="short run with tiny sizes, for a first look"
    )
    parser.add_argument(
        "--manual",
        action="store_true",
        help="measure every table of the manual and the README; needs etcd 3.5 or newer (the "
        "first in PATH), Redis, ZooKeeper and PostgreSQL",
    )
    parser.add_argument(
        "--smoke",
        action="store_true",
        help="run --cost, a short check of stalls, and --partitions and --workers with tiny sizes",
    )
    purposes = {
        "--cost": "check that no request executes over 1%% more bytecodes than recorded in FILE, "
        "and, if PostgreSQL is installed, that no call needs more SQL round trips",
        "--record-cost": "record the bytecodes and round trips as the new baseline; the "
        "repository's is for Python 3.11, so with another Python, name a FILE here and for --cost",
    }
    for flag, purpose in purposes.items():
        parser.add_argument(
            flag, nargs="?", type=Path, const=RECORDED, metavar="FILE", help=purpose
        )
    parser.add_argument(
        "--stalls",
        action="store_true",
        help="send each route its largest inputs, and fail if one stalls a node; with --quick, "
        "without large states",
    )
    for name, benchmark in PARTS.items():
        parser.add_argument(f"--{name}", action="store_true", help=benchmark.help)
    parser.add_argument(
        "--json",
        type=Path,
        metavar="FILE",
        help="file for the results, written after each scenario (default: last.json in --data)",
    )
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
        names = [name for name in text.split(",") if name]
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
