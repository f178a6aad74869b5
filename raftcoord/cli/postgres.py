"""`raftcoord tx recover`: finish what clients have left in a PostgreSQL database."""

from __future__ import annotations

import sys
import time
from typing import NoReturn

import click

from raftcoord.cli.common import AS_JSON, duration, getter, show, with_client
from raftcoord.client import Client
from raftcoord.errors import RaftcoordError

NEEDS_HELP = 1
NO_DATABASE = 69
NO_PACKAGE = 64


@click.command()
@click.option("--dsn", required=True, help="Database URL or libpq connection string.")
@click.option("--every", type=duration(low=0.1), help="Repeat with this pause between runs.")
@AS_JSON
@with_client
def recover(client: Client, dsn: str, every: float | None, as_json: bool) -> None:
    """Finish prepared parts of decided transactions in a PostgreSQL database.

    Exit status 1 if an operator has to finish a part.
    """
    try:
        import psycopg

        from raftcoord.contrib import postgres
    except ImportError:
        _exit("this needs psycopg: pip install 'psycopg[binary]'", NO_PACKAGE)
    while True:
        try:
            with psycopg.connect(dsn) as connection:
                found = postgres.recover(client, connection)
        except (psycopg.Error, RaftcoordError) as error:
            if every is None and isinstance(error, RaftcoordError):
                raise
            message = " ".join(str(error).split())
            if every is None:
                _exit(f"recovery failed: {message}", NO_DATABASE)
            click.echo(f"raftcoord: {message}", err=True)
        else:
            if found or every is None:
                records = [part._asdict() for part in found]
                show(records, as_json, {field: getter(field) for field in postgres.Part._fields})
            if every is None:
                sys.exit(NEEDS_HELP if any(part.needs_help for part in found) else 0)
        time.sleep(every)


def _exit(message: str, status: int) -> NoReturn:
    click.echo(f"raftcoord: {message}", err=True)
    sys.exit(status)
