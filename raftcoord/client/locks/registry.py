"""Local record of the locks that this client's threads and tasks hold, acquire or release."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from raftcoord.client.errors import LockLost
from raftcoord.client.leases import MARGIN, RATE_ERROR, Lease
from raftcoord.client.runtime.clock import now

Key = tuple[str, str]
"""Owner and path of a held lock. The path is `locks/NAME` or `elections/NAME`."""


class HeldLock:
    """One owner's grant of a lock, or of several locks acquired together.

    Reentrant holds are counted here; the cluster sees a single grant.

    Args:
        kind: `locks` or `elections`.
        tokens: fencing token for each name.
        sharing: mode, permits and limit of the grant.
        expires_at: end of `max_hold` (`clock.now`), or None.
        key: identifies the first hold. Each hold has its own key, so it is released only once.

    Attributes:
        paths: registry path for each name.
        lost: reason why the lock was lost, or None.
        client: set while no caller waits for the release. The exit of the process would not wait
            for a client that has been garbage-collected.
        is_partly_lost: whether a release has shown that one of several locks was lost.
    """

    client: object = None
    is_partly_lost = False

    def __init__(
        self,
        kind: str,
        tokens: Mapping[str, int],
        owner: str,
        lease: Lease,
        sharing: tuple[Any, ...] = (),
        expires_at: float | None = None,
        key: object = None,
    ) -> None:
        self.kind = kind
        self.tokens = dict(tokens)
        self.paths = [f"{kind}/{name}" for name in tokens]
        self.owner = owner
        self.lease = lease
        self.sharing = sharing
        self.expires_at = expires_at
        self.lost: str | None = None
        self._keys = {key}
        self._lock = threading.Lock()
        self._listeners: dict[object, Callable[[str], None]] = {}

    def remaining(self) -> float:
        """Return the seconds for which the lock is guaranteed without further renewals."""
        if self.lost is not None or not self._keys:
            return 0.0
        left = self.lease.remaining()
        return (
            left
            if self.expires_at is None
            else min(left, max(self.expires_at - MARGIN - now(), 0.0))
        )

    def add_hold(self, key: object) -> bool:
        """Add a reentrant hold. Return False if the lock has just been released."""
        with self._lock:
            if self._keys:
                self._keys.add(key)
            return bool(self._keys)

    def remove_hold(self, key: object) -> bool:
        """Remove a hold. Return whether this call removed the last one."""
        with self._lock:
            had = key in self._keys
            self._keys.discard(key)
            return had and not self._keys

    def loss_reason(self) -> str:
        """Return why `remaining` is 0, even if the background thread has not noticed it yet."""
        if self.lost is not None:
            return self.lost
        if self.expires_at is not None and self.expires_at - MARGIN <= min(
            now(), self.lease.deadline
        ):
            return "its max_hold expired"
        return self.lease.loss_reason()

    def holds(self) -> tuple[object, ...]:
        """Return the keys of all holds."""
        return tuple(self._keys)

    def error(self, reason: str | None = None) -> LockLost:
        """Return the LockLost error for this grant."""
        name, token = next(iter(self.tokens.items()))
        reason = reason or self.loss_reason()
        text = f"{self.owner} does not hold {', '.join(self.tokens)} any more: {reason}"
        return LockLost(text, name=name, token=token, reason=reason)

    def mark_lost(self, reason: str) -> None:
        """Mark the lock as lost and notify the listeners, once."""
        with self._lock:
            if self.lost is not None:
                return
            self.lost = reason
        for key in list(self._listeners):
            self._notify(key, reason)

    def _notify(self, key: object, reason: str) -> None:
        listener = self._listeners.pop(key, None)
        if listener is not None:
            listener(reason)

    def revoke(self, by: str | None) -> None:
        """Mark the lock as lost because an operator released it by force."""
        reason = (
            "the leader was deposed" if self.kind == "elections" else "it was released by force"
        )
        self.mark_lost(f"{reason} by {by}" if by else reason)

    def add_listener(self, key: object, listener: Callable[[str], None]) -> None:
        """Call `listener`, from any thread, when the lock is lost; at once if it already is."""
        # Without the mutex: a signal handler may interrupt the caller, or wait for other threads.
        self._listeners[key] = listener
        if self.lost is not None:
            self._notify(key, self.lost)

    def remove_listener(self, key: object) -> None:
        self._listeners.pop(key, None)


def expiry_time(since: float, max_hold: float) -> float:
    """Return the local time at which a grant with `max_hold` must be treated as expired."""
    return since + max_hold * (1 - RATE_ERROR)


class LockRegistry:
    """Held locks of all owners of a client, and the claims on them.

    A claim is a local mutex on (owner, path). It keeps an acquire, a release and the sweeper from
    sending requests for the same grant concurrently. A claim records its claimant, so that an
    operation that an exception has interrupted can find out whether it has the claim. The
    sweeper claims as None.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._held: dict[Key, HeldLock] = {}
        self._claims: dict[Key, object] = {}

    def get(self, owner: str, path: str) -> HeldLock | None:
        """Return the owner's lock at this path, if any."""
        return self._held.get((owner, path))

    def held_locks(self) -> list[HeldLock]:
        """Return the held locks, each once. It takes no mutex, so a signal handler may call it."""
        return list(dict.fromkeys(self._held.copy().values()))

    def add(self, held: HeldLock) -> None:
        with self._lock:
            self._held.update({(held.owner, path): held for path in held.paths})

    def remove(self, held: HeldLock) -> None:
        with self._lock:
            for path in held.paths:
                if self._held.get((held.owner, path)) is held:
                    del self._held[held.owner, path]
        held.remove_listener(self)

    def claim(self, owner: str, paths: Iterable[str], claimant: object = None) -> bool:
        """Claim all paths until `unclaim`. Return False if one is already claimed."""
        claims = {(owner, path): claimant for path in paths}
        with self._lock:
            if not self._claims.keys().isdisjoint(claims):
                return False
            self._claims.update(claims)
            return True

    def claim_new(self, owner: str, path: str, claimant: object) -> bool:
        """Claim one path. Return False if it is already claimed or the owner holds it."""
        key = owner, path
        with self._lock:
            if key in self._claims or key in self._held:
                return False
            self._claims[key] = claimant
            return True

    def pass_claim(self, owner: str, paths: Iterable[str], old: object, new: object = None) -> bool:
        """Give the claim of `old` to `new`. Return False if `old` does not have it."""
        with self._lock:
            claims = {
                (owner, path): new for path in paths if self._claims.get((owner, path)) is old
            }
            self._claims.update(claims)
            return bool(claims)

    def claimed(self) -> list[Key]:
        """Return the owner and path of each claim."""
        with self._lock:
            return list(self._claims)

    def has_only(self, owner: str, claimant: object) -> bool:
        """Return whether the owner holds no lock, and no other call is acquiring one for it."""
        with self._lock:
            others = [key for key, it in self._claims.items() if it not in (claimant, None)]
            return all(owner != key[0] for key in (*self._held, *others))

    def unclaim(self, owner: str, paths: Iterable[str]) -> None:
        with self._lock:
            for path in paths:
                self._claims.pop((owner, path), None)
