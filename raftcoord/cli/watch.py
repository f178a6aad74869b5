"""`raftcoord watch`: stream the changes under a path."""

import json
from contextlib import closing

import click

from raftcoord.cli.shared.common import (
    AS_JSON,
    echo,
    echo_json,
    with_client,
)
from raftcoord.cli.shared.prefixes import suggesting
from raftcoord.client import Client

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
