"""`raftcoord cluster`: show members and problems, remove members, transfer leadership."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from urllib.parse import quote

import click

from raftcoord.cli.common import AS_JSON, echo, get, getter, show, warn, with_client
from raftcoord.cli.reports import distinct_problems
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
    views, errors = _views(client)
    views = views or [get(client, _PATH)]
    found = max(views, key=_freshness)
    others = [view for view in views if view is not found]
    problems = [text for view in (found, *others) for text in view["problems"]]
    responded = {view["node"] for view in views}
    found["unanswered"] = {}
    for member in found["members"]:
        name, error = member["id"], errors.get(member["http"])
        if name not in responded and error is not None:
            found["unanswered"][name] = error.detail
            problems += _unanswered_problems(member, error, has_leader=found["leader"] is not None)
    found["problems"] = distinct_problems(problems)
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
    if not as_json:
        _print_health(found)
    if found["problems"]:
        sys.exit(HAS_PROBLEMS)


def _print_health(found: dict[str, Any]) -> None:
    if found.get("tolerated_failures", -1) >= 0:  # older nodes omit it
        echo(f"Voters that can fail without stopping writes: {found['tolerated_failures']}")
    for problem in (*found["problems"], *found.get("warnings", ())):
        echo(f"! {problem}")
    for name, reason in found["unanswered"].items():
        warn(f"the problems that only {name} knows are missing: {reason}")


def _unanswered_problems(
    member: dict[str, Any], error: RaftcoordError, *, has_leader: bool
) -> Iterator[str]:
    """Yield the problems of a member that did not respond.

    An unreachable address alone is no problem: it may be private to the cluster's network.
    """
    if not has_leader:
        yield f"{member['id']} does not answer at {member['http']}, and may know a leader"
    if error.fields.get("reason") == "tls" and "has expired" in error.detail:
        yield error.detail


def _views(client: Client) -> tuple[list[dict[str, Any]], dict[str, RaftcoordError]]:
    """Return /v1/cluster of each node that responds, sorted by id, and the errors by address."""
    core = client._core
    scheme = core.urls[0].partition("://")[0]
    views: dict[str, dict[str, Any]] = {}
    errors: dict[str, RaftcoordError] = {}
    asked: set[str] = set()
    urls = set(core.urls)
    while urls:
        with ThreadPoolExecutor(len(urls)) as workers:
            answers = list(workers.map(partial(_view, client), sorted(urls)))
        for url, view in zip(sorted(urls), answers, strict=True):
            if isinstance(view, RaftcoordError):
                errors[url.partition("://")[2]] = view
            elif view["cluster"] == next(iter(views.values()), view)["cluster"]:
                views.setdefault(view["node"], view)
            else:
                warn(f"{url} is left out: it belongs to another cluster, {view['cluster']}")
        asked |= urls
        named = [member for view in views.values() for member in view["members"]]
        missing = {member["http"] for member in named if member["id"] not in views}
        urls = {f"{scheme}://{address}" for address in missing} - asked
    return [views[name] for name in sorted(views)], errors


def _view(client: Client, url: str) -> dict[str, Any] | RaftcoordError:
    """Return the cluster as the node at `url` sees it, or the error of the request."""
    core = client._core
    try:
        with Client(url, retry_timeout=1.0, ca=core.ca, credential=core.credential) as node:
            seen: dict[str, Any] = get(node, _PATH)
            return seen
    except RaftcoordError as error:
        return error


def _freshness(view: dict[str, Any]) -> tuple[bool, bool, int]:
    """Return a sort key that is highest for the current leader's view."""
    return view["leader"] == view["node"], view["leader"] is not None, view["term"]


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
