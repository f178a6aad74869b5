"""`raftcoord tx backlog`: show how far the relay of a database's outbox is behind."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from raftcoord.cli.databases.dsn import FORMS, exit_with, reading, reject_extra_arguments
from raftcoord.cli.databases.status import local_time
from raftcoord.cli.shared.common import AS_JSON, duration, getter, show, warn

if TYPE_CHECKING:
    from raftcoord.contrib.sql.backlog import Report
    from raftcoord.contrib.sql.runs.inspection import Lost

NEEDS_HELP = 1
_LOST: dict[str, Callable[[Any], object]] = {
    "lost run": getter("key"),
    "found": lambda run: local_time(run["lost"]),
    "was": getter("state_when_lost"),
    "step": getter("step"),
    "signals": lambda run: json.dumps(run["signals"], ensure_ascii=False),
}


@click.command(context_settings={"allow_extra_args": True})
@click.option("--dsn", "dsns", required=True, multiple=True, help=FORMS)
@click.option(
    "--max-age",
    type=duration(),
    help="Exit with status 1 if the age is greater, a row is rejected, or a run is lost.",
)
@AS_JSON
def backlog(dsns: tuple[str, ...], max_age: float | None, as_json: bool) -> None:
    """Show the backlog of a database's outbox, and its age.

    Rows are ready for the relay (`tx recover` or a worker), waiting in their order, or rejected.
    The age is the seconds for which the relay is behind. Rows that it holds back because their
    saga's window is full count as ready, and raise the age. A slow run or a rejected row does not.

    If runs of a Saga with db= are lost, it also shows their number, and the first 100 with their
    signals. That needs SELECT on the table of runs; in PostgreSQL, --max-age fails without it once
    that table is in use.

    Otherwise it needs only SELECT on the outbox, and neither the relay nor the cluster. Pass a
    password as for `tx recover`. Exit status 69 if the database cannot be read.
    """
    reject_extra_arguments()
    if len(set(dsns)) > 1:
        warn("only the last --dsn is read: run this command once for each database")
    from raftcoord.contrib.sql.backlog import report
    from raftcoord.contrib.sql.runs import inspection

    with reading(dsns[-1], "the outbox") as connection:
        found = report(connection)
        lost = inspection.lost(connection)
    counts = found.backlog._asdict() | ({"lost": lost.total} if lost.total else {})
    columns = {name: getter(name) for name in counts}
    show(counts | ({"lost_runs": lost.runs} if lost.total else {}), as_json, columns)
    if lost.total and not as_json:
        click.echo()
        show(lost.runs, as_json, _LOST)
    if max_age is not None and (problems := _problems(found, lost, max_age)):
        exit_with("; ".join(problems), NEEDS_HELP)


def _problems(found: Report, lost: Lost, max_age: float) -> list[str]:
    """Return the reasons for which the check fails."""
    problems = []
    if found.held_age > max_age:
        problems.append(
            f"{found.held} rows are held back, the oldest for {found.held_age:.1f} s, more than"
            f" --max-age, because the window of {', '.join(found.sagas) or 'their saga'} was full:"
            " check with `raftcoord workers` that a relay and enough workers run, with"
            " `raftcoord tx ls --problem any` that the runs do not fail, and with `raftcoord budget"
            " show` that transactions have space"
        )
    elif found.relay_age > max_age:  # a held row counts for this age while a relay tries it
        problems.append(
            f"the relay is {found.relay_age:.1f} s behind, more than --max-age: check that"
            " `raftcoord worker` or `raftcoord tx recover` runs for this database, and read its log"
        )
    if found.backlog.rejected:
        problems.append(
            f"{found.backlog.rejected} rows are rejected: read the reason in the outbox's column"
            " `error` or in the relay's log, and fix the cause or delete the row"
        )
    if lost.is_denied:
        problems.append(
            "lost runs cannot be found, because this role may not read the table of runs: run"
            " `grant select on raftcoord.runs to ROLE`"
        )
    if lost.total:
        problems.append(
            f"{lost.total} runs are lost, because neither the outbox nor the cluster will continue"
            " them: read each with `raftcoord tx status`, finish or undo its work by hand, and then"
            " record that with `raftcoord tx close`"
        )
    return problems
