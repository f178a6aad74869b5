"""Logging setup: one line on stderr per event, and no access log.

A record may carry structured fields in its `about` attribute. They are appended as `key=value` in
text format, and become object fields in JSON format. Both formats omit the secret of any credential
that a client has put into a name or a URL.
"""

import json
import logging
import sys
import time
from typing import Any, Final

from raftcoord.errors import printable, redacted

FORMATS: Final = ("text", "json")
LEVELS: Final = ("debug", "info", "warning", "error")


class _TextFormatter(logging.Formatter):
    """Text format: `2025-01-01T12:00:00.123Z INFO raftcoord.node: message key=value`."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s: %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        """Return the record and its traceback, with control characters escaped."""
        return "\n".join(map(printable, redacted(super().format(record)).split("\n")))

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Return the line with its structured fields appended."""
        fields = [f"{key}={_quoted(value)}" for key, value in _about(record).items()]
        # Further lines are indented, so that a client's text cannot pass for another record.
        return " ".join((super().formatMessage(record), *fields)).replace("\n", "\n  ")


class _JsonFormatter(_TextFormatter):
    """JSON format: `{"time":"2025-01-01T12:00:00.123Z","level":"info","node":"n1",…}`."""

    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line of JSON."""
        line = {
            "time": self.formatTime(record),
            "level": record.levelname.lower(),
            "node": self._node,
            "logger": record.name,
            "message": record.getMessage(),
            **_about(record),
        }
        if record.exc_info:
            line["trace"] = self.formatException(record.exc_info)
        return redacted(json.dumps(line, separators=(",", ":"), default=str))


def _about(record: logging.LogRecord) -> dict[str, Any]:
    about: dict[str, Any] = getattr(record, "about", {})
    return about


def _quoted(value: Any) -> str:
    """Format a field value, quoting it if necessary."""
    text = str(value)
    plain = text.isascii() and text.isprintable() and not set(text) & set(' "=\\')
    return text if plain and text else json.dumps(text)


def formatter(log_format: str, node: str) -> logging.Formatter:
    """Return the formatter for the arguments of `configure`."""
    return _JsonFormatter(node) if log_format == "json" else _TextFormatter()


def configure(level: str = "info", log_format: str = "text", node: str = "") -> None:
    """Send all logs of this process to stderr.

    Args:
        level: one of `LEVELS`.
        log_format: one of `FORMATS`.
        node: node id, included in JSON lines so that aggregated logs can be told apart.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(formatter(log_format, node))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    logging.getLogger("raftcoord").setLevel(level.upper())
    # Malformed HTTP gets an error response; aiohttp would also log a traceback each time.
    logging.getLogger("aiohttp").setLevel(logging.CRITICAL)
