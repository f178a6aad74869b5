"""What the commands need of a database."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import Any

from raftcoord.errors import Malformed


class Database(ABC):
    """The database that `--dsn` names. A constructor raises Malformed, and connects to nothing.

    Attributes:
        error: base class of the driver's errors.
    """

    error: type[Exception]

    @abstractmethod
    def connect(self) -> AbstractContextManager[Any]:
        """Open a connection for the duration of a block. Raises CannotConnect."""

    def check(self) -> None:
        """Raise CannotConnect if the settings can never work, and the constructor accepts them."""
        return

    def is_replaced(self) -> bool:
        """Return whether the last connection still works, but no longer leads to the database."""
        return False

    def describe(self, error: Exception) -> str:
        """Return the text of an error."""
        return str(error)

    def one_line(self, error: Exception) -> str:
        """Return the text of the driver's error, or of any other, in one line."""
        text = self.describe(error) if isinstance(error, self.error) else str(error)
        return " ".join(text.split())


class CannotConnect(Exception):
    """Raised when no connection could be opened. The message contains no password."""


def invalid(problem: str, allowed: str) -> Malformed:
    """Return the error for a `--dsn` that cannot be used. `problem` must not quote a password."""
    return Malformed(f"--dsn {problem}; allowed: {allowed}", field="dsn", allowed=allowed)
