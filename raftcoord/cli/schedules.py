"""`raftcoord schedule`: show the last runs of scheduled jobs."""

from typing import Any

import click

from raftcoord.cli.shared.common import AS_JSON, getter, show, with_client
from raftcoord.cli.shared.prefixes import narrow
from raftcoord.client import Client, KeyEntry
from raftcoord.contrib.schedules import PREFIX, parse_record


@click.group()
def schedule() -> None:
    """Show the jobs of Celery beat and APScheduler."""


@schedule.command("ls")
@click.argument("prefix", default="")
@AS_JSON
@with_client
def list_jobs(client: Client, prefix: str, as_json: bool) -> None:
    """List each job's last run and the process that started it. PREFIX selects by SCHEDULE/JOB.

    The state is `started`, `new` before the first run, or `invalid` if the job's key holds
    something else.
    """
    prefixes = narrow(client, "keys", PREFIX + prefix)
    jobs = [_describe(entry) for one in prefixes for entry in client.keys.list(one)]
    fields = ("schedule", "job", "state", "last_run", "started_by")
    show(jobs, as_json, {field.replace("_", " "): getter(field) for field in fields})


def _describe(entry: KeyEntry) -> dict[str, Any]:
    name, _, job = entry.key.removeprefix(PREFIX).partition("/")
    row = {"schedule": name, "job": job, "last_run": None, "started_by": None}
    record = parse_record(entry.value)
    if record is None or record.started_by is None:
        return row | {"state": "invalid" if record is None else "new"}
    time = record.time.isoformat(timespec="seconds")
    return row | {"state": "started", "last_run": time, "started_by": record.started_by}
