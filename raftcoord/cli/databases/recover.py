"""`raftcoord tx recover`: finish prepared parts and deliver the outbox of a database."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from raftcoord.cli.common import AS_JSON, duration, getter, show, warn, with_client
from raftcoord.cli.databases.base import CannotConnect, Database
from raftcoord.cli.databases.dsn import (
    DSN,
    NO_DATABASE,
    database_of,
    exit_with,
    reject_extra_arguments,
)
from raftcoord.client import Client
from raftcoord.errors import RaftcoordError

if TYPE_CHECKING:
    from raftcoord.contrib.sql import Part

NEEDS_HELP = 1
FOLLOW_EVERY = 5.0
RECONNECT = 1.0
POLL = 0.1
"""Seconds between reads of the outbox. A sender that executes NOTIFY cannot be prepared."""


@click.command(context_settings={"allow_extra_args": True})
@DSN
@click.option("--every", type=duration(low=0.1), help="Repeat with this pause between runs.")
@click.option(
    "--follow",
    is_flag=True,
    help="Run as a service: deliver messages at once, and recover every 5 seconds or --every.",
)
@click.option(
    "--prefix", default="", help="Prefix of this identity's rule for transactions, if it has one."
)
@AS_JSON
@with_client
def recover(
    client: Client, dsn: str, every: float | None, follow: bool, prefix: str, as_json: bool
) -> None:
    """Finish prepared parts and deliver the outbox of a database.

    The database is PostgreSQL, MySQL, MariaDB or SQLite. To keep a password off the command line,
    set PGPASSWORD or MYSQL_PWD, or end a MySQL URL with ?read_default_file=PATH.

    Exit status 1 if a part or a message needs an operator.
    """
    reject_extra_arguments()
    database = database_of(dsn, detect_dead_host=follow)
    from raftcoord.contrib import sql

    # `pause` is None for a single recovery, which exits on an error. With --every or --follow, the
    # command must outlast outages, so it warns and connects again.
    pause = RECONNECT if follow else every
    follow_every = (every or FOLLOW_EVERY) if follow else None
    while True:
        try:
            for found in _runs(client, database, prefix, follow_every):
                # A repeating command stays silent while it finds nothing.
                if found or pause is None:
                    records = [part._asdict() for part in found]
                    show(records, as_json, {name: getter(name) for name in sql.Part._fields})
        except (database.error, CannotConnect, RaftcoordError) as error:
            if pause is None and isinstance(error, RaftcoordError):
                raise
            message = database.one_line(error)
            if pause is None:
                exit_with(f"recovery failed: {message}", NO_DATABASE)
            warn(message)
        if pause is None:
            sys.exit(NEEDS_HELP if any(part.needs_help for part in found) else 0)
        time.sleep(pause)


def _runs(
    client: Client, database: Database, prefix: str, follow_every: float | None
) -> Iterator[list[Part]]:
    """Connect, and yield the new results of each recovery. Without `follow_every`, run once."""
    from raftcoord.contrib import sql
    from raftcoord.contrib.sql import recovery

    with database.connect() as connection:
        if follow_every is None:
            yield _explained(sql.recover(client, connection, prefix=prefix), connection)
            return
        jobs = recovery.Recovery(client, connection, prefix)
        reported: set[Part] = set()
        while True:
            found = jobs.run(POLL)  # a slow receiver must delay no others
            yield _explained([part for part in found if part not in reported], connection)
            reported = set(found)
            if jobs.refusal is not None:
                warn(str(jobs.refusal))
            end = time.monotonic() + follow_every
            while time.monotonic() < end:
                if database.is_replaced():
                    return
                if sent := jobs.deliver(POLL):
                    yield sent
                # Also after a delivery, or steady traffic would keep every old row.
                if not jobs.clean_up() and not sent:
                    time.sleep(POLL)
            if jobs.refusal is not None:
                return  # only a new connection gets a privilege that was granted meanwhile


def _explained(found: list[Part], connection: object) -> list[Part]:
    """Print the reason for each rejected row, and return the results."""
    from raftcoord.contrib.sql import recovery

    reasons = recovery.rejections(connection)
    for part in found:
        if part.gid in reasons:
            warn(f"{part.gid} is rejected: {reasons[part.gid]}")
    return found
