"""`raftcoord tx status` and `tx close`: a run's row in the application's database."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any, Final, Literal

import click

from raftcoord.cli.databases.dsn import FORMS, reading, reject_extra_arguments
from raftcoord.cli.shared.common import AS_JSON, echo_json, fail
from raftcoord.errors import UnknownTransaction, printable

_TIMES: Final = ("began", "deadline", "ended", "lost")


@click.command(context_settings={"allow_extra_args": True})
@click.argument("key")
@click.option("--dsn", required=True, help=FORMS)
@AS_JSON
def status(key: str, dsn: str, as_json: bool) -> None:
    """Show a run of a Saga with db= from its row, up to 35 days after its end.

    KEY is the whole key, such as steps/checkout/42. In JSON, times are seconds since 1970.

    The command needs only SELECT on the table of runs, and neither the application nor the cluster.
    Pass a password as for `tx recover`. Exit status 69 if the database cannot be read.
    """
    _check_arguments(key)
    from raftcoord.contrib.sql.runs.inspection import describe

    with reading(dsn, "the table of runs") as connection:
        run = describe(connection, key)
    if run is None:
        text = (
            f"this database has no row of {key}: check the key, and that its Saga has this database"
            " as db=. A row is deleted 35 days after the run's end"
        )
        fail(UnknownTransaction(text))
    if as_json:
        echo_json(run)
        return
    shown = {name: _text(name, value) for name, value in run.items() if value not in (None, {})}
    width = max(map(len, shown))
    for name, text in shown.items():
        click.echo(f"{name.replace('_', ' '):{width}}  {printable(text)}")


@click.command(context_settings={"allow_extra_args": True})
@click.argument("key")
@click.option("--dsn", required=True, help=FORMS)
@click.option(
    "--as",
    "state",
    required=True,
    type=click.Choice(["committed", "aborted"]),
    help="Whether you have finished the run, or undone it.",
)
def close(key: str, dsn: str, state: Literal["committed", "aborted"]) -> None:
    """End a lost run of a Saga with db=, after you have finished or undone it by hand.

    No step, undo or hook is called, now or later. The row stays for 35 days, so a repeat of its key
    begins nothing. This is irreversible.

    KEY and --dsn are as for `tx status`. The command needs SELECT and UPDATE on the table of runs.
    """
    _check_arguments(key)
    from raftcoord.contrib.sql.runs import inspection

    with reading(dsn, "the table of runs") as connection:
        inspection.close(connection, key, state)
    click.echo(f"{printable(key)} is {state}")


def _check_arguments(key: str) -> None:
    reject_extra_arguments()
    if "steps/" not in key:  # not quoted, because it may be the password of an unquoted --dsn
        raise click.BadParameter("give the whole key, such as steps/checkout/42", param_hint="KEY")


def local_time(seconds: float) -> str:
    """Return a time since 1970 in this machine's zone."""
    return datetime.fromtimestamp(seconds, UTC).astimezone().isoformat(timespec="seconds")


def _text(name: str, value: Any) -> str:
    if name in _TIMES:
        return local_time(value)
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
