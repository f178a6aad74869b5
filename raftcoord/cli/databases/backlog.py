"""`raftcoord tx backlog`: show how far the relay of a database's outbox is behind."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from raftcoord.cli.databases.base import CannotConnect
from raftcoord.cli.databases.dsn import (
    FORMS,
    NO_DATABASE,
    database_of,
    exit_with,
    reject_extra_arguments,
)
from raftcoord.cli.shared.common import AS_JSON, duration, fail, getter, show, warn
from raftcoord.errors import RaftcoordError

if TYPE_CHECKING:
    from raftcoord.contrib.sql.backlog import Report

NEEDS_HELP = 1


@click.command(context_settings={"allow_extra_args": True})
@click.option("--dsn", "dsns", required=True, multiple=True, help=FORMS)
@click.option(
    "--max-age",
    type=duration(),
    help="Exit with status 1 if the age is greater, or if a row is rejected.",
)
@AS_JSON
def backlog(dsns: tuple[str, ...], max_age: float | None, as_json: bool) -> None:
    """Show the backlog of a database's outbox, and its age.

    Rows are ready for the relay (`tx recover` or a worker), waiting in their order, or rejected.
    The age is the seconds for which the relay is behind. Rows that it holds back because their
    saga's window is full count as ready, and raise the age. A slow run or a rejected row does not.

    The command needs only SELECT on the outbox, and neither the relay nor the cluster. Pass a
    password as for `tx recover`. Exit status 69 if the database cannot be read.
    """
    reject_extra_arguments()
    if len(set(dsns)) > 1:
        warn("only the last --dsn is read: run this command once for each database")
    from raftcoord.contrib.sql.backlog import report

    try:
        database = database_of(dsns[-1], detect_dead_host=True)
        try:
            with database.connect() as connection:
                found = report(connection)
        except (database.error, CannotConnect) as error:
            exit_with(f"cannot read the outbox: {database.one_line(error)}", NO_DATABASE)
    except RaftcoordError as error:
        fail(error)
    counts = found.backlog._asdict()
    show(counts, as_json, {name: getter(name) for name in counts})
    if max_age is not None and (problems := _problems(found, max_age)):
        exit_with("; ".join(problems), NEEDS_HELP)


def _problems(found: Report, max_age: float) -> list[str]:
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
    return problems
