"""`raftcoord tx recover`: finish prepared parts and deliver the outbox of each database."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any, NamedTuple

import click

from raftcoord.cli.databases.base import CannotConnect, Database
from raftcoord.cli.databases.dsn import FORMS, NO_DATABASE, database_of, reject_extra_arguments
from raftcoord.cli.databases.following import FOLLOW_EVERY, RECONNECT, Findings, follow
from raftcoord.cli.shared.common import AS_JSON, duration, getter, show, warn, with_client
from raftcoord.client import Client
from raftcoord.client.runtime import threads, waits
from raftcoord.errors import RaftcoordError

NEEDS_HELP = 1
PREFIX = click.option(
    "--prefix", default="", help="Prefix of this identity's rule for transactions, if it has one."
)


class _Plan(NamedTuple):
    """How each database is recovered.

    Attributes:
        pause: seconds between two connections. None for a single recovery, which ends on an error.
            With --every or --follow, the command must outlast outages, so it connects again.
        follow_every: seconds between the recoveries on one connection; None without --follow.
    """

    prefix: str
    pause: float | None
    follow_every: float | None


@click.command(context_settings={"allow_extra_args": True})
@click.option("--dsn", "dsns", required=True, multiple=True, help=f"{FORMS} Repeatable.")
@click.option("--every", type=duration(low=0.1), help="Repeat with this pause between runs.")
@click.option(
    "--follow",
    "follows",
    is_flag=True,
    help="Run as a service: deliver messages at once, and recover every 5 seconds or --every.",
)
@PREFIX
@AS_JSON
@with_client
def recover(
    client: Client,
    dsns: tuple[str, ...],
    every: float | None,
    follows: bool,
    prefix: str,
    as_json: bool,
) -> None:
    """Finish prepared parts and deliver the outbox of a database.

    The database is PostgreSQL, MySQL, MariaDB or SQLite. To keep a password off the command line,
    set PGPASSWORD or MYSQL_PWD, or end a MySQL URL with ?read_default_file=PATH.

    Several databases are served independently of each other. Results and errors then have the
    position of their --dsn, counted from 1, and the exit status is the highest of any database.

    Exit status 1 if a part or a message needs an operator.
    """
    reject_extra_arguments()
    distinct = dict.fromkeys(dsns)
    is_several = len(distinct) > 1
    databases = {
        dsns.index(dsn) + 1: database_of(dsn, detect_dead_host=follows or is_several)
        for dsn in distinct
    }
    plan = _Plan(
        prefix=prefix,
        pause=RECONNECT if follows else every,
        follow_every=(every or FOLLOW_EVERY) if follows else None,
    )
    output = _Output(as_json=as_json, is_several=is_several, is_single_run=plan.pause is None)
    jobs = [
        partial(_serve, client, database, position, plan, output)
        for position, database in databases.items()
    ]
    try:
        status = _in_threads(jobs) if is_several else jobs[0]()
    finally:
        output.close()
    sys.exit(status)


class _Output:
    """The command's results and warnings, which any thread may add.

    Attributes:
        closed: set when the command ends.
    """

    def __init__(self, *, as_json: bool, is_several: bool, is_single_run: bool) -> None:
        from raftcoord.contrib import sql

        self.closed = waits.new_event()
        self._as_json = as_json
        self._is_several = is_several
        self._is_single_run = is_single_run
        names = [*sql.Part._fields, "dsn"] if is_several else sql.Part._fields
        self._columns = {name: getter(name) for name in names}
        self._lock = threading.Lock()
        self._has_shown = False
        self._withheld: list[dict[str, Any]] | None = None
        """The records that `close` prints; None if it prints nothing."""

    def warn(self, position: int, message: str) -> None:
        with self._lock:
            if not self.closed.is_set():
                warn(f"--dsn {position}: {message}" if self._is_several else message)

    def add(self, position: int, findings: Findings) -> None:
        for part in findings.parts:
            if part.gid in findings.reasons:
                self.warn(position, f"{part.gid} is rejected: {findings.reasons[part.gid]}")
        origin = {"dsn": position} if self._is_several else {}
        records = [part._asdict() | origin for part in findings.parts]
        with self._lock:
            # A single run prints one JSON array, and an empty table only if it has no other.
            if self._is_single_run and (self._as_json or not records):
                self._withheld = [*(self._withheld or ()), *records]
            elif records and not self.closed.is_set():
                show(records, self._as_json, self._columns)
                self._has_shown = True
        if findings.refusal is not None:
            self.warn(position, str(findings.refusal))

    def close(self) -> None:
        """Print the withheld records, and nothing afterwards."""
        with self._lock:
            self.closed.set()
            if self._withheld is not None and not self._has_shown:
                show(self._withheld, self._as_json, self._columns)


def _serve(client: Client, database: Database, position: int, plan: _Plan, output: _Output) -> int:
    """Recover one database, and return the exit status. With a pause, go on until the end."""
    while True:
        status = 0
        try:
            for findings in _runs(client, database, plan):
                output.add(position, findings)
                if any(part.needs_help for part in findings.parts):
                    status = NEEDS_HELP
        except RaftcoordError as error:
            status = error.exit_code
            output.warn(position, error.detail if plan.pause is None else database.one_line(error))
        except (database.error, CannotConnect) as error:
            status = NO_DATABASE
            start = "recovery failed: " if plan.pause is None else ""
            output.warn(position, start + database.one_line(error))
        if plan.pause is None or output.closed.wait(plan.pause):
            return status


def _runs(client: Client, database: Database, plan: _Plan) -> Iterator[Findings]:
    """Connect, and yield the new results of each recovery. Without --follow, run once."""
    from raftcoord.contrib.sql import recovery

    with database.connect() as connection:
        if plan.follow_every is None:
            found = recovery.recover(client, connection, prefix=plan.prefix)
            yield Findings(found, recovery.rejections(connection))
            return
        yield from follow(
            client,
            database,
            connection,
            prefix=plan.prefix,
            every=plan.follow_every,
            reported=set(),
        )


def _in_threads(jobs: Iterable[Callable[[], int]]) -> int:
    """Run each job in a thread, and return the highest status. Raise the first exception at once.

    An executor would wait for a hanging database when the process exits.
    """

    def run(job: Callable[[], int], result: Future[int]) -> None:
        try:
            result.set_result(job())
        except BaseException as error:  # noqa: BLE001  # re-raised by `result.result`
            result.set_exception(error)

    running = {Future[int](): job for job in jobs}
    for result, job in running.items():
        threads.start("raftcoord-recover", run, job, result)
    status = 0
    while running:
        waits.for_any(running)
        for result in [each for each in running if each.done()]:
            status = max(status, result.result())
            del running[result]
    return status
