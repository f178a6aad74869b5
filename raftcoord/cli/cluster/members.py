"""`raftcoord cluster`: show members and problems, remove members, transfer leadership."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import click

from raftcoord.cli.cluster.asking import IS_NAMESAKE, Responses, View, ask_members
from raftcoord.cli.cluster.can_stop import can_stop
from raftcoord.cli.cluster.reports import distinct_records
from raftcoord.cli.shared.common import (
    AS_JSON,
    duration,
    echo,
    get,
    getter,
    show,
    warn,
    with_client,
)
from raftcoord.client import Client, Unavailable
from raftcoord.client.extensions import request
from raftcoord.errors import Forbidden, Overloaded, StateError, Unauthenticated

HAS_PROBLEMS = 1
INTERVAL = 0.5
"""Seconds between two rounds of requests while waiting."""
_PATH = "/v1/cluster"
_REFUSALS = (Unauthenticated, Forbidden)


@click.group()
def cluster() -> None:
    """Show, check and remove members, or transfer leadership."""


cluster.add_command(can_stop)


@cluster.command("show")
@click.option(
    "--wait",
    type=duration(),
    help="Repeat for this long, until there is a leader, all members vote, and no problem is left.",
)
@click.option(
    "--voters",
    type=click.IntRange(1),
    metavar="COUNT",
    help="Count it as a problem if fewer members vote, as when a new node has not joined yet.",
)
@AS_JSON
@with_client
def show_cluster(client: Client, wait: float | None, voters: int | None, as_json: bool) -> None:
    """Show all members as the leader sees them, and every problem that any of them reports.

    Queries all --nodes and the members that they list. Exit status 1 if there is a problem, even
    one of an application, or if an address leads to another cluster. Warnings also start with `!`,
    but exit 0: those about a cluster that admits everyone or only the operator, a missing memory
    budget, too little memory or processor time, or a replaced file. Before you stop a node, use
    `cluster can-stop` instead.
    """
    found = _read(client, voters) if wait is None else _wait_until_healthy(client, wait, voters)
    columns = {
        "member": getter("id"),
        "role": getter("role"),
        "votes": getter("voter"),
        "connected": getter("connected"),
        "lag": getter("lag"),
        "level": getter("knows_level"),
        "callers": getter("http"),
        "sync": _sync_time,
        "version": getter("version"),
    }
    show(found if as_json else found["members"], as_json, columns)
    if not as_json:
        _print_health(found)
    if found["problems"]:
        sys.exit(HAS_PROBLEMS)


def _read(client: Client, voters: int | None) -> View:
    responses = ask_members(client, _PATH, _addresses)
    if not responses.views:
        get(client, _PATH)  # retries for longer, and raises the most informative error
        responses = ask_members(client, _PATH, _addresses)
    responses.require_any()
    return _combined(responses, voters or 0)


def _wait_until_healthy(client: Client, seconds: float, voters: int | None) -> View:
    """Return the first view without a problem, or else the last one within `seconds`.

    Args:
        voters: the least number of voters. In any case, a member that does not vote is a problem.

    Raises:
        RaftcoordError: no node has responded in time, or the nodes reject the caller.
    """
    deadline = time.monotonic() + seconds
    while True:
        responses = ask_members(client, _PATH, _addresses)
        is_last = time.monotonic() >= deadline
        if responses.views:
            found = _combined(responses, max(voters or 0, len(responses.freshest()["members"])))
            if is_last or not found["problems"]:
                return found
        elif is_last or any(isinstance(one, _REFUSALS) for one in responses.errors.values()):
            responses.require_any()
        time.sleep(INTERVAL)


def _sync_time(member: dict[str, Any]) -> str | None:
    seconds = member["sync_seconds"]
    return None if seconds is None else f"{seconds * 1000:.1f}ms"


def _print_health(found: dict[str, Any]) -> None:
    if found["tolerated_failures"] >= 0:
        echo(f"Voters that can fail without stopping writes: {found['tolerated_failures']}")
    for problem in (*found["problems"], *found["warnings"]):
        echo(f"! {problem}")
    for name, reason in found["unanswered"].items():
        warn(f"the problems that only {name} knows are missing: {reason}")


def _addresses(view: View) -> dict[str, str]:
    return {member["id"]: member["http"] for member in view["members"]}


def _combined(responses: Responses, voters: int) -> View:
    """Return the leader's view, with what only other members know.

    Args:
        voters: having fewer is a problem.
    """
    found = responses.freshest()
    views = [found, *(view for _, view in sorted(responses.views.items()) if view is not found)]
    silent = [member for member in found["members"] if member["id"] not in responses.views]
    noticed = [text for member in silent for text in _unanswered_problems(member, responses)]
    noticed += [
        f"{url} is left out: it belongs to another cluster, {name}, not {found['cluster']}"
        for url, name in responses.foreign.items()
    ]
    noticed += [f"{url} is left out: it {IS_NAMESAKE}" for url in responses.namesakes]
    if (count := sum(member["voter"] for member in found["members"])) < voters:
        noticed.append(f"only {count} of the expected {voters} members vote")
    problems = distinct_records(views, "problem")
    problems += [
        {"code": None, "subject": {}, "figures": {}, "text": text}
        for text in dict.fromkeys(noticed)
    ]
    warnings = distinct_records(views, "warning")
    return found | {
        # A follower may know that it is not ready while the leader still counts it.
        "tolerated_failures": min(
            view["tolerated_failures"] for view in views if view["leader"] == found["leader"]
        ),
        "problems": [record["text"] for record in problems],
        "warnings": [record["text"] for record in warnings],
        "problem_records": problems,
        "warning_records": warnings,
        "unanswered": {one["id"]: responses.error_at(one["http"]).detail for one in silent},
    }


def _unanswered_problems(member: dict[str, Any], responses: Responses) -> Iterator[str]:
    """Yield the problems of a member that did not return its view.

    An unreachable address alone is no problem: it may be private to the cluster's network. That
    does not explain it if most members answer at theirs.
    """
    name, address = member["id"], member["http"]
    found, error = responses.freshest(), responses.error_at(address)
    listed = _addresses(found)
    reached = sum(responses.nodes.get(http) == one for one, http in listed.items())
    is_unreachable = isinstance(error, Unavailable) and member.get("connected")
    if isinstance(error, StateError):  # it has answered, but its release is too old
        yield error.detail
    elif found["leader"] is None:
        yield f"{name} does not answer at {address}, and may know a leader"
    elif isinstance(error, Overloaded) or (is_unreachable and 2 * reached > len(listed)):
        yield f"{name} does not serve clients at {address}: {error.detail}"
    if error.fields.get("reason") == "tls" and "has expired" in error.detail:
        yield error.detail


@cluster.command("remove")
@click.argument("member")
@with_client
def remove(client: Client, member: str) -> None:
    """Remove a member permanently.

    Stop the member first. Fails if the remaining members would have no quorum, or if the removal
    would make writes wait for a slow disk.
    """
    request(client, "DELETE", f"{_PATH}/members/{quote(member, safe='')}", once=True)


@cluster.command("transfer")
@click.argument("member", required=False)
@AS_JSON
@with_client
def transfer(client: Client, member: str | None, as_json: bool) -> None:
    """Transfer leadership to MEMBER or to the most up-to-date voter. Writes pause briefly."""
    body = {} if member is None else {"to": member}
    found = request(client, "POST", f"{_PATH}/transfer", body, once=member is None).value
    show(found, as_json, {"leader": getter("leader"), "term": getter("term")})
