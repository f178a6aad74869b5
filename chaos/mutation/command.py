"""Command line of `python3 -m chaos mutate`."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from chaos.exit_status import INTERRUPTED, USAGE
from chaos.mutation import record
from chaos.simulation.runner.pool import cores

if TYPE_CHECKING:
    from chaos.mutation.search import Attempt, Finding

SEEDS = 300
"""Default seeds per mutation. Any product change alters the run of every seed, and the hardest
mutations show in about one seed of 40. Each of those survives 300 seeds with a probability of
0.05 %, but 60 seeds with 22 %.
"""


def register(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the `mutate` subcommand."""
    parser = commands.add_parser(
        "mutate",
        help="inject bugs one at a time and check that the simulation catches each",
        description="Mutation testing: the simulation must catch every injected bug. A catch that"
        " differs from chaos/mutation/record.toml is printed as OTHER SEED or OTHER CHECK. It does"
        " not fail the run, because any product change alters the run of every seed. If only the"
        " checks have changed, it shows that one of them has become weaker or stricter.",
        epilog="exit status: 0 all were caught, 1 one was not or the unmodified code fails,"
        " 64 usage, 130 Ctrl-C or SIGTERM",
    )
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run only these mutations")
    parser.add_argument("--list", action="store_true", help="list the mutations and exit")
    parser.add_argument(
        "--controls",
        action="store_true",
        help="inject no bug; only check that the unmodified code passes each recorded seed",
    )
    parser.add_argument(
        "--seeds",
        type=int,
        default=SEEDS,
        metavar="N",
        help="try up to N seeds per mutation, the recorded one first (default %(default)s)",
    )
    parser.add_argument("--jobs", type=int, default=cores(), help="processes (default %(default)s)")
    parser.add_argument("--write", type=Path, metavar="FILE", help="save the table as Markdown")
    parser.add_argument(
        "--record",
        action="store_true",
        help="record the check and seed that catch each mutation; with --only, keep the others",
    )
    parser.set_defaults(go=_main)


def _main(options: argparse.Namespace) -> int:
    """Run the command. Raises OSError if the table or the record cannot be written."""
    from chaos.mutation.catalogue import MUTATIONS
    from chaos.mutation.search import Finding

    names = dict.fromkeys(options.only or MUTATIONS)
    unknown = [name for name in names if name not in MUTATIONS]
    if unknown:
        return _usage_error(f"unknown mutation {unknown[0]!r}; see --list")
    for flag, number in (("--jobs", options.jobs), ("--seeds", options.seeds)):
        if number < 1:
            return _usage_error(f"{flag} {number} is below 1")
    if options.write is not None and options.only:
        return _usage_error("--write needs all mutations; omit --only")
    if options.controls and (options.record or options.write is not None):
        return _usage_error("--controls catches no mutation; omit --record and --write")
    if options.list:
        for name in names:
            _echo(f"{name:42} {MUTATIONS[name].package:20} {MUTATIONS[name].bug}")
        return 0
    recorded = record.load()
    findings = [Finding(MUTATIONS[name], recorded.get(name), options.seeds) for name in names]
    return _run_controls(findings, options.jobs) if options.controls else _run(findings, options)


def _usage_error(sentence: str) -> int:
    print(f"chaos: {sentence}", file=sys.stderr)
    return USAGE


def _run(findings: Sequence[Finding], options: argparse.Namespace) -> int:
    from chaos.mutation.search import control_attempts, search

    try:
        search(findings, options.jobs, _print_finding)
        false_alarms = _count_false_alarms(control_attempts(findings), options.jobs)
    except KeyboardInterrupt:
        return _report_interrupt(findings)
    table = _table(findings)
    _echo(f"\n{table}")
    _print_differences(findings)
    caught = sum(finding.catch is not None for finding in findings)
    unmodified = "fails too" if false_alarms else "passes the same seeds"
    _echo(f"{caught} of {len(findings)} mutations were caught; the unmodified code {unmodified}")
    if options.record and not false_alarms:
        _update_record(findings)
    if options.write is not None and caught == len(findings):
        options.write.write_text(f"# Mutations\n\n{table}", encoding="utf-8")
        _echo(f"wrote the table to {options.write}")
    return int(caught < len(findings) or bool(false_alarms))


