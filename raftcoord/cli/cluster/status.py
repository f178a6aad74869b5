"""`raftcoord status`: one line for each node."""

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from raftcoord.cli.cluster.asking import read_node
from raftcoord.cli.cluster.reports import distinct_records, most_informative
from raftcoord.cli.shared.common import (
    AS_JSON,
    CONNECTION,
    echo,
    fail,
    getter,
    show,
)
from raftcoord.cli.shared.old_nodes import require_supported
from raftcoord.client import Unavailable
from raftcoord.client.transport.addresses import (
    create_tls_context,
    parse_addresses,
)
from raftcoord.client.transport.credentials import Credential
from raftcoord.errors import CallerError, RaftcoordError, Unauthenticated


@click.command()
@CONNECTION
@AS_JSON
def status(nodes: str, ca: str | None, as_json: bool) -> None:
    """Show each node's role, leader, revision and problems.

    Exit status 69 unless a node responds that is ready and has a leader with a majority. Problems
    do not change the status; for that, use `cluster show`.
    """
    found: list[dict[str, Any]] = []
    errors: list[RaftcoordError] = []
    try:
        urls = parse_addresses(nodes)
        tls = create_tls_context(ca, urls)
        credential = Credential.of(None).value
    except RaftcoordError as error:
        fail(error)
    read = partial(read_node, ca=ca, tls=tls, credential=credential)
    for url in urls:
        try:
            found.append(read(url, "/v1/status") | _health(read, url))
        except RaftcoordError as error:
            refused = isinstance(error, CallerError)  # the node itself is up
            role = "refuses" if refused else "does not answer"
            found.append({"node": url, "role": role, "problem": error.detail})
            errors.append(error)
    columns = {
        "node": getter("node"),
        "role": getter("role"),
        "leader": getter("leader"),
        "term": getter("term"),
        "revision": getter("revision"),
        "ready": getter("ready"),
        "alarms": lambda record: len(record["alarms"]) if "alarms" in record else None,
        "spare voters": getter("tolerated_failures"),
        "problem": _problem,
    }
    show(found, as_json, columns)
    if not as_json:
        views = [record for record in found if "problem_records" in record]
        for record in distinct_records(views, "problem") + distinct_records(views, "warning"):
            echo(f"! {record['text']}")
    if not any(map(_can_serve, found)):
        if refusals := [error for error in errors if isinstance(error, CallerError)]:
            raise SystemExit(most_informative(refusals).exit_code)
        raise SystemExit(Unavailable.exit_code)


def _health(read: Callable[[str, str], Any], url: str) -> dict[str, Any]:
    """Return the problems that a node reports. Raises Unauthenticated, unlike /v1/status."""
    try:
        view = read(url, "/v1/cluster")
        require_supported(view, partial(read, url))
    except Unauthenticated:
        raise
    except RaftcoordError as error:  # a missing permission, or a node that is too old
        return {"problem": f"its problems are unknown: {error.detail}"}
    fields = ("problems", "warnings", "tolerated_failures", "problem_records", "warning_records")
    return {field: view[field] for field in fields}


def _can_serve(record: dict[str, Any]) -> bool:
    """Return whether a node is ready. A leader remains so briefly after it loses its majority."""
    if record["role"] == "leader":
        voters = [peer["connected"] for peer in record["peers"].values() if peer["voter"]]
        if 2 * (sum(voters) + 1) <= len(voters) + 1:
            return False
    return bool(record.get("ready"))


def _problem(record: dict[str, Any]) -> str | None:
    if record.get("cut_off"):
        return "cannot reach a majority: this may be out of date"
    return record.get("problem")
