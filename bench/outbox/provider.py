"""The payment provider: a few files, so that a call costs next to nothing."""

from __future__ import annotations

from array import array
from pathlib import Path
from typing import Final, Literal

VARIABLE: Final = "BENCH_PROVIDER"
"""The environment variable that tells a worker the provider's folder."""
Call = Literal["charged", "failed", "refunded"]
_ORDER: Final = "Q"
"""The type of an order's number in a log. All have one size, so a log's size counts the calls."""


class Provider:
    """A log for each kind of call, and the switch for an outage, in one folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._outage = folder / "outage"

    def fail(self) -> None:
        """Begin an outage."""
        self._outage.touch()

    def recover(self) -> None:
        """End the outage."""
        self._outage.unlink()

    def charge(self, order: int) -> None:
        """Log a payment. Raises ConnectionError in an outage, with a message of typical length."""
        if self._outage.exists():
            self._log("failed", order)
            raise ConnectionError(
                "HTTPSConnectionPool(host='api.pay.example', port=443): Max retries exceeded with"
                " url: /v1/charges (Caused by NewConnectionError('Failed to establish a new"
                " connection: [Errno 111] Connection refused'))"
            )
        self._log("charged", order)

    def refund(self, order: int) -> None:
        """Log a refund."""
        self._log("refunded", order)

    def _log(self, call: Call, order: int) -> None:
        with (self._folder / call).open("ab", buffering=0) as log:
            log.write(array(_ORDER, [order]))

    def count(self, call: Call) -> int:
        """Return the number of such calls."""
        log = self._folder / call
        return log.stat().st_size // array(_ORDER).itemsize if log.exists() else 0

    def orders(self, call: Call) -> set[int]:
        """Return the orders that have had such a call."""
        log = self._folder / call
        return set(array(_ORDER, log.read_bytes())) if log.exists() else set()
