"""The client's credential, and its replacement while the client runs.

The client reads its file or calls its function at the start, and again only after a node has
rejected the credential. Following every change instead would trade a credential that works for a
half-written or mistyped one, and lose the locks. A rejected request was not executed, so the client
can repeat it. Sessions belong to the identity, and outlive each of its credentials.

Reloading runs in a thread, so that a function that blocks does not stop the event loop.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import os
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftcoord.client.errors import Misused
from raftcoord.client.runtime import threads
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.addresses import CREDENTIAL, check_credential
from raftcoord.errors import Malformed
from raftcoord.shared import arguments, inputs

CREDENTIAL_FILE: Final = "RAFTCOORD_CREDENTIAL_FILE"
"""Environment variable with the path of the default credential, unless `CREDENTIAL` is set."""
RELOAD_INTERVAL: Final = 0.1
"""Least seconds between two reloads. Thousands of requests can be rejected together."""
FIRST_POLL, POLL_INTERVAL = 0.002, 0.25
"""Least and most seconds between two checks of a request that waits for a new credential."""
STUCK_AFTER: Final = 5.0
"""Seconds after which a reload that has not returned no longer prevents another."""
MAX_RELOADS: Final = 8
"""Reloads that may run at once, which bounds the threads that a hanging function takes."""

CredentialSource = str | os.PathLike[str] | Callable[[], str]
"""A credential, the path of its file, or a function that returns it."""
_ALLOWED: Final = "a string, a pathlib.Path, or a function (not async) that returns a string"
_log: Final = logging.getLogger("raftcoord.client")


class Credential:
    """The current credential of a client. All its threads and event loops share it.

    Args:
        value: the credential; None for none.
        load: returns the latest credential, or None if there is none yet. None if it is fixed.

    Attributes:
        value: the credential to send now.
    """

    def __init__(
        self, value: str | None = None, load: Callable[[], str | None] | None = None
    ) -> None:
        self.value = value
        self._load = load
        self._lock = threading.Lock()
        self._running = 0
        self._started_at = self._loaded_at = -math.inf
        self._failure = ""

    @classmethod
    def of(cls, source: CredentialSource | Credential | None) -> Credential:
        """Load a credential. None and "" use the environment variables.

        Raises:
            Malformed: the file cannot be read, or the credential is invalid.
            Exception: whatever the function raises.
        """
        if isinstance(source, Credential):
            # A copy, because a forked child must not wait for the lock or threads of its parent.
            return cls(source.value, source._load)
        source = source or os.environ.get(CREDENTIAL)
        if not source and (file := os.environ.get(CREDENTIAL_FILE)):
            source = Path(file)
        if source is None or isinstance(source, str):
            return cls(check_credential(source))
        load = _loader(source)
        return cls(load(), load)

    def headers(self) -> dict[str, str]:
        """Return the header that carries the credential; empty if there is none."""
        return {} if self.value is None else {"Authorization": f"Bearer {self.value}"}

    async def replace(self, rejected: str | None, until: float, *, expects_new: bool) -> bool:
        """Reload a rejected credential. Return whether `value` is now another one.

        Args:
            until: time until which to retry a source that is empty, fails or blocks (`clock.now`).
            expects_new: retry also while the source has the rejected credential. A secret store can
                deliver the new one after the old one has ended.
        """
        if self._load is None:
            return False
        began, pause = now(), FIRST_POLL
        until = max(until, began + POLL_INTERVAL)  # one reload, even for a request without retries
        while self.value == rejected:
            if now() >= until or (self._loaded_at >= began and not expects_new):
                return self.value != rejected  # the thread may have just changed it
            self.reload_soon()
            await asyncio.sleep(min(pause, until - now()))
            pause = min(2 * pause, POLL_INTERVAL)
        return True

    def reload_soon(self) -> None:
        """Start a reload, unless the credential is fixed or another reload is recent."""
        with self._lock:
            pause, started = STUCK_AFTER if self._running else RELOAD_INTERVAL, now()
            is_due = started >= self._started_at + pause and self._running < MAX_RELOADS
            if self._load is None or not is_due:
                return
            self._started_at = started
            self._running += 1
        reload = partial(self._reload, self._load, started)
        try:
            threads.start("raftcoord-credential", reload)
        except Misused:  # the interpreter is exiting, and locks must still be released
            reload()

    def _reload(self, load: Callable[[], str | None], started: float) -> None:
        try:
            value = load()
        except Exception as error:  # noqa: BLE001  # the caller's function may raise anything
            failure = f"{type(error).__name__}: {error}"
            if failure != self._failure:
                _log.warning("the credential was rejected, and reloading it failed: %s", failure)
            self._failure = failure
        else:
            with self._lock:
                if value is not None and started > self._loaded_at:  # not overtaken by a later one
                    self.value, self._loaded_at, self._failure = value, started, ""
        finally:
            with self._lock:
                self._running -= 1


def _loader(source: object) -> Callable[[], str | None]:
    if isinstance(source, os.PathLike):
        return partial(_read, Path(source).absolute())  # the program may change its directory
    if callable(source) and not inspect.iscoroutinefunction(source):
        return partial(_call, source)
    raise _wrong_type(source)


def _read(file: Path) -> str | None:
    try:
        return check_credential(inputs.decode(file.read_bytes())) or None
    except (OSError, ValueError, Malformed) as error:
        reason = getattr(error, "strerror", None) or error
        text = f"credential_file {file} cannot be read: {reason}"
        raise Malformed(text, field="credential_file", allowed="a text file") from error


def _call(function: Callable[[], Any]) -> str | None:
    value = function()
    if value is not None and not isinstance(value, str):
        raise _wrong_type(value)
    return check_credential(value) or None


def _wrong_type(given: object) -> arguments.WrongType:
    text = f"credential must be {_ALLOWED}; not {type(given).__name__}"
    return arguments.WrongType(text, field="credential", allowed=_ALLOWED)
