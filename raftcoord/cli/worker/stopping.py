"""The worker's stop: orderly after a signal, and at once after a second one or the timeout."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from contextlib import suppress
from typing import Final, NoReturn

from raftcoord.cli.shared.common import warn
from raftcoord.cli.worker import output
from raftcoord.client.runtime import threads, waits
from raftcoord.shared.system import hold_signals_during_forks

ECHO: Final = 0.5
"""Seconds in which the same signal counts once. `timeout` sends it to its child and its group."""
STEPS_INTERRUPTED: Final = 1


class Stop:
    """The request to stop, by a signal or after an error.

    Attributes:
        requested: set by `request`.
        running: what the stop waits for, in its messages.
    """

    def __init__(self, timeout: float) -> None:
        self.requested = waits.new_event()
        self.running = "steps"
        self._timeout = timeout
        self._requested_at = 0.0
        self._lock = threading.Lock()
        self._first: tuple[int, float] | None = None
        """The first signal, and its time."""
        hold_signals_during_forks(lambda: [signal.SIGTERM], _reset_signals)

    def take_signals(self) -> None:
        """Install the handlers of SIGTERM and SIGINT."""
        for number in signal.SIGTERM, signal.SIGINT:
            signal.signal(number, self._on_signal)

    def _on_signal(self, number: int, frame: object) -> None:
        if self._first is not None:
            first, at = self._first
            if number == first and time.monotonic() < at + ECHO:
                return
            _exit("a second signal ends the worker", 128 + number)
        self._first = number, time.monotonic()
        # In a thread: the handler may have interrupted a holder of the event's lock.
        threads.start("raftcoord-stop", self.request)

    def request(self) -> None:
        """Stop the workers, and end the process if they outlast the timeout."""
        # An idle worker ends at once. It calls this too, and so waits for the message.
        with self._lock:
            if self.requested.is_set():
                return
            self._requested_at = time.monotonic()
            self.requested.set()
            warn(f"stopping; the running {self.running} get {self._timeout:g} s")
            text = f"{self.running} or requests were still running after {self._timeout:g} s"
            timer = threading.Timer(
                self._timeout, _exit, (f"{text} (--stop-timeout)", STEPS_INTERRUPTED)
            )
            timer.daemon = True
            timer.start()

    def spare_time(self, limit: float) -> float:
        """Return what is left of the first `limit` seconds after the request.

        It ends after half of the timeout at the latest, so that a wait for it changes no status.
        """
        return max(self._requested_at + min(limit, self._timeout / 2) - time.monotonic(), 0)


def _reset_signals() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)


def _exit(reason: str, status: int) -> NoReturn:
    """End the process without releasing its locks, which a running step must keep until then."""
    output.flush()
    with suppress(OSError):
        os.write(sys.stderr.fileno(), f"raftcoord: {reason}\n".encode())
    os._exit(status)
