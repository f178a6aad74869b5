"""`raftcoord cluster`: show members and problems, remove members, transfer leadership."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote

import click

from raftcoord.cli.common import AS_JSON, get, getter, show, with_client
from raftcoord.client import Client
from raftcoord.errors import RaftcoordError

HAS_PROBLEMS = 1
_PATH = "/v1/cluster"


@click.group()
def cluster() -> None:
    """Show and remove members, or transfer leadership."""


@cluster.command("show")
@AS_JSON
@with_client
def show_cluster(client: Client, as_json: bool) -> None:
    """Show all members as the leader sees them, and every problem that any of them reports.

    Queries all --nodes and the members that they list. Exit status 1 if there is a problem.
    """
    views = _views(client) or [get(client, _PATH)]
    found = max(views, key=_freshness)
    others = [view for view in views if view is not found]
    problems = [text for view in (found, *others) for text in view["problems"]]
    if found["leader"] is None:
        problems += _unreachable(found, {view["node"] for view in views})
    found["problems"] = list(dict.fromkeys(problems))
    columns = {
        "member": getter("id"),
        "role": getter("role"),
        "votes": getter("voter"),
        "connected": getter("connected"),
        "lag": getter("lag"),
        "level": getter("knows_level"),
        "callers": getter("http"),
    }
    show(found if as_json else found["members"], as_json, columns)
    if found["problems"]:
        for problem in () if as_json else found["problems"]:
            click.echo(f"! {problem}")
        sys.exit(HAS_PROBLEMS)


def _views(client: Client) -> list[dict[str, Any]]:
    """Return /v1/cluster of each reachable node, sorted by id. Other clusters are ignored."""
    core = client._core
    scheme = core.urls[0].partition("://")[0]
    views: dict[str, dict[str, Any]] = {}
    asked: set[str] = set()
    urls = set(core.urls)
    while urls:
        with ThreadPoolExecutor(len(urls)) as workers:
            answers = list(workers.map(partial(_view, client), sorted(urls)))
        for view in filter(None, answers):
            cluster = next(iter(views.values()), view)["cluster"]
            if view["cluster"] == cluster:
                views.setdefault(view["node"], view)
        asked |= urls
        named = [member for view in views.values() for member in view["members"]]
        missing = {member["http"] for member in named if member["id"] not in views}
        urls = {f"{scheme}://{address}" for address in missing} - asked
    return [views[name] for name in sorted(views)]


def _view(client: Client, url: str) -> dict[str, Any] | None:
    """Return the cluster as the node at `url` sees it, or None if the request fails."""
    core = client._core
    with (
        suppress(RaftcoordError),
        Client(url, retry_timeout=1.0, ca=core.ca, credential=core.credential) as node,
    ):
        seen: dict[str, Any] = get(node, _PATH)
        return seen
    return None


def _freshness(view: dict[str, Any]) -> tuple[bool, bool, int]:
    """Return a sort key that is highest for the current leader's view."""
    return view["leader"] == view["node"], view["leader"] is not None, view["term"]


def _unreachable(found: dict[str, Any], answered: set[str]) -> Iterator[str]:
    """Yield a problem for each member that did not respond; used if no leader is known."""
    for member in found["members"]:
        if member["id"] not in answered:
            yield f"{member['id']} does not answer at {member['http']}, and may know a leader"


@cluster.command("remove")
@click.argument("member")
@with_client
def remove(client: Client, member: str) -> None:
    """Remove a member permanently.

    Stop the member first. Fails if the remaining members would have no quorum.
    """
    client._core.request("DELETE", f"{_PATH}/members/{quote(member, safe='')}", once=True)


@cluster.command("transfer")
@click.argument("member", required=False)
@AS_JSON
@with_client
def transfer(client: Client, member: str | None, as_json: bool) -> None:
    """Transfer leadership to MEMBER or to the most up-to-date voter. Writes pause briefly."""
    body = {} if member is None else {"to": member}
    found = client._core.request("POST", f"{_PATH}/transfer", body, once=member is None).value
    show(found, as_json, {"leader": getter("leader"), "term": getter("term")})
