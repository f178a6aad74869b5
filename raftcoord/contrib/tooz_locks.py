"""Locks of the tooz driver, and the translation of errors, which the driver shares.

Source: tooz.locking.Lock.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final
from urllib.parse import quote, quote_from_bytes

from tooz import ToozError, coordination, locking, utils

from raftcoord.client import Grant, LockTimeout, Misused
from raftcoord.client.core import Core
from raftcoord.client.locks.holds import Hold
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime.interpreter import Block, EnteringBlocks, tracked_exit
from raftcoord.errors import ClusterError, OutcomeUnknown, RaftcoordError
from raftcoord.shared import arguments

PREFIX: Final = "tooz/"


class RaftcoordLock(locking.Lock):
    """A tooz lock. Any thread with a reference to the object can release it."""

    def __init__(self, name: bytes, core: Core, ttl: float) -> None:
        super().__init__(name)
        self._core = core
        self._ttl = ttl
        self._path = PREFIX + quote_from_bytes(name, safe="")
        self._grants: dict[Hold, Grant] = {}
        self._entering = EnteringBlocks()

    @property
    def acquired(self) -> bool:
        """Whether this object holds the lock, according to its local lease."""
        return any(grant.remaining() > 0 for grant in list(self._grants.values()))

    def acquire(
        self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None
    ) -> bool:
        """Acquire the lock. Return False if it did not become free in time."""
        block = self._entering.take()
        waits, seconds = utils.convert_blocking(blocking, timeout)
        spec = LockSpec((self._path,), self._ttl, fields={"mode": "shared"} if shared else {})
        core = self._core
        # A new owner each time: tooz expects a second acquire by the holder to block.
        hold = core.owners.begin(spec, block, core.owners.unique_id())
        try:
            wait = math.inf if waits else 0.0
            if waits and seconds is not None:
                wait = arguments.seconds("timeout", seconds, high=math.inf)
            acquired = core.locker.acquire(spec, hold.owner, wait, hold)
            held = core.background.run(acquired, partial(core.locker.release, key=hold))
            hold.bind(self, Grant(held, hold, core, None))
        except BaseException as error:
            core.sweeper.orphans.end_failed(hold, error)
            if isinstance(error, LockTimeout):
                return False
            with translate_errors():
                raise
        return True

    def release(self) -> bool:
        """Release the lock. Return False if it was not held or was lost."""
        return self._release(None)

    def _release(self, block: Block | None) -> bool:
        """Release the grant of the block, or else the latest one."""
        grants = [grant for grant in list(self._grants.values()) if not grant._is_released]
        own = [grant for grant in grants if grant._hold.block is block]
        for grant in reversed([*grants, *own]):
            try:
                if self._grants.pop(grant._hold, None):  # unless another thread was faster
                    return grant.release()
            except BaseException as error:
                grant._abandon_after(error)
                with translate_errors():
                    raise
        return False

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Return a context manager that passes the arguments to `acquire`."""
        return _LockCall(self, args, kwargs)

    def _begin_block(self, block: Block) -> None:
        """See `tracked_exit`."""
        self._entering.add(block)

    @tracked_exit
    def __exit__(self, *error: Any, _block: Block | None = None) -> None:
        self._release(_block)

    def break_(self) -> bool:
        """Release the lock by force. Return whether it had a holder."""
        with translate_errors():
            target = f"/v1/locks/{quote(self._path, safe='')}"
            return bool(self._core.request("DELETE", target).value["tokens"])

    def is_still_owner(self) -> bool:
        """Check with the cluster whether this object still holds the lock."""
        grants = [grant for grant in list(self._grants.values()) if grant.remaining() > 0]
        if not grants:
            return False
        with translate_errors():
            target = f"/v1/locks/{quote(self._path, safe='')}/check"
            body = {"token": grants[-1].token}
            return bool(self._core.request("POST", target, body, repeatable=True).value["holds"])


class _LockCall:
    """The context manager of `with lock(blocking=…)`. tooz's own hides the `with` statement."""

    def __init__(self, lock: RaftcoordLock, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self.lock, self.args, self.kwargs = lock, args, kwargs
        self._begin_block = lock._begin_block

    def __enter__(self) -> RaftcoordLock:
        return self.lock.__enter__(*self.args, **self.kwargs)

    @tracked_exit
    def __exit__(self, *error: Any, _block: Block | None = None) -> None:
        self.lock._release(_block)


@contextmanager
def translate_errors() -> Iterator[None]:
    """Translate raftcoord errors to tooz errors."""
    try:
        yield
    except (ClusterError, Misused) as error:
        raise coordination.ToozConnectionError(error.detail) from error
    except OutcomeUnknown as error:
        raise coordination.OperationTimedOut(error.detail) from error
    except RaftcoordError as error:
        raise ToozError(error.detail) from error
