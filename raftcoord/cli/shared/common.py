"""Options, output formatting and error handling shared by all commands."""

from __future__ import annotations

import functools
import json
import os
import shutil
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, NoReturn

import click

from raftcoord.cli import importing
from raftcoord.cli.shared.old_nodes import require_supported
from raftcoord.cli.shared.posix import other_owner
from raftcoord.client import Client
from raftcoord.client.extensions import each_page, request
from raftcoord.client.locks import owners
from raftcoord.client.transport import addresses
from raftcoord.client.transport.addresses import DEFAULT
from raftcoord.errors import (
    ConfigInvalid,
    Malformed,
    NotFound,
    RaftcoordError,
    printable,
    printable_json,
)
from raftcoord.shared import arguments, cluster_name
from raftcoord.shared.inputs import parse_duration

UNKNOWN_AGES = (
    "because the node does not know when some runs last advanced: ask another node, or repeat the"
    " command after health.max_step_age"
)
"""End of the warning about a response that is `incomplete`."""
_Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]
_FILE = click.Path(dir_okay=False)
_UNITS = "The units are ms, s, m, h and d, as in 10m or 1h30m."


def duration(low: float = 0.0, high: float | None = None) -> Callable[[Any], float]:
    """Return a click type for a duration, with bounds as in `arguments.seconds`."""

    def duration(value: Any) -> float:  # `--help` shows this function's name
        seconds = parse_duration(str(value))
        try:
            return arguments.seconds(
                "it", value if seconds is None else seconds, low=low, high=high
            )
        except Malformed as error:
            allowed = error.fields["allowed"]
            text = f"it is {arguments.shown(value)}; allowed: {allowed}. {_UNITS}"
            raise click.BadParameter(text) from error

    return duration


def _export_as(variable: str) -> Any:
    """Return an option callback that exports the value to this process and its children."""

    def keep(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
        if value is not None:
            os.environ[variable] = value

    return keep


def options(*decorators: _Decorator) -> _Decorator:
    """Combine options into one decorator. `--help` lists them in this order."""

    def add(command: Callable[..., Any]) -> Callable[..., Any]:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return add


NODES = options(
    click.option(
        "--nodes",
        envvar="RAFTCOORD_NODES",
        default=DEFAULT,
        show_default=True,
        help="Cluster addresses as comma-separated host:port; also from $RAFTCOORD_NODES.",
    ),
    click.option(
        "--cluster",
        metavar="NAME",
        callback=_export_as(cluster_name.VARIABLE),
        expose_value=False,
        help="Use only nodes with this cluster.name. Default: $RAFTCOORD_CLUSTER_NAME.",
    ),
)
"""The options that select the cluster."""
tls_options = options(
    click.option(
        "--ca",
        type=_FILE,
        help="CA certificates (PEM) for https:// nodes. Default: $RAFTCOORD_CA.",
    ),
    click.option(
        "--cert",
        "own_cert",
        type=_FILE,
        callback=_export_as(addresses.CERT),
        expose_value=False,
        help="Client certificate (PEM). Default: $RAFTCOORD_CERT.",
    ),
    click.option(
        "--key",
        "own_key",  # `ring get` has an argument named "key"
        type=_FILE,
        callback=_export_as(addresses.KEY),
        expose_value=False,
        help="Private key for --cert. Default: $RAFTCOORD_KEY.",
    ),
)
"""The options for https:// nodes."""
CLIENT_NAME = click.option(
    "--client-name",
    callback=_export_as(owners.CLIENT_NAME),
    expose_value=False,
    help="Name shown in holders, waiters and sessions. Default: $RAFTCOORD_CLIENT_NAME.",
)
CONNECTION = options(NODES, CLIENT_NAME, tls_options)
SINCE = click.option(
    "--after",
    "since",
    metavar="CLUSTER",
    multiple=True,
    help="A cluster that an earlier restore or recovery created, from any backup, unless this state"
    " descends from it. Its running clients then follow, and its revisions and ids are skipped."
    " Repeatable, oldest first; must be the same on all members.",
)
LOST_TRANSACTIONS = """\
The new cluster neither continues nor undoes the transactions that were open.
Once it runs, list them with `raftcoord tx ls --state lost`."""
OFFLINE = {"node.allow_plaintext": True}
"""Flags for `load` in commands that read a node's configuration and send nothing."""
PLAINTEXT = click.option(
    "--allow-plaintext",
    is_flag=True,
    expose_value=False,
    help="Ignored; accepted so that the flags of `serve` can be reused.",
)
AS_JSON = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")


def echo(line: str) -> None:
    """Print one line, with control characters escaped."""
    click.echo(printable(line))


def echo_json(value: Any) -> None:
    """Print a value as one line of JSON, with control characters escaped."""
    click.echo(printable_json(json.dumps(value, ensure_ascii=False)))


def warn(message: str) -> None:
    """Print one line on stderr, with control characters escaped."""
    try:
        click.echo(f"raftcoord: {printable(message)}", err=True)
    except BrokenPipeError:  # the exit status must still report the failure
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())


def fail(error: RaftcoordError) -> NoReturn:
    """Print the error in one line and exit with its exit code."""
    warn(error.detail)
    sys.exit(error.exit_code)


