"""`raftcoord session`: inspect and end sessions."""

import click

from raftcoord.cli.shared.common import (
    AS_JSON,
    get,
    getter,
    pages,
    show,
    warn,
    with_client,
)
from raftcoord.cli.shared.prefixes import readable_prefixes
from raftcoord.client import Client
from raftcoord.client.extensions import request


@click.group()
def session() -> None:
    """Inspect and end sessions."""


@session.command("ls")
@AS_JSON
@with_client
def list_sessions(client: Client, as_json: bool) -> None:
    """List sessions by id. Without the permission to read all, list those of your identity."""
    own = None
    if "" not in readable_prefixes(client, "sessions"):
        warn("your rules limit this list to the sessions of your identity")
        own = "true"
    columns = {
        "id": getter("id"),
        "ttl (s)": getter("ttl"),
        "ends in (s)": getter("expires_in"),
        "meta": getter("meta"),
    }
    show(pages(client, "sessions", own=own), as_json, columns)


@session.command("get")
@click.argument("number", metavar="ID", type=int)
@AS_JSON
@with_client
def get_session(client: Client, number: int, as_json: bool) -> None:
    """Show what a session holds and waits for."""
    held = get(client, f"/v1/sessions/{number}/holdings")
    rows = [
        *({"what": "holds lock", **grant} for grant in held["locks"]),
        *({"what": "leads election", **term} for term in held["elections"]),
        *({"what": f"waits for {it['kind'].removesuffix('s')}", **it} for it in held["waits"]),
        *(
            {"what": what, "name": member["ring"], "owner": member["id"]}
            for what, field in (("ring member", "members"), ("owes handoff", "former_members"))
            for member in held[field]
        ),
        *({"what": "transaction", "name": transaction} for transaction in held["transactions"]),
        *({"what": "key", "name": key} for key in held["keys"]),
    ]
    columns = {field: getter(field) for field in ("what", "name", "owner", "token")}
    show(held if as_json else rows, as_json, columns)
    if held["hidden"] and not as_json:
        warn(f"{held['hidden']} more are hidden: you may not read them, or they are binary keys")


@session.command("end")
@click.argument("number", metavar="ID", type=int)
@with_client
def end(client: Client, number: int) -> None:
    """End a session and release everything it holds."""
    request(client, "DELETE", f"/v1/sessions/{number}", key=True)
