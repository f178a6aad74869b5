"""`raftcoord tx recover`: finish prepared parts and deliver the outbox of a database."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, NoReturn

import click

from raftcoord.cli.common import AS_JSON, duration, getter, show, warn, with_client
from raftcoord.client import Client
from raftcoord.errors import RaftcoordError

if TYPE_CHECKING:
    from raftcoord.contrib.postgres import Part

NEEDS_HELP = 1
NO_DATABASE = 69
NO_PACKAGE = 64
FOLLOW_EVERY = 5.0
RECONNECT = 1.0
POLL = 0.1
"""Seconds between reads of the outbox. A sender that executes NOTIFY cannot be prepared."""
TIMEOUTS = {
    "connect_timeout": 10,
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "tcp_user_timeout": 30_000,
}
"""libpq defaults for --follow. Without them, TCP takes up to two hours to detect a dead host."""


@click.command()
@click.option("--dsn", required=True, help="Database URL or libpq connection string.")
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
    """Finish prepared parts and deliver the outbox of a PostgreSQL database.

    Exit status 1 if a part or a message needs an operator.
    """
    try:
        import psycopg

        from raftcoord.contrib import postgres
    except ImportError:
        _exit("this needs psycopg: pip install 'psycopg[binary]'", NO_PACKAGE)
    pause = RECONNECT if follow else every
    while True:
        try:
            for found in _runs(client, dsn, prefix, (every or FOLLOW_EVERY) if follow else None):
                if found or pause is None:
                    records = [part._asdict() for part in found]
                    show(records, as_json, {name: getter(name) for name in postgres.Part._fields})
        except (psycopg.Error, RaftcoordError) as error:
            if pause is None and isinstance(error, RaftcoordError):
                raise
            message = " ".join(str(error).split())
            if pause is None:
                _exit(f"recovery failed: {message}", NO_DATABASE)
            warn(message)
        if pause is None:
            sys.exit(NEEDS_HELP if any(part.needs_help for part in found) else 0)
        time.sleep(pause)


def _runs(
    client: Client, dsn: str, prefix: str, follow_every: float | None
) -> Iterator[list[Part]]:
    """Connect, and yield the new results of each recovery. Without `follow_every`, run once."""
    import psycopg

    from raftcoord.contrib import postgres
    from raftcoord.contrib.sql import recovery

    if follow_every is not None:
        dsn = psycopg.conninfo.make_conninfo(
            "", **TIMEOUTS | psycopg.conninfo.conninfo_to_dict(dsn)
        )
    options = {} if follow_every is None else {"wait": POLL}  # a slow receiver must delay no others
    with psycopg.connect(dsn) as connection:
        reported: set[Part] = set()
        while True:
            found = postgres.recover(client, connection, prefix=prefix, **options)
            news = [part for part in found if part not in reported]
            reported, reasons = set(found), recovery.rejections(connection)
            for part in news:
                if part.gid in reasons:
                    warn(f"{part.gid} is rejected: {reasons[part.gid]}")
            yield news
            if follow_every is None:
                return
            end = time.monotonic() + follow_every
            while time.monotonic() < end:
                if sent := recovery.deliver(client, connection, POLL):
                    yield sent
                else:
                    time.sleep(POLL)


def _exit(message: str, status: int) -> NoReturn:
    warn(message)
    sys.exit(status)
