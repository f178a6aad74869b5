"""Command line of `python3 -m chaos mutate`."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from chaos.simulation.runner.pool import cores

if TYPE_CHECKING:
    from chaos.mutation.search import Finding, Play, Search

USAGE = 64
INTERRUPTED = 130


def register(
    commands: argparse._SubParsersAction[argparse.ArgumentParser], play: Play | None = None
) -> None:
    """Add the `mutate` subcommand.

    Args:
        play: module-level function that runs one attempt; tests replace it.
    """
    parser = commands.add_parser(
        "mutate",
        help="inject bugs one at a time and check that the simulation catches each",
        description="Mutation testing: the simulation must catch every injected bug.",
        epilog="exit status: 0 all were caught, 1 one was not, 64 usage, 130 Ctrl-C or SIGTERM",
    )
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run only these mutations")
    parser.add_argument("--list", action="store_true", help="list the mutations and exit")
    parser.add_argument("--seeds", type=int, metavar="N", help="try up to N seeds per mutation")
    parser.add_argument("--jobs", type=int, default=cores(), help="processes (default %(default)s)")
    parser.add_argument("--write", type=Path, metavar="FILE", help="save the table as Markdown")
    parser.set_defaults(go=lambda options: _main(options, play))


def _main(options: argparse.Namespace, play: Play | None) -> int:
    """Run the command. Raises OSError if the table cannot be written."""
    from chaos.mutation import search
    from chaos.mutation.catalogue import MUTATIONS

    unknown = [name for name in options.only or () if name not in MUTATIONS]
    if unknown:
        return _usage_error(f"unknown mutation {unknown[0]!r}; see --list")
    for name, number in (("--jobs", options.jobs), ("--seeds", options.seeds)):
        if number is not None and number < 1:
            return _usage_error(f"{name} {number} is below 1")
    if options.write is not None and options.only:
        return _usage_error("--write needs all mutations; omit --only")
    chosen = [MUTATIONS[name] for name in options.only or MUTATIONS]
    if options.list:
        for mutation in chosen:
            _echo(f"{mutation.name:42} {mutation.area:14} {mutation.breaks}")
        return 0
    plan = search.Search(chosen, options.jobs, most=options.seeds, play=play or search.play)
    return _run_search(plan, options.write)


def _usage_error(sentence: str) -> int:
    print(f"chaos: {sentence}", file=sys.stderr)
    return USAGE


def _run_search(search: Search, page: Path | None) -> int:
    finished: list[Finding] = []

    def on_result(finding: Finding) -> None:
        finished.append(finding)
        _print_finding(finding)

    try:
        findings = search.run(on_result)
        wrong = search.control(findings)
    except KeyboardInterrupt:
        caught = sum(finding.seed is not None for finding in finished)
        _echo(f"interrupted: {caught} mutations were caught, {len(finished) - caught} were not")
        return INTERRUPTED if caught == len(finished) else 1
    missed = [finding for finding in findings if finding.seed is None]
    table = format_table(findings)
    _echo(f"\n{table}")
    for attempt, broken in wrong:
        name, seed = attempt.name, attempt.seed
        _echo(f"UNMODIFIED CODE FAILS: {broken.judge}: {broken.text} (seed {seed}, as in {name})")
    _print_summary(findings, missed, bool(wrong))
    if page is not None and not missed:
        page.write_text(f"# Mutations\n\n{table}", encoding="utf-8")
        _echo(f"wrote the table to {page}")
    return int(bool(missed or wrong))


def format_table(findings: Sequence[Finding]) -> str:
    """Return a Markdown table of the findings, followed by the number of catches per judge.

    The judge "crash" means that an assertion in raftcoord failed before any judge reported.
    """
    lines = ["| mutation | area | bug | caught by | seed |", "|---|---|---|---|---|"]
    for finding in findings:
        mutation = finding.mutation
        judge = "NOT CAUGHT" if finding.broken is None else finding.broken.judge
        cells = (mutation.name, mutation.area, mutation.breaks, judge, str(finding.seed or "-"))
        lines.append(f"| {' | '.join(cells)} |")
    judges = Counter(finding.broken.judge for finding in findings if finding.broken is not None)
    counts = ", ".join(f"{judge} {count}" for judge, count in judges.most_common())
    return "\n".join((*lines, "", f"Caught by: {counts or 'none'}.", ""))


def _print_finding(finding: Finding) -> None:
    name = finding.mutation.name
    if finding.broken is None:
        _echo(f"{name}: NOT CAUGHT by {finding.tried} seeds")
        return
    text = finding.broken.text.partition("\n")[0]
    _echo(f"{name}: {finding.broken.judge}, seed {finding.seed}: {text[:160]}")


def _print_summary(findings: Sequence[Finding], missed: Sequence[Finding], wrong: bool) -> None:
    caught = len(findings) - len(missed)
    control = "fails too" if wrong else "passes the same seeds"
    _echo(f"{caught} of {len(findings)} mutations were caught; the unmodified code {control}")


def _echo(line: str) -> None:
    print(line, flush=True)
