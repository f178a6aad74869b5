"""`raftcoord workers`: list the processes that execute sagas and pollers."""

from typing import Any

import click

from raftcoord.cli.shared.common import (
    AS_JSON,
    UNKNOWN_AGES,
    getter,
    show,
    warn,
    with_client,
)
from raftcoord.cli.shared.durations import short_duration
from raftcoord.cli.shared.prefixes import readable_prefixes
from raftcoord.cli.transactions.saga_rows import BUILT_IN, explained
from raftcoord.client import Client
from raftcoord.client.extensions import each_response
from raftcoord.shared.saga_hooks import is_hook

_Record = dict[str, Any]
_NEEDED = ("locks", "transactions", "rings")
"""The kinds from which a node derives what a worker does."""


@click.command()
@AS_JSON
@with_client
def workers(client: Client, as_json: bool) -> None:
    """List the workers of sagas and pollers, and the runs that they execute.

    A `silent` worker has stopped renewing its sessions: it is dead, frozen or cut off. It leaves
    the list when they expire. The second table has each worker's 20 longest-running steps. If a
    worker cannot relay a database, a further column names that, and the worker's log has the cause.
    A run that waits for a signal or a second undo has no worker; `raftcoord tx ls` lists it.

    A process without a version is not a `raftcoord worker`, but a program that calls `work` or
    `run`. It is listed only while it executes a run or has a poller.
    """
    own = None
    if "" not in readable_prefixes(client, "sessions"):
        warn("without the rule `read sessions`, this list has only the workers of your identity")
        own = "true"
    if lacking := [kind for kind in _NEEDED if "" not in readable_prefixes(client, kind)]:
        warn(
            f"you may not read all {' or '.join(lacking)}, so this list can lack runs, the status"
            " of pollers, and workers without a version"
        )
    responses = list(each_response(client, "workers", own=own))
    if any(response.get("incomplete") for response in responses):
        warn(f"steps may have been running for longer than shown, and be overdue, {UNKNOWN_AGES}")
    found = [worker for response in responses for worker in response["workers"]]
    found.sort(key=lambda worker: (worker["host"] or "", worker["pid"] or 0))
    has_failing_relays = any(worker.get("failing_relays") for worker in found)
    show(found, as_json, _WORKER_COLUMNS | (_RELAY_COLUMN if has_failing_relays else {}))
    runs = [{**run, "worker": worker} for worker in found for run in worker["runs"]]
    if runs and not as_json:
        click.echo()
        show(runs, as_json, _RUN_COLUMNS)


def _state(worker: _Record) -> str:
    if worker["silent"]:
        return f"silent for {short_duration(worker['last_seen'])}"
    if worker["run_count"]:
        return "busy"
    if worker["partial"]:
        return "unknown"
    return "polling" if any(poller.get("keys") for poller in worker["pollers"]) else "idle"


def _run_count(worker: _Record) -> str:
    count = worker["run_count"]
    if not worker["partial"]:
        return str(count)
    return f"{count} or more" if count else "unknown"


def _sagas(worker: _Record) -> list[str]:
    more = [f"{worker['omitted']} more sagas or pollers"] if worker["omitted"] else []
    return [*worker["sagas"], *more]


def _poller(poller: _Record) -> str:
    """Describe a poller, such as `tenants (40 keys, 3 failing)`."""
    if "keys" not in poller:
        return str(poller["name"])
    words = [f"{poller['keys']} key{'' if poller['keys'] == 1 else 's'}"]
    words += [f"{poller[fault]} {fault}" for fault in ("failing", "overdue") if poller[fault]]
    if poller["listing_fails"]:
        words.append("listing fails")
    return f"{poller['name']} ({', '.join(words)})"


def _function(run: _Record) -> str:
    if run["step"] in BUILT_IN:
        return explained(run["step"])
    if run["interrupted"]:
        return f"{run['step']} or its undo"
    is_undo = run["undoing"] and not is_hook(run["step"])
    return f"undo {run['step']}" if is_undo else str(run["step"])


_WORKER_COLUMNS = {
    "host": getter("host"),
    "pid": getter("pid"),
    "name": getter("name"),
    "version": getter("version"),
    "state": _state,
    "runs": _run_count,
    "sagas": _sagas,
    "pollers": lambda worker: map(_poller, worker["pollers"]),
}
_RELAY_COLUMN = {"failing relays": lambda worker: worker.get("failing_relays")}
_RUN_COLUMNS = {
    "host": getter("worker", "host"),
    "pid": getter("worker", "pid"),
    "run": getter("key"),
    "step": _function,
    "running for": lambda run: short_duration(run["running_for"]),
    "problem": lambda run: "overdue" if run["overdue"] else None,
}
