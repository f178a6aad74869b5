"""Connects to PostgreSQL, given a URL or a libpq connection string."""

from __future__ import annotations

import re
from contextlib import AbstractContextManager
from typing import Any, Final
from urllib.parse import quote

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from raftcoord.cli.databases import libpq_options, urls
from raftcoord.cli.databases.base import CannotConnect, Database

FORM: Final = "postgresql://user:password@host:port/database"
TIMEOUTS = {
    "connect_timeout": 10,
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "tcp_user_timeout": 30_000,
}
"""Defaults for libpq. Without them, TCP takes up to two hours to detect a dead host."""
_ADVICE: Final = (
    f"Use {FORM} ({urls.ENCODING_ADVICE}), or libpq's form: host=db password='with spaces'"
)
_UNKNOWN_OPTION: Final = re.compile(r'invalid (?:connection option|URI query parameter:) "(\w+)"')


class Postgres(Database):
    """A PostgreSQL database. The constructor leaves its settings to `check` and `connect`.

    Args:
        dsn: a URL, or libpq's `keyword=value` settings.
        detect_dead_host: whether `TIMEOUTS` apply.
    """

    error = psycopg.Error

    def __init__(self, dsn: str, *, detect_dead_host: bool) -> None:
        self._defaults = TIMEOUTS if detect_dead_host else {}
        self._dsn = dsn
        self._is_ambiguous = False
        scheme, rest = urls.split_scheme(dsn)
        if scheme is None:
            return
        url = urls.parse(rest, FORM)
        keywords = [each.keyword.decode() for each in psycopg.pq.Conninfo.get_defaults()]
        self._is_ambiguous = url.is_ambiguous(keywords)
        credentials = f"{quote(url.user, safe='')}:{quote(url.password, safe='')}"
        has_driver = "+" in dsn.partition("://")[0]
        address = libpq_options.translated(url.address, has_driver=has_driver)
        self._dsn = f"postgresql://{credentials}@{address}"

    def check(self) -> None:
        self._settings()

    def _settings(self) -> dict[str, Any]:
        try:
            settings = conninfo_to_dict(self._dsn)
        except (psycopg.Error, UnicodeError) as error:
            raise CannotConnect(self._syntax_error(str(error))) from None
        if problem := libpq_options.problem(settings):
            raise CannotConnect(f"--dsn {problem}")
        return settings

    def connect(self) -> AbstractContextManager[Any]:
        """Open a connection. Raises CannotConnect, also for invalid settings."""
        settings = self._settings()
        try:
            return psycopg.connect(make_conninfo("", **self._defaults | settings))
        except (psycopg.Error, UnicodeError) as error:  # the latter for an invalid host name
            public = (str(value) for name, value in settings.items() if "password" not in name)
            if self._is_ambiguous or any(map(urls.has_secret, public)):
                text = "cannot connect, and the reason might quote a part of the password"
                raise CannotConnect(f"{text}. {_ADVICE}") from None
            raise CannotConnect(str(error)) from None

    def _syntax_error(self, message: str) -> str:
        """Return libpq's message up to its first quotation, which may be any part of the input."""
        if (unknown := _UNKNOWN_OPTION.match(message)) and not self._is_ambiguous:
            # An option after the password may be its rest, as in `password=a b=c`.
            before = self._dsn.rpartition(unknown[1])[0]
            if not re.search(r"password\s*=", before):
                return unknown[0]
        message = message.replace('missing "=" after', "missing = after a word")
        message = message.replace('separator "="', "separator =")
        reason = re.split("[\"']", message)[0].strip(" :\n") or "invalid percent-encoding"
        return f"--dsn is malformed: {reason}. {_ADVICE}"
