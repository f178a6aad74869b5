"""The log of a node: stderr, one line for each event, none for each request.

A line may have facts beside its text, as `about` of its record: `key=value` behind it, or fields of
the JSON object.
"""

import json
import logging
import sys
import time
from typing import Any, Final

FORMATS: Final = ("text", "json")
LEVELS: Final = ("debug", "info", "warning", "error")


class _Lines(logging.Formatter):
    """`2025-01-01T12:00:00.123Z INFO raftcoord.node: n1: follower, leader n2, term 3`"""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s: %(message)s")

    def formatMessage(self, record: logging.LogRecord) -> str:
        """The line, with its facts."""
        facts = [f"{key}={_word(value)}" for key, value in _about(record).items()]
        return " ".join((super().formatMessage(record), *facts))


class _Objects(_Lines):
    """`{"time":"2025-01-01T12:00:00.123Z","level":"info","node":"n1","logger":"raftcoord.node",…}`"""

    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        """The record as one line of JSON."""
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
        return json.dumps(line, separators=(",", ":"), default=str)


def _about(record: logging.LogRecord) -> dict[str, Any]:
    about: dict[str, Any] = getattr(record, "about", {})
    return about


def _word(value: Any) -> str:
    """A value as one word, in quotes where it has to be."""
    text = str(value)
    plain = text.isascii() and text.isprintable() and not set(text) & set(' "=\\')
    return text if plain and text else json.dumps(text)


def configure(level: str = "info", shape: str = "text", node: str = "") -> None:
    """Send all logs of this process to stderr.

    Args:
        level: of `LEVELS`. shape: of `FORMATS`. node: whose they are, for those who read many.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Objects(node) if shape == "json" else _Lines())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    logging.getLogger("raftcoord").setLevel(level.upper())
    # Strangers who speak no HTTP are answered; aiohttp would note each of them with a traceback.
    logging.getLogger("aiohttp").setLevel(logging.CRITICAL)
