"""The option `--dsn`, and the choice of the database by its value."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import click

from raftcoord.cli.databases import urls
from raftcoord.cli.databases.base import CannotConnect, Database, invalid
from raftcoord.cli.shared.common import fail, warn
from raftcoord.errors import RaftcoordError

NO_DATABASE = 69
NO_PACKAGE = 64
SCHEMES = "postgresql://, mysql://, mariadb://, sqlite:///, or a libpq connection string"
_WITHOUT_SLASHES = re.compile(r"\s*(postgres|mysql|mariadb|sqlite)[\w+]*:", re.IGNORECASE)
FORMS = "Database URL (postgresql://, mysql://, mariadb://, sqlite:///) or libpq connection string."


def exit_with(message: str, status: int) -> NoReturn:
    """Print a message on stderr, and exit."""
    warn(message)
    sys.exit(status)


def reject_extra_arguments() -> None:
    """Raise a usage error like click's, which would quote the `password=` of an unquoted --dsn."""
    context = click.get_current_context()
    if context.args:
        raise click.UsageError("Got unexpected extra arguments. Put --dsn in quotes.", context)


@contextmanager
def reading(dsn: str, subject: str) -> Iterator[Any]:
    """Connect for a block that reads `subject`. After an error, print it and exit."""
    try:
        database = database_of(dsn, detect_dead_host=True)
        try:
            with database.connect() as connection:
                yield connection
        except (database.error, CannotConnect) as error:
            exit_with(f"cannot read {subject}: {database.one_line(error)}", NO_DATABASE)
    except RaftcoordError as error:
        fail(error)


def database_of(dsn: str, *, detect_dead_host: bool = False, option: str = "--dsn") -> Database:
    """Return the database that `--dsn` names, and import only its driver. Raises Malformed.

    Args:
        detect_dead_host: give PostgreSQL default timeouts, which MySQL always has.
        option: its name in the message for an unknown scheme.
    """
    try:
        dsn.encode()
    except UnicodeEncodeError:  # `with_client` would quote the value
        raise invalid("is not valid UTF-8", "UTF-8") from None
    scheme, rest = urls.split_scheme(dsn)
    match scheme:
        case None if found := _WITHOUT_SLASHES.match(dsn):
            raise invalid(f"needs // after {found[0].strip()}", SCHEMES)
        case None | "postgresql" | "postgres" | "postgis":
            try:
                from raftcoord.cli.databases.postgres import Postgres
            except ImportError:
                exit_with("this needs psycopg: pip install 'psycopg[binary]'", NO_PACKAGE)
            return Postgres(dsn, detect_dead_host=detect_dead_host)
        case "mysql" | "mariadb":
            try:
                from raftcoord.cli.databases.mysql import MySQL
            except ImportError:
                exit_with("this needs PyMySQL: pip install 'PyMySQL[rsa]'", NO_PACKAGE)
            return MySQL(rest)
        case "sqlite":
            try:
                from raftcoord.cli.databases.sqlite import SQLite
            except ImportError:
                exit_with("this needs a Python that was built with the module sqlite3", NO_PACKAGE)
            return SQLite(rest)
    exit_with(f"{option} has the unknown scheme {scheme}; allowed: {SCHEMES}", NO_DATABASE)
