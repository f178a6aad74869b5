"""`raftcoord tx`: inspect and resolve transactions, and recover their parts in PostgreSQL."""

from __future__ import annotations

import sys
import time
from typing import NoReturn

import click

from raftcoord.cli.common import AS_JSON, duration, get, getter, pages, show, with_client
from raftcoord.client import Client
from raftcoord.errors import RaftcoordError

NEEDS_HELP = 1
NO_DATABASE = 69
NO_PACKAGE = 64


@click.group()
def tx() -> None:
    """Inspect and resolve transactions."""


_TRANSACTION = {
    "id": getter("id"),
    "state": getter("state"),
    "decision": getter("decision"),
    "reason": getter("reason"),
    "participants": lambda record: [
        f"{name}: {part['vote'] or 'no vote'}{', done' if part['acked'] else ''}"
        for name, part in record["participants"].items()
    ],
}


@tx.command("ls")
@click.option(
    "--state",
    type=click.Choice(["open", "committed", "aborted", "finished"]),
    help="Filter by state.",
)
@AS_JSON
@with_client
def list_transactions(client: Client, state: str | None, as_json: bool) -> None:
    """List transactions by id.

    A committed transaction is finished once all participants have acknowledged it.
    """
    show(pages(client, "transactions", state=state), as_json, _TRANSACTION)


@tx.command("show")
@click.argument("number", type=int)
@AS_JSON
@with_client
def show_transaction(client: Client, number: int, as_json: bool) -> None:
    """Show one transaction."""
    show(get(client, f"/v1/transactions/{number}"), as_json, _TRANSACTION)


@tx.command("resolve")
@click.argument("number", type=int)
@click.argument("what", type=click.Choice(["commit", "rollback", "retry", "forget"]))
@AS_JSON
@with_client
def resolve(client: Client, number: int, what: str, as_json: bool) -> None:
    """Commit or roll back a transaction, retry its callbacks, or forget a committed one.

    Forgetting cannot be undone.
    """
    target = f"/v1/transactions/{number}/{what}"
    found = client._core.request("POST", target, key=client._core.owners.unique_id()).value
    columns = {"id": getter("id"), "state": getter("state"), "decision": getter("decision")}
    show(found, as_json, columns)


@tx.command()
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
