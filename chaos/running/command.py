"""Options and entry point of `chaos run`."""

from __future__ import annotations

import argparse
import contextlib
import os
import secrets
import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any

from chaos import history
from chaos.checkers import Verdict
from chaos.exit_status import HELP, INTERRUPTED, USAGE, VALID
from chaos.inputs import reading
from chaos.judge_command import exit_code, verdict, write_report
from chaos.nemesis import schedule
from chaos.nemesis.fault import Fault
from chaos.nemesis.network import namespaces
from chaos.nemesis.registry import FAULTS, default_faults, parse_kinds
from chaos.nemesis.schedule import Step
from chaos.report.live import Live
from chaos.running.external_cluster import address_of, attach, injected
from chaos.running.local_cluster import LocalCluster
from chaos.running.run import SCHEDULE, Run
from chaos.running.settings import Settings
from chaos.workloads import DEFAULT_WORKLOADS, workload
from chaos.workloads.etcd import Etcd
from cluster.harness.connect import PLAINTEXT, ConnectOptions
from cluster.harness.nodes import Members
from raftcoord.client.transport.addresses import CA, CREDENTIAL
from raftcoord.local.data.folder import held
from raftcoord.local.data.layout import LAST_PORT, ClusterLayout
from raftcoord.shared import system

REPORT, HISTORY = "report.html", "history.jsonl"
KEPT = frozenset((REPORT, HISTORY, SCHEDULE))
SECONDS_PER_FAULT = 3.5
"""Average seconds per fault, including recovery."""
OVERHEAD_SECONDS = 15.0
"""Seconds that a cluster needs to start, become idle and stop."""
LIST = "list"
CONSENT = "--yes-break-this-cluster"


def register(commands: Any) -> None:
    """Add the command to the sub-parsers of an argument parser."""
    run = commands.add_parser(
        "run",
        help="inject faults into a real cluster under load and check the history",
        epilog=HELP,
    )
    run.add_argument(
        "--minutes",
        type=_above(0.0),
        help="run each kind once, then random faults until this many minutes have passed; two"
        " faults may overlap, but only one of them takes a node down",
    )
    run.add_argument(
        "--rounds",
        type=_from(1),
        help="number of faults (default: each kind once, kill-leader first); with only the kill"
        " faults, every eleventh is kill-all",
    )
    run.add_argument("--seed", type=int, help="seed for faults and workloads (default: random)")
    run.add_argument("--schedule", type=Path, help="replay the faults in this file")
    run.add_argument(
        "--kinds",
        help="comma-separated faults, `all` for all supported ones, or `list` to print them"
        " (default: all but power cuts and those that need root)",
    )
    run.add_argument(
        "--namespaces",
        action="store_true",
        help="cut links by losing packets between network namespaces (needs root and"
        " iproute2), not by a proxy; of the network faults, this supports only partitions",
    )
    run.add_argument(
        "--secure",
        action="store_true",
        help="use TLS everywhere and require client credentials",
    )
    run.add_argument(
        "--clients",
        type=_from(1),
        default=Settings.clients,
        help="client processes (default %(default)s)",
    )
    run.add_argument(
        "--workloads",
        help="workloads of each client, by name or as package.module:Class (default"
        f" {','.join(DEFAULT_WORKLOADS)}; with --cluster, all but {Etcd.name})",
    )
    run.add_argument(
        "--rate",
        type=_above(0.0),
        default=Settings.rate,
        help="operations per second of all clients (default %(default)g); in addition, one probe"
        " per node measures the time to the next successful write",
    )
    run.add_argument("--report", type=Path, help="path of the HTML report")
    run.add_argument("--history", type=Path, help="where to save the history")
    run.add_argument(
        "--port", type=_from(1, LAST_PORT), help="port of the first node (default: a free one)"
    )
    run.add_argument("--data", type=Path, help="an empty folder for the cluster; it is kept")
    run.add_argument(
        "--keep", action="store_true", help="keep the nodes' data and logs even after a valid run"
    )
    run.add_argument(
        "--seconds-max",
        type=_above(0.0),
        help="stop injecting faults in time to finish within this many seconds",
    )
    run.add_argument(
        "--patience",
        type=_above(0.0),
        default=Settings.patience,
        help="recovery timeout in seconds; exceeding it is a violation (default %(default)g)",
    )
    run.add_argument(
        "--cluster",
        metavar="URL,URL,…",
        help=f"test this running cluster instead of starting one; set {CA} and {CREDENTIAL} if it"
        " needs them",
    )
    run.add_argument(CONSENT, action="store_true", dest="consent", help="needed with --cluster")
    run.add_argument(
        "--inject",
        metavar="COMMAND",
        help="with --cluster: called as COMMAND start|stop NAME for user-defined faults",
    )
    run.set_defaults(go=go)


