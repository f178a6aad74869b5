"""Escaping of names in the client's log records."""

import logging

from raftcoord.errors import printable

LOGGERS = tuple(
    f"raftcoord.{name}" for name in ("client", "sagas", "pollers", "mysql", "postgres", "schedules")
)


def escape_names() -> None:
    """Escape control characters in the records' arguments, which other clients may have chosen.

    The application configures the formatters, so this is a filter of the loggers.
    """
    for name in LOGGERS:
        logging.getLogger(name).addFilter(_escape_arguments)


def _escape_arguments(record: logging.LogRecord) -> bool:
    if isinstance(record.args, tuple):
        record.args = tuple(printable(one) if type(one) is str else one for one in record.args)
    return True
