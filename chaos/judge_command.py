"""`chaos judge`: check saved histories. `chaos run` also uses this for its verdict."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from chaos import checkers, exit_status, history
from chaos.checkers import Checker, Verdict
from chaos.history import History, Invoke, Operation, Result, Unreadable
from chaos.inputs import reading
from chaos.report import report
from cluster.environment import SetupError, install, is_in_venv

MALFORMED = (
    LookupError,
    TypeError,
    ValueError,
    AttributeError,
    ArithmeticError,
    RecursionError,
)
"""Exceptions that checkers raise on malformed arguments or responses."""


def register(commands: Any) -> None:
    """Add the command to the sub-parsers of an argument parser."""
    parser = commands.add_parser("judge", help="check saved histories, merged into one")
    parser.add_argument("file", type=Path, nargs="+")
    parser.add_argument("--report", type=Path, help="also write the report as an HTML page")
    parser.set_defaults(go=_judge)


def verdict(found: History, files: Sequence[Path]) -> Verdict:
    """Check a history loaded from `files` and print the verdict.

    Raises Unreadable with the line of the first operation that a checker cannot interpret.
    """
    try:
        result = checkers.check_history(found)
    except MALFORMED as error:
        raise _locate_error(found, files, error) from error
    for line in report(found, result):
        print(line, flush=True)
    return result


def exit_code(result: Verdict, *, interrupted: bool = False) -> int:
    """Return the exit status for a verdict."""
    return exit_status.of_checks(
        violated=not result.good, undecided=bool(result.undecided), interrupted=interrupted
    )


def write_report(file: Path, found: History, result: Verdict, run: Mapping[str, Any]) -> None:
    """Write the HTML report, or print why not: the verdict does not depend on Plotly."""
    try:
        if is_in_venv():
            install("report")
        from chaos.report import page

        page.write(file, found, result, dict(run))  # imports Plotly
    except (SetupError, ModuleNotFoundError) as error:
        print(f"chaos: wrote no report, which needs plotly: {error}", file=sys.stderr)
        return
    print(f"report: {file}", flush=True)


def _judge(options: argparse.Namespace) -> int:
    with reading(*options.file):
        found = history.load(*options.file)
    result = verdict(found, options.file)
    if options.report is not None:
        write_report(options.report, found, result, found.run)
    return exit_code(result)


def _locate_error(found: History, files: Sequence[Path], error: Exception) -> Unreadable:
    """Locate the malformed operation: the end of the shortest prefix that crashes a checker."""
    for name, checker in checkers.CHECKERS.items():
        if _crash(checker, found) is None:
            continue
        low, high = -1, len(found.operations)  # the first `high` operations crash it
        while high - low > 1:
            middle = (low + high) // 2
            if _crash(checker, _prefix(found, middle)) is None:
                low = middle
            else:
                high = middle
        why = _crash(checker, _prefix(found, high)) or error
        result = f"the {name} checker cannot interpret it ({type(why).__name__}: {why})"
        if high == 0:
            return Unreadable(str(files[0]), 1, result)
        item = found.operations[high - 1]
        file, line, answered = _position(files, item)
        where = f", answered in line {answered}" if answered is not None else ""
        return Unreadable(file, line, f"operation {item.id}, {item.kind}{where}: {result}")
    return Unreadable(str(files[0]), 1, f"{type(error).__name__}: {error}")


def _prefix(found: History, operations: int) -> History:
    return replace(found, operations=found.operations[:operations])


def _crash(checker: Checker, found: History) -> Exception | None:
    """Return the exception that the checker raises, if any."""
    try:
        for _ in checker(found):
            continue
    except MALFORMED as error:
        return error
    return None


def _position(files: Sequence[Path], item: Operation) -> tuple[str, int, int | None]:
    """Return an operation's file and the line numbers of its invocation and result."""
    for file in files:
        lines: dict[type, int] = {}
        for number, line in enumerate(history.read_lines(file), 1):
            if isinstance(line, Invoke | Result) and line.id == item.id:
                lines[type(line)] = number
        if Invoke in lines:
            return str(file), lines[Invoke], lines.get(Result)
    return str(files[0]), 1, None