def _run_controls(findings: Sequence[Finding], jobs: int) -> int:
    from chaos.mutation.search import recorded_attempts

    attempts = recorded_attempts(findings)
    try:
        failed = _count_false_alarms(attempts, jobs)
    except KeyboardInterrupt:
        return INTERRUPTED
    _echo(f"the unmodified code passes {len(attempts) - failed} of {len(attempts)} runs")
    return int(failed > 0)


def _count_false_alarms(attempts: Iterable[Attempt], jobs: int) -> int:
    """Run the unmodified code, print each violation, and return their number."""
    from chaos.mutation.search import control

    count = 0
    for attempt, broken in control(attempts, jobs):
        origin = f"seed {attempt.seed}, as in {attempt.name}"
        _echo(f"UNMODIFIED CODE FAILS: {broken.judge}: {broken.text} ({origin})")
        count += 1
    return count


def _print_finding(finding: Finding) -> None:
    name = finding.mutation.name
    if finding.catch is None:
        _echo(f"{name}: NOT CAUGHT by {len(finding.verdicts)} seeds")
    elif broken := finding.verdicts[finding.catch.seed]:
        text = broken.text.partition("\n")[0]
        _echo(f"{name}: {finding.catch}: {text[:160]}")


def _report_interrupt(findings: Sequence[Finding]) -> int:
    """Print the results so far and return the exit status."""
    for finding in findings:
        if finding.verdicts and not finding.is_final:
            _echo(f"{finding.mutation.name}: undecided after {len(finding.verdicts)} seeds")
    caught = sum(finding.catch is not None for finding in findings)
    missed = sum(finding.is_final for finding in findings) - caught
    _echo(f"interrupted: {caught} mutations were caught, {missed} were not")
    return 1 if missed else INTERRUPTED


def _table(findings: Sequence[Finding]) -> str:
    """Return a Markdown table of the findings, followed by the number of catches per check.

    The check "crash" means that an assertion in raftcoord failed before any other check reported.
    """
    lines = ["| mutation | area | bug | caught by | seed |", "|---|---|---|---|---|"]
    for finding in findings:
        mutation, catch = finding.mutation, finding.catch
        check, seed = (catch.check, str(catch.seed)) if catch else ("NOT CAUGHT", "-")
        lines.append(
            f"| {mutation.name} | {mutation.package} | {mutation.bug} | {check} | {seed} |"
        )
    checks = Counter(finding.catch.check for finding in findings if finding.catch)
    counts = ", ".join(f"{check} {count}" for check, count in checks.most_common())
    return "\n".join((*lines, "", f"Caught by: {counts or 'none'}.", ""))


def _print_differences(findings: Sequence[Finding]) -> None:
    """Print the catches that differ from the record.

    They do not fail the run. Many mutations violate several rules, and the seed decides which
    violation comes first.
    """
    for finding in findings:
        name, catch, recorded = finding.mutation.name, finding.catch, finding.recorded
        if catch is None or catch == recorded:
            continue
        if recorded is None:
            _echo(f"NOT RECORDED: {name}: {catch}")
        else:
            what = "SEED" if catch.check == recorded.check else "CHECK"
            _echo(f"OTHER {what}: {name}: {catch} (recorded: {recorded})")


def _update_record(findings: Sequence[Finding]) -> None:
    """Record the catches. Other mutations keep their entries, unless they no longer exist."""
    from chaos.mutation.catalogue import MUTATIONS

    kept = {name: catch for name, catch in record.load().items() if name in MUTATIONS}
    record.save(kept | {found.mutation.name: found.catch for found in findings if found.catch})
    _echo(f"updated {record.FILE}")


def _echo(line: str) -> None:
    print(line, flush=True)
