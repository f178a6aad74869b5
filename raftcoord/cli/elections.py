"""`raftcoord election`: inspect elections, or depose a leader."""

from urllib.parse import quote

import click

from raftcoord.cli.shared.common import (
    AS_JSON,
    get,
    getter,
    next_waiters,
    show,
    warn,
    with_client,
)
from raftcoord.cli.shared.prefixes import readable_entries
from raftcoord.client import Client
from raftcoord.client.extensions import request


@click.group()
def election() -> None:
    """Inspect elections, or depose a leader."""


_ELECTION = {
    "name": getter("name"),
    "leader": getter("leader", "owner"),
    "token": getter("leader", "token"),
    "waiting": getter("queue"),
    "next": next_waiters,
    "value": getter("value"),
}


@election.command("ls")
@click.argument("prefix", default="")
@AS_JSON
@with_client
def list_elections(client: Client, prefix: str, as_json: bool) -> None:
    """List all elections, or those whose name starts with PREFIX."""
    show(readable_entries(client, "elections", prefix), as_json, _ELECTION)


@election.command("get")
@click.argument("name")
@AS_JSON
@with_client
def get_election(client: Client, name: str, as_json: bool) -> None:
    """Show the leader and value of an election."""
    show(get(client, f"/v1/elections/{quote(name, safe='')}"), as_json, _ELECTION)


@election.command()
@click.argument("name")
@click.option("--token", type=int, help="Depose only the leader with this token.")
@AS_JSON
@with_client
def depose(client: Client, name: str, token: int | None, as_json: bool) -> None:
    """End the leader's term by force; the next candidate takes over.

    The leader notices at its next renewal, and may act as the leader until then. Exit status 1 if
    there was no such leader.
    """
    query = "" if token is None else f"?token={token}"
    found = request(client, "DELETE", f"/v1/elections/{quote(name, safe='')}{query}").value
    show(found, as_json, {"name": getter("name"), "ended token": getter("token")})
    if found["token"] is None:
        which = " with that token" if token else ""
        warn(f"{name} has no leader{which}")
        raise SystemExit(1)
