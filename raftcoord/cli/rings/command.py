"""`raftcoord ring`: inspect and delete hash rings, and look up keys."""

from contextlib import suppress
from urllib.parse import quote

import click

from raftcoord.cli.rings import partitions, pollers
from raftcoord.cli.shared.common import (
    AS_JSON,
    get,
    getter,
    show,
    with_client,
)
from raftcoord.cli.shared.prefixes import readable_entries
from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.errors import UnknownRing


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
