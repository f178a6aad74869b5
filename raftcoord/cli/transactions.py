"""`raftcoord tx`: inspect and resolve transactions."""

from __future__ import annotations

import click

from raftcoord.cli.common import AS_JSON, get, getter, pages, show, with_client
from raftcoord.cli.postgres import recover
from raftcoord.client import Client


@click.group()
def tx() -> None:
    """Inspect and resolve transactions."""


tx.add_command(recover)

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