def go(options: argparse.Namespace) -> int:
    """Run the command and return its exit status. Raises ClusterError if it cannot run."""
    if options.kinds == LIST:
        for name, kind in FAULTS.items():
            needs = "" if kind.needs == "nothing" else f" (needs {kind.needs})"
            _log(f"{name:<18}{kind.description}{needs}")
        return 0
    try:
        settings = _settings(options)
    except ValueError as error:
        return _failed(str(error), USAGE)
    _log(f"seed {settings.seed}, {settings.clients} clients; data in {settings.folder}")
    valid = False
    try:
        with _cluster(settings) as cluster:
            run = Run(settings, cluster, Live(sys.stdout, _total(settings)))
            run.go()
        if not run.loaded:
            return _failed("interrupted before the workload started; nothing to check", INTERRUPTED)
        if run.interrupted:
            _log("all processes stopped; checking the history")
        result = _check(settings, options.report)
        valid = exit_code(result) == VALID
    finally:
        _tidy(settings.folder, keep=not valid or options.keep or options.data is not None)
    _log(f"seed {settings.seed}, {run.recovered} faults")
    return exit_code(result, interrupted=run.interrupted)


@contextlib.contextmanager
def _cluster(settings: Settings) -> Iterator[Members]:
    if settings.addresses:
        yield attach(settings.addresses, settings.connect)
        return
    with held(ClusterLayout(settings.folder), make=True) as data:
        yield LocalCluster(settings, data)


def _check(settings: Settings, report: Path | None) -> Verdict:
    """Check the saved history, print the verdict and write the report."""
    found = history.load(settings.history)
    result = verdict(found, [settings.history])
    file = report or settings.folder / REPORT
    write_report(file, found, result, {"command": shlex.join(sys.argv[1:]), **found.run})
    return result


def _tidy(folder: Path, *, keep: bool) -> None:
    """Remove the nodes' data and all logs, unless `keep` is set."""
    if keep:
        _log(f"logs, history and schedule are in {folder}")
        return
    for entry in folder.iterdir():
        if entry.is_dir():
            shutil.rmtree(entry)
        elif entry.name not in KEPT:
            entry.unlink()
    _log(f"history and schedule are in {folder}")


def _total(settings: Settings) -> float | None:
    """Return the expected duration in seconds, if known."""
    if settings.minutes is not None:
        return max(settings.minutes * 60, settings.min_steps * SECONDS_PER_FAULT) + OVERHEAD_SECONDS
    return settings.seconds


def _settings(options: argparse.Namespace) -> Settings:
    """Validate the options. Raises ValueError, Unreadable, CannotRead or OSError."""
    addresses, connect = _external(options)
    if options.secure and (addresses or options.namespaces):
        raise ValueError("--secure cannot be combined with --cluster or --namespaces")
    seed = secrets.randbelow(1 << 31) if options.seed is None else options.seed
    # An external cluster may not serve etcd's routes.
    defaults = (name for name in DEFAULT_WORKLOADS if not addresses or name != Etcd.name)
    workloads = tuple(defaults if options.workloads is None else options.workloads.split(","))
    for name in workloads:
        workload(name)
    kinds = _kinds(options, bool(addresses))
    if options.schedule is not None:
        with reading(options.schedule):
            steps: Iterable[Step] = schedule.read(options.schedule, kinds)
        kinds = {step.fault: kinds[step.fault] for step in steps}
        min_steps = len(list(steps))
    else:
        min_steps = len(kinds)
        rounds = options.rounds or (min_steps if options.minutes is None else None)
        steps = islice(schedule.draw(seed, kinds), rounds)
    if options.secure and not system.LINUX and any(kind.uses_links for kind in kinds.values()):
        raise ValueError(
            "with --secure, network faults need Linux's /proc; choose other --kinds, such as"
            " kill-leader,pause-leader"
        )
    for file in filter(None, (options.report, options.history)):
        # Fail now rather than after the run.
        if file.is_dir() or not (file.parent.is_dir() or file.parent == options.data):
            raise ValueError(f"{file} cannot be written: name a file in an existing folder")
    if options.data is not None and options.data.is_dir() and any(options.data.iterdir()):
        raise ValueError(f"{options.data} is not empty; give an empty folder")
    folder = options.data or Path(tempfile.mkdtemp(prefix="raftcoord-chaos-"))
    folder.mkdir(parents=True, exist_ok=True)
    return Settings(
        steps=steps,
        kinds=kinds,
        seed=seed,
        folder=folder.resolve(),
        history=options.history or folder.resolve() / HISTORY,
        min_steps=min_steps,
        clients=options.clients,
        workloads=workloads,
        rate=options.rate,
        port=options.port,
        minutes=options.minutes,
        seconds=options.seconds_max,
        patience=options.patience,
        secure=options.secure,
        namespaces=options.namespaces,
        name_prefix=f"chaos-{secrets.token_hex(4)}/" if addresses else "",
        addresses=addresses,
        connect=connect,
    )


