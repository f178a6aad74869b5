"""The background work of a lock's `with` block: its renewals, and the retries of a failed release.

Each runs in a daemon thread of its own, so a lock expires once its process has ended.
"""

import logging
import os
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from raftcoord.errors import Malformed, NotHolder, RaftcoordError, rest_wanted
from raftcoord.shared.coroutines import complete
from raftcoord.simple.backoff import LONGEST_PAUSE
from raftcoord.simple.retries import Grant, LockRetries

log = logging.getLogger("raftcoord.client")

RENEWALS_PER_EXPIRE = 4
"""An outage can thus last for three quarters of `expire`."""


def current_caller() -> tuple[int, int]:
    """Return the ids of this process and thread. A forked child keeps its parent's thread id."""
    return os.getpid(), threading.get_ident()


class Block:
    """An open `with` block, which renews its grant until `stop`, or until it is garbage.

    Attributes:
        caller: see `current_caller`.
        grant: the latest grant of that caller; None while the block waits for the lock.
        is_entered: whether that wait has ended.
        is_left: whether `__exit__` has begun. The next block can end before that returns.
    """

    def __init__(self, retries: LockRetries) -> None:
        self.caller = current_caller()
        self.grant: Grant | None = None
        self.is_entered = False
        self.is_left = False
        self._retries = retries
        self._wake: Callable[[], object] = lambda: None

    def keep(self, grant: Grant) -> None:
        """Renew this grant instead of any earlier one."""
        self.stop()
        self.grant = grant
        if grant.token is None:  # a test's stub has responded
            return
        # Not an Event: a forked child would hang in `set` if the thread held its mutex at the fork.
        stopped = threading.Lock()
        stopped.acquire()
        # Ctrl-C can skip `__exit__`, and a program can drop an `ExitStack`.
        self._wake = finalizer = weakref.finalize(self, stopped.release)
        finalizer.atexit = False  # the block may last through the exit functions
        try:
            _start("renew", partial(_renew, self._retries, grant, stopped))
        except RuntimeError as error:
            log.warning("cannot renew %s, so it will expire: %s", self._retries.key, str(error))

    def stop(self) -> None:
        """End the renewals, without waiting for one that is in flight."""
        self._wake()


def release_later(retries: LockRetries, grant: Grant) -> None:
    """Retry a release in the background, for as long as the lock would last without it."""

    def release() -> None:
        with suppress(RaftcoordError):
            complete(retries.release(grant, timeout=grant.expire))

    with suppress(RuntimeError):
        _start("release", release)


def _start(name: str, work: Callable[[], None]) -> None:
    """Start a thread. Raises RuntimeError at the limit of threads, or in an exit function."""
    threading.Thread(target=work, name=f"raftcoord-{name}", daemon=True).start()


def _renew(retries: LockRetries, grant: Grant, stopped: threading.Lock) -> None:
    """Renew a grant until `stopped` is unlocked, or the grant has been released or lost."""
    pause = interval = grant.expire / RENEWALS_PER_EXPIRE
    has_warned = False
    while not stopped.acquire(timeout=pause) and not grant.is_given_up:
        try:
            complete(retries.renew(grant))
        except NotHolder:
            if not grant.is_given_up:  # otherwise, the release has overtaken this renewal
                log.warning("%s was lost while its block is running", retries.key)
            return
        except RaftcoordError as error:
            pause = min(max(rest_wanted(error), LONGEST_PAUSE), interval)
            # An election fails a few renewals, which deserves no warning.
            is_at_risk = retries.remaining(grant) < grant.expire / 2
            if is_at_risk and not has_warned and not grant.is_given_up:
                has_warned = True
                log.warning("cannot renew %s, so it may expire: %s", retries.key, _explain(error))
        else:
            pause = interval
            has_warned = False


def _explain(error: RaftcoordError) -> str:
    if isinstance(error, Malformed) and error.fields.get("field") == "token":
        return "the node is older than 0.9.0; upgrade it"
    return str(error)
