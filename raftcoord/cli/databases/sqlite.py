"""Opens an existing SQLite file, given a URL in SQLAlchemy's form."""

from __future__ import annotations

import os
import sqlite3
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

from raftcoord.cli.databases import urls
from raftcoord.cli.databases.base import CannotConnect, Database, invalid

FORM: Final = "sqlite:///relative/path, sqlite:////absolute/path"
# `check_same_thread` is common in settings, and has no effect on one thread.
_OPTIONS: Final = ("timeout", "check_same_thread")


class SQLite(Database):
    """A SQLite file.

    Args:
        rest: the URL after `://`.
    """

    error = sqlite3.Error

    def __init__(self, rest: str) -> None:
        path, _, query = rest.partition("?")
        if path in ("", "/", ":memory:", "/:memory:"):
            raise invalid("names no file, and a database in memory has no other user", FORM)
        if not path.startswith("/"):
            raise invalid("needs three or four slashes after sqlite:", FORM)
        options = dict(parse_qsl(query, keep_blank_values=True))
        urls.check_options(options, _OPTIONS)
        self._timeout = urls.seconds(options, "timeout", default=5.0)  # sqlite3's own default
        self._path = Path(unquote(path[1:])).absolute()
        self._opened: os.stat_result | None = None

    def connect(self) -> AbstractContextManager[Any]:
        """Open the file. Raises CannotConnect, also if it does not exist."""
        try:
            self._opened = self._path.stat()
            # Without the mode, a mistyped path would become an empty database with nothing to do.
            uri = f"{self._path.as_uri()}?mode=rw"
            return closing(sqlite3.connect(uri, uri=True, timeout=self._timeout))
        except FileNotFoundError:
            text = f"the SQLite file {self._path} does not exist. The forms are {FORM}"
            raise CannotConnect(text) from None
        except (OSError, ValueError, sqlite3.Error) as error:
            raise CannotConnect(f"cannot open {self._path}: {error}") from None

    def is_replaced(self) -> bool:
        """Return whether the file was deleted or replaced. SQLite would keep the old one open."""
        try:
            return self._opened is None or not os.path.samestat(self._opened, self._path.stat())
        except OSError:
            return True

    def describe(self, error: Exception) -> str:
        """Return the text of an error, with the file that SQLite's own texts omit."""
        return f"{self._path}: {error}"
