"""Base classes of the blocking and asyncio grants and locks."""

from __future__ import annotations

import asyncio
import threading
from abc import abstractmethod
from collections.abc import Callable
from typing import Any, Generic, TypeVar
from weakref import ref

from raftcoord.client.errors import LockLost
from raftcoord.client.locks.owners import OwnerNames
from raftcoord.client.locks.registry import HeldLock
from raftcoord.client.locks.waits import PendingWaits
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime.handles import Handle
from raftcoord.errors import NotHolder


class BaseGrant(Handle):
    """One acquisition of a lock, or of several locks acquired together.

    Args:
        held: the owner's registry entry, which reentrant acquisitions share.
        key: identifies this acquisition in `held`.
        names: the names requested in this acquisition.
    """

    def __init__(self, held: HeldLock, key: object, names: tuple[str, ...]) -> None:
        self._held = held
        self._key = key
        self._names = names
        self._lock = threading.Lock()
        self._is_released = False
        self._forget: Callable[[Any], None] = lambda _: None
        self._acquirer = _current_task_or_thread()

    @property
    def name(self) -> str:
        """The name of the lock, or of the first of several."""
        return self._names[0]

    @property
    def token(self) -> int:
        """The fencing token of the lock, or of the first of several.

        It is greater than the token of every earlier holder. A paused process may believe that it
        still holds an expired lock; the protected resource can detect that by comparing tokens.
        """
        return self._held.tokens[self._names[0]]

    @property
    def tokens(self) -> dict[str, int]:
        """The fencing token of each lock, by name."""
        return {name: self._held.tokens[name] for name in self._names}

    @property
    def owner(self) -> str:
        """The name under which the thread or task holds the lock."""
        return self._held.owner

    def remaining(self) -> float:
        """Return the seconds for which the lock is guaranteed without further renewals.

        The result is 0 if the lock is lost or released.
        """
        return 0.0 if self._is_released else self._held.remaining()

    def ensure_held(self) -> None:
        """Raise LockLost unless the lock is still guaranteed to be held."""
        if self.remaining() <= 0:
            raise self._error()

    def _error(self) -> LockLost:
        return self._held.error("it was released" if self._is_released else None)

    def _mark_released(self) -> bool:
        """Mark the grant as released. Return False if it already was."""
        with self._lock:
            before, self._is_released = self._is_released, True
        self._held.remove_listener(self)
        self._forget(self)
        return not before

    def _is_orphaned(self) -> bool:
        """Return whether the task or thread that acquired the lock has ended."""
        if isinstance(self._acquirer, threading.Thread):
            return not self._acquirer.is_alive()
        task = self._acquirer()
        return task is None or task.done()

    def __repr__(self) -> str:
        names = ", ".join(f"{name}: {token}" for name, token in self.tokens.items())
        left = self.remaining()
        state = f"{left:.1f} s" if left else "released" if self._is_released else "lost"
        return f"<{type(self).__name__} {names}, {state}>"


def _current_task_or_thread() -> threading.Thread | ref[asyncio.Task[Any]]:
    """Return a weak reference to the running task, or the current thread outside a task."""
    # Without a loop `current_task` raises an exception, which takes several times as long.
    task = None if asyncio._get_running_loop() is None else asyncio.current_task()
    return threading.current_thread() if task is None else ref(task)


G = TypeVar("G", bound=BaseGrant)


class _GrantStacks(Generic[G]):
    """A stack of grants for each owner."""

    def __init__(self) -> None:
        self._all: dict[str, list[G]] = {}
        self._lock = threading.Lock()

    def push(self, grant: G) -> None:
        with self._lock:
            self._all.setdefault(grant.owner, []).append(grant)

    def drop(self, grant: G) -> None:
        with self._lock:
            grants = self._all.get(grant.owner, [])
            if grant in grants:
                grants.remove(grant)
            if not grants:
                self._all.pop(grant.owner, None)

    def last(self, owner: str) -> G | None:
        """Return the owner's latest grant, or else one left by a finished task or thread.

        The fallback is for `asyncio.wait_for`, which acquires in a task of its own.
        """
        with self._lock:
            grants = self._all.get(owner)
            if grants:
                return grants[-1]
            left = (each[-1] for each in self._all.values() if each[-1]._is_orphaned())
            return next(left, None)

    def last_of_any_owner(self) -> G | None:
        """Return the latest grant of the most recently added owner."""
        with self._lock:
            return next(reversed(self._all.values()))[-1] if self._all else None


class BaseLock(Handle, Generic[G]):
    """A lock object, which tracks the grants of each thread or task that uses it."""

    def __init__(self, spec: LockSpec) -> None:
        self._spec = spec
        self._grants: _GrantStacks[G] = _GrantStacks()
        self._entered: _GrantStacks[G] = _GrantStacks()
        self._waits = PendingWaits()

    @property
    @abstractmethod
    def _owners(self) -> OwnerNames:
        """The owner names of the current process."""

    def _label(self) -> str:
        return ", ".join(self._spec.names)

    def cancel(self) -> bool:
        """Make every acquire waiting on this object raise `WaitCancelled`.

        Any thread or task can call it. Current holders keep the lock.

        Returns:
            Whether an acquire was waiting.
        """
        return self._waits.interrupt()

    def _track(self, grant: G) -> None:
        grant._forget = self._grants.drop
        self._grants.push(grant)

    def _current_grant(self) -> G:
        """Return the latest grant of the current thread or task. Raises NotHolder."""
        owner = self._owners.current()
        grant = self._grants.last(owner)
        if grant is None:
            name = self._spec.names[0]
            raise NotHolder(
                f"{owner} has not acquired {name}; use grant.release() for another owner",
                name=name,
            )
        return grant

    def _pop_entered(self) -> G:
        """Remove and return the grant of the `with` block that is ending.

        Falls back to another owner's grant, because a block may end in a different thread or task.
        """
        grant = self._entered.last(self._owners.current()) or self._entered.last_of_any_owner()
        assert grant is not None, "__exit__ without __enter__"
        self._entered.drop(grant)
        return grant

    def owned(self) -> bool:
        """Return whether the current thread or task holds the lock."""
        return self.remaining() > 0

    def remaining(self) -> float:
        """Return `remaining()` of the current thread's or task's grant, or 0 if it has none."""
        grant = self._grants.last(self._owners.current())
        return 0.0 if grant is None else grant.remaining()

    @property
    def token(self) -> int | None:
        """The fencing token of the current thread or task, or None if it does not hold the lock."""
        grant = self._grants.last(self._owners.current())
        return grant.token if grant is not None and grant.remaining() > 0 else None