def require_new_name(name: str, clusters: Sequence[str]) -> None:
    """Raise ConfigInvalid if a new cluster would reuse the name of an earlier one."""
    if name in clusters:
        raise ConfigInvalid(
            f"the name {name} belongs to an earlier cluster, which may still have members and"
            " clients: choose another cluster.name",
            field="cluster.name",
        )


def refuse_as_root(path: str) -> None:
    """Raise ConfigInvalid if this process runs as root and another user owns `path`.

    The owner would be unable to read the files that root creates there.
    """
    if (name := other_owner(path)) is None:
        return
    raise ConfigInvalid(
        f"{path} belongs to user {name}, and files created by root would be unreadable for that"
        f" user: put `sudo -u {name}` before the command",
        field="node.data",
    )


def new_client(nodes: str, ca: str | None) -> Client:
    """Create a command's client. The first client of a process imports aiohttp."""
    with importing("aiohttp"):
        return Client(nodes, ca=ca)


def with_client(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command: add the connection options, pass a client, and report errors."""

    @CONNECTION
    @functools.wraps(command)
    def run(nodes: str, ca: str | None, **values: Any) -> None:
        try:
            with new_client(nodes, ca) as client:
                try:
                    command(client, **values)
                except (KeyError, NotFound, Malformed) as error:
                    # An old node lacks fields, routes, and this parameter of `tx`.
                    if not isinstance(error, Malformed) or error.fields.get("field") == "problems":
                        require_supported(get(client, "/v1/status"), functools.partial(get, client))
                    raise
        except RaftcoordError as error:
            fail(error)
        except UnicodeEncodeError as error:
            if error.encoding != "utf-8":  # the terminal's encoding failed, not an argument
                raise
            text = f"{arguments.shown(error.object)} is not valid UTF-8"  # perhaps Latin-1
            fail(Malformed(text, field="argument", allowed="UTF-8"))

    return run


def get(client: Client, path: str) -> Any:
    """Send a GET request and return the decoded body."""
    return request(client, "GET", path).value


def width_of(text: str) -> int:
    """Return the columns that a printable text takes in a terminal."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def padded(text: str, width: int) -> str:
    """Append spaces to a printable text that is narrower than `width`."""
    return text + " " * (width - width_of(text))


def show(value: Any, as_json: bool, columns: Mapping[str, Callable[[Any], object]]) -> None:
    """Print records as a table or as JSON.

    Args:
        value: a record or a list of records.
        columns: maps each column title to a function that extracts the cell from a record.
    """
    if as_json:
        echo_json(value)
        return
    records: Sequence[Any] = value if isinstance(value, list) else [value]
    rows = [[printable(_text(cell(record))) for cell in columns.values()] for record in records]
    widths = [max(map(width_of, column)) for column in zip(columns, *rows, strict=True)]
    header, *lines = ["  ".join(map(padded, row, widths)) for row in (columns, *rows)]
    if sys.stdout.isatty() and len(header) > shutil.get_terminal_size().columns:
        _show_folded(columns, rows)
    else:
        click.echo("\n".join([click.style(header, bold=True), *lines]))


def _show_folded(titles: Iterable[str], rows: list[list[str]]) -> None:
    """Print a table that is wider than the terminal. Importing rich's layout takes 0.05 s."""
    from rich.console import Console
    from rich.table import Column, Table
    from rich.text import Text

    table = Table(*(Column(title, overflow="fold") for title in titles), box=None, pad_edge=False)
    for row in rows:
        table.add_row(*map(Text, row))
    Console(highlight=False).print(table)


def getter(*fields: str) -> Callable[[Any], Any]:
    """Return a function that reads a nested field of a record, or None if it is missing."""

    def get_field(record: Any) -> Any:
        for field in fields:
            record = None if record is None else record.get(field)
        return record

    return get_field


def time_of_day(age: float | None, *, full: bool = False) -> str | None:
    """Return the latest time at which an age in seconds began, by this machine's clock and zone.

    Ages are in cluster time, which stops in an outage, so the true time may be much earlier.

    Args:
        full: include date and zone. Otherwise: `<=14:05:09` for today, or else `<=11-24T14:05`.
    """
    if age is None:
        return None
    now = datetime.now(UTC).astimezone()
    then = (now - timedelta(seconds=age)).astimezone()
    if full:
        return f"{then.isoformat(timespec='seconds')} or earlier: the age omits outages"
    return then.strftime("<=%H:%M:%S" if then.date() == now.date() else "<=%m-%dT%H:%M")


def next_waiters(record: Any) -> list[str]:
    """Return the names of the first waiters of a lock or an election, and how many follow."""
    names = [waiter["owner"] for waiter in record.get("waiters", ())]
    more = record["queue"] - len(names)
    return [*names, f"and {more} more"] if names and more else names


def _text(value: object) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.1f}"
    if isinstance(value, Iterable) and not isinstance(value, str | Mapping):
        return ", ".join(map(str, value)) or "-"
    return str(value)


def pages(client: Client, name: str, **query: str | None) -> list[Any]:
    """Fetch all pages of an API list and return their entries."""
    return [entry for page in each_page(client, name, **query) for entry in page]
