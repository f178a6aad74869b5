"""`raftcoord tx backlog`: show how far the relay of a database's outbox is behind."""

from __future__ import annotations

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

TOO_OLD = 1


@click.command(context_settings={"allow_extra_args": True})
@click.option("--dsn", "dsns", required=True, multiple=True, help=FORMS)
@click.option("--max-age", type=duration(), help="Exit with status 1 if the age is greater.")
@AS_JSON
def backlog(dsns: tuple[str, ...], max_age: float | None, as_json: bool) -> None:
    """Show the backlog of a database's outbox, and its age.

    Rows are ready for the relay (`tx recover` or a worker), waiting in their order, or rejected.
    The age is the seconds for which the relay is behind; a slow saga or a rejected row does not
    raise it.

    The command needs only SELECT on the outbox, and neither the relay nor the cluster. Pass a
    password as for `tx recover`. Exit status 69 if the database cannot be read.
    """
    reject_extra_arguments()
    if len(set(dsns)) > 1:
        warn("only the last --dsn is read: run this command once for each database")
    from raftcoord.contrib import sql

    try:
        database = database_of(dsns[-1], detect_dead_host=True)
        try:
            with database.connect() as connection:
                found = sql.backlog(connection)
        except (database.error, CannotConnect) as error:
            exit_with(f"cannot read the outbox: {database.one_line(error)}", NO_DATABASE)
    except RaftcoordError as error:
        fail(error)
    show(found._asdict(), as_json, {name: getter(name) for name in found._fields})
    if max_age is not None and found.age > max_age:
        text = (
            f"the relay is {found.age:.1f} s behind, more than --max-age: check that"
            " `raftcoord worker` or `raftcoord tx recover` runs for this database, and read its log"
        )
        exit_with(text, TOO_OLD)