def _external(options: argparse.Namespace) -> tuple[tuple[str, ...], ConnectOptions]:
    """Return the addresses of the external cluster, if any, and its connection options.

    The CA and credential come from the same environment variables as in the client library.
    """
    if options.cluster is None:
        if options.consent or options.inject is not None:
            raise ValueError(f"{CONSENT} and --inject require --cluster")
        return (), PLAINTEXT
    addresses, secure = zip(*map(address_of, options.cluster.split(",")), strict=True)
    if len(set(secure)) > 1:
        raise ValueError(f"{options.cluster}: cannot mix http and https")
    if not options.consent:
        raise ValueError(
            f"{options.cluster} is an external cluster: the run takes locks, joins rings"
            f" and opens transactions there, and injects faults; pass {CONSENT} to confirm"
        )
    return addresses, ConnectOptions(
        secure[0], os.environ.get(CA, ""), os.environ.get(CREDENTIAL, "")
    )


def _kinds(options: argparse.Namespace, external: bool) -> dict[str, type[Fault]]:
    """Return the faults to inject, or those that a schedule file may name."""
    known: Mapping[str, type[Fault]] = FAULTS
    if options.namespaces:
        if external:
            raise ValueError("--namespaces cannot be combined with --cluster")
        if (reason := namespaces.unsupported_reason()) is not None:
            raise ValueError(f"--namespaces: {reason}")
        known = {name: kind for name, kind in FAULTS.items() if not kind.needs_proxy}
    if external:
        known = {name: kind for name, kind in FAULTS.items() if kind.external}
        if options.inject is not None:
            command = shlex.split(options.inject)
            own = set((options.kinds or "injected").split(",")) - set(FAULTS) - {"all"}
            known = {**known, **{name: injected(name, command) for name in sorted(own)}}
    if options.schedule is not None:
        for name in ("kinds", "rounds", "minutes"):
            named = name == "kinds" and options.inject is not None
            if getattr(options, name) is not None and not named:
                raise ValueError(f"--{name} and --schedule exclude each other")
        return dict(known)
    if options.kinds is not None:
        return parse_kinds(options.kinds, known)
    return (
        dict(known) if external else {n: kind for n, kind in default_faults().items() if n in known}
    )


def _from(lowest: int, highest: int | None = None) -> Callable[[str], int]:
    def convert(text: str) -> int:
        try:
            number = int(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not an integer") from None
        if number < lowest:
            raise argparse.ArgumentTypeError(f"{number} is below {lowest}")
        if highest is not None and number > highest:
            raise argparse.ArgumentTypeError(f"{number} is above {highest}")
        return number

    return convert


def _above(lowest: float) -> Callable[[str], float]:
    def convert(text: str) -> float:
        try:
            number = float(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not a number") from None
        if not lowest < number < float("inf"):
            raise argparse.ArgumentTypeError(f"{text} is not above {lowest:g}")
        return number

    return convert


def _log(line: str) -> None:
    print(line, flush=True)


def _failed(sentence: str, code: int) -> int:
    print(f"chaos: {sentence}", file=sys.stderr)
    return code
