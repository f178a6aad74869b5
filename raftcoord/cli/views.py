"""`raftcoord election`, `ring`, `session` and `watch`."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from urllib.parse import quote

import click

from raftcoord.cli.rings import partitions, pollers
from raftcoord.cli.shared.common import (
    AS_JSON,
    echo,
    echo_json,
    get,
    getter,
    next_waiters,
    pages,
    show,
    warn,
    with_client,
)
from raftcoord.cli.shared.prefixes import readable_entries, readable_prefixes, suggesting
from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.errors import UnknownRing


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


@click.group()
def ring() -> None:
    """Inspect and delete hash rings, and look up keys."""


@ring.command("ls")
@click.argument("prefix", default="")
@AS_JSON
@with_client
def list_rings(client: Client, prefix: str, as_json: bool) -> None:
    """List all rings with their settings, or those whose name starts with PREFIX."""
    records = []
    for listed in readable_entries(client, "rings", prefix):  # only names and versions
        with suppress(UnknownRing):  # deleted meanwhile
            record = get(client, f"/v1/rings/{quote(listed['name'], safe='')}")
            record["member_count"] = len(record.pop("members"))
            records.append(record)
    columns = {
        "name": getter("name"),
        "version": getter("version"),
        "hash": getter("hash"),
        "members": getter("member_count"),
        "virtual nodes": lambda record: record["virtual_nodes"] or None,
        "replicas": getter("replicas"),
        "handoff": getter("handoff"),
    }
    if any("partitions" in record for record in records):
        columns["partitions"] = lambda record: (
            len(partitions.ids_of(record)) if "partitions" in record else None
        )
    show(records, as_json, columns)


@ring.command("members")
@click.argument("name")
@AS_JSON
@with_client
def members(client: Client, name: str, as_json: bool) -> None:
    """List the members of a ring, with their partitions if it has any.

    A second table has the partitions that are moving: they wait until their previous owner has
    stopped serving them. The tables shorten long lists. With --json, each member has all its
    `partitions`, and in `moving` all that move from it or to it.

    The workers of a poller also show their number of keys, how many of those are failing or
    overdue, whether their listing fails, and their last error. With --json, that is `meta.poller`.
    """
    target = f"/v1/rings/{quote(name, safe='')}"
    found = get(client, target)
    fields = ("id", "weight", "state", "zone", "address", "session")
    columns = {field: getter(field) for field in fields}
    status = pollers.columns_for(found["members"])
    if "partitions" in found:
        shares = get(client, f"{target}/shares") if found["handoff"] else None
        moving = getter("moving", "partitions")(shares) or []
        partitions.show_members(found["members"], moving, as_json, first=columns, last=status)
    else:
        show(found["members"], as_json, {**columns, **status})


@ring.command("get")
@click.argument("name")
@click.argument("key")
@click.option(
    "-n", "count", type=int, help="Number of members to return. Default: the ring's replicas."
)
@AS_JSON
@with_client
def lookup(client: Client, name: str, key: str, count: int | None, as_json: bool) -> None:
    """Show the members responsible for a key, primary first.

    A partition's name is a key of that partition, but its number is not: see `ring members`.
    """
    more = "" if count is None else f"&n={count}"
    target = f"/v1/rings/{quote(name, safe='')}/lookup?key={quote(key, safe='')}{more}"
    columns = {"members": getter("members"), "version": getter("version"), "state": getter("state")}
    show(get(client, target), as_json, columns)


@ring.command("plan")
@click.argument("name")
@click.argument("before", type=int)
@click.argument("after", type=int, required=False)
@AS_JSON
@with_client
def plan(client: Client, name: str, before: int, after: int | None, as_json: bool) -> None:
    """Show the ranges that move between versions BEFORE and AFTER (default: current).

    If the ring has partitions, each range lists those in it.
    """
    target = f"/v1/rings/{quote(name, safe='')}/plan?from={before}&limit=1000"
    found = get(client, target if after is None else f"{target}&to={after}")
    while found["next"] is not None:  # `to` keeps all pages in one version if the ring changes
        page = get(client, f"{target}&to={found['to']}&after={found['next']}")
        found["ranges"] += page["ranges"]
        found["next"] = page["next"]
    columns = {field: getter(field) for field in ("from", "to", "first", "last")}
    columns["share"] = lambda moved: f"{moved['share']:.3%}"
    later = get(client, f"/v1/rings/{quote(name, safe='')}?version={found['to']}")
    if ids := partitions.ids_of(later):
        partitions.add_to_ranges(found["ranges"], ids)
        columns["partitions"] = lambda moved: partitions.abridged(moved["partitions"])
    show(found if as_json else found["ranges"], as_json, columns)


@ring.command("delete")
@click.argument("name")
@AS_JSON
@with_client
def delete_ring(client: Client, name: str, as_json: bool) -> None:
    """Delete a ring with its members. A handoff ring must be empty."""
    found = request(client, "DELETE", f"/v1/rings/{quote(name, safe='')}").value
    show(found, as_json, {"name": getter("name"), "version": getter("version")})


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


_WATCHED = {kind: f"{kind}/" for kind in ("locks", "elections", "once", "rings")}
"""The kinds whose paths continue with a name, and the start of those paths."""


@click.command()
@click.argument("prefix", default="")
@click.option("--since", type=int, help="Start after this revision instead of now.")
@click.option("--exact", is_flag=True, help="Watch only the path PREFIX, not longer names.")
@AS_JSON
@with_client
def watch(client: Client, prefix: str, since: int | None, exact: bool, as_json: bool) -> None:
    """Stream the changes under a path: raftcoord watch locks/orders

    PREFIX is the start of a resource's path below /v1, such as sessions/ID or elections/NAME,
    so locks/shard-1 includes locks/shard-10 unless you add --exact. Each line has
    the revision, the kind of change, its path and its data. For keys, use `key watch`.
    """
    kind, _, name = prefix.partition("/")
    if kind == "keys":
        raise click.UsageError("Keys have a watch of their own: raftcoord key watch PREFIX")
    if exact and not name:
        raise click.UsageError("--exact needs a whole path, such as locks/orders.")
    with (
        suggesting(client, "watch", _WATCHED),
        closing(client.watch(prefix, since=since)) as changes,
    ):
        for change in changes:
            if exact and change.path != prefix:
                continue
            if as_json:
                echo_json(change._asdict())
            else:
                echo(f"{change.revision} {change.kind} {change.path} {json.dumps(change.data)}")
