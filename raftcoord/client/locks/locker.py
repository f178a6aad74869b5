"""Acquire and release, shared by the blocking and asyncio clients.

`Locker` moves a lock through the states of this package's overview, and hands whatever a call
leaves in doubt to the `sweeper`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final
from urllib.parse import quote

from raftcoord.client.leases import LeaseManager, ignore_loss
from raftcoord.client.locks.acquire import Acquire, FirstRequest
from raftcoord.client.locks.orphans import remove_abandoned
from raftcoord.client.locks.owners import OwnerNames
from raftcoord.client.locks.registry import HeldLock, LockRegistry
from raftcoord.client.locks.release import is_outage, path_of, release
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import SentRequest
from raftcoord.errors import (
    AlreadyHeld,
    ModeConflict,
    OutcomeUnknown,
    RaftcoordError,
)

OPERATION_GRACE: Final = 5.0
"""Seconds that an operation may take in addition to `wait` and the retry timeout."""
CLAIM_POLL_INTERVAL: Final = 0.01
"""Seconds between attempts to get a registry claim."""
_STILL_RELEASING: Final = "an earlier release is still pending"


class Locker:
    """Lock operations for the event loop that `connection` belongs to.

    Args:
        check_open: raises Misused once the client is closing; see `OpenBlocks.check_open`.
    """

    def __init__(
        self,
        connection: ClusterConnection,
        owners: OwnerNames,
        leases: LeaseManager,
        registry: LockRegistry,
        sweeper: Sweeper,
        check_open: Callable[[], None],
    ) -> None:
        self.connection = connection
        self.owners = owners
        self.leases = leases
        self.registry = registry
        self.sweeper = sweeper
        self.check_open = check_open
        leases.check_holders = sweeper.orphans.check

    async def acquire(
        self,
        spec: LockSpec,
        owner: str,
        wait: float,
        key: object = None,
        first: FirstRequest | None = None,
    ) -> HeldLock:
        """Acquire all locks of the spec, or none.

        Args:
            wait: seconds to wait; 0 tries once and infinity waits forever.
            key: unique object that identifies this hold to `release`.
            first: fast-path request to continue from. The caller hands over its registry claim.

        Raises:
            LockTimeout: another owner still holds a lock.
            AlreadyHeld: this owner holds a lock.
            Unavailable: the cluster is unreachable.
            OutcomeUnknown: the cluster did not respond.
            Deadlock, ModeConflict, LimitMismatch, LimitReached, Malformed: the request was
                rejected.
        """
        paths = spec.paths
        attempt = Acquire(self, spec, owner, wait, key, first)
        due = attempt.until + self.timeout_for(0.0)
        try:
            async with self.connection.deadlines.limit(wait):
                held = None
                if first is None:
                    await self._poll(partial(self._claim_if_clean, owner, paths, attempt), due)
                    held = await self._settle_earlier(spec, owner, key, due)
                else:
                    # Take over from the fast path without a gap, in which another call could get
                    # the claim, or the client could close the session as idle.
                    self.registry.pass_claim(owner, paths, first.resource, attempt)
                    first.lease.transfer(first.resource, attempt, ignore_loss)
                if held is None:  # a reentrant acquire sends no request
                    held = await self._ask(attempt, due, is_admitted=first is not None)
            if attempt.needs_sweep:
                # A node may execute an earlier request after the release, and grant the lock again.
                self._sweep(spec, owner, attempt)
            else:
                self.registry.unclaim(owner, paths)
        except BaseException as error:
            is_unsure = attempt.needs_sweep or isinstance(error, OutcomeUnknown)
            # Without a lease, no request was sent. An exception that is not a RaftcoordError, such
            # as a cancellation, may have interrupted a request that a node still executes.
            if attempt.lease is not None and (is_unsure or not isinstance(error, RaftcoordError)):
                self._sweep(spec, owner, attempt)
            elif self.registry.pass_claim(owner, paths, attempt):  # else the claim is not ours
                self.registry.unclaim(owner, paths)
            if isinstance(error, TimeoutError):  # `due` has passed
                text = f"no response in time for {spec.names[0]}; any late grant will be released"
                raise OutcomeUnknown(text, reason="no-answer", idempotency_key=None) from None
            raise
        finally:
            attempt.retire_key()
            if attempt.lease is not None:
                attempt.lease.detach(attempt)
        return held

    async def _ask(self, attempt: Acquire, due: float, *, is_admitted: bool) -> HeldLock:
        """Queue for admission to a window, and send the requests.

        Queueing counts as waiting. If the wait ends there, the acquire goes on as one without a
        wait, which queues among the ordinary calls, and has no time limit until its turn.
        """
        connection, retry_timeout = self.connection, attempt.retry_timeout
        async with AsyncExitStack() as stack:
            if not is_admitted and now() < attempt.until:
                with suppress(TimeoutError):
                    async with _timeout_at(attempt.until):
                        admission = connection.admission("waiting", retry_timeout)
                        await stack.enter_async_context(admission)
                    is_admitted = True
            if not is_admitted:
                queued_at = now()
                await stack.enter_async_context(connection.admission("ordinary", retry_timeout))
                due += now() - queued_at
            async with _timeout_at(due):
                return await attempt.run()

    def _sweep(self, spec: LockSpec, owner: str, attempt: Acquire) -> None:
        """Pass the claim of an acquire to the sweeper, because a request may yet take effect."""
        assert attempt.lease is not None
        if self.registry.pass_claim(owner, spec.paths, attempt):
            self.sweeper.clean(spec.kind, spec.names, owner, attempt.lease)

    def timeout_for(self, wait: float) -> float:
        """Return the overall timeout, in seconds, of an acquire with this `wait`."""
        return wait + self.connection.retry_timeout + OPERATION_GRACE

    def _claim_if_clean(self, owner: str, paths: list[str], attempt: Acquire) -> bool:
        """Claim the paths, unless a stray wait or grant could look like a deadlock to the cluster.

        A reentrant acquire sends no request, so it need not wait.
        """
        is_clean = not self.sweeper.is_cleaning(owner) or self.registry.get(owner, paths[0])
        return bool(is_clean) and self.registry.claim(owner, paths, attempt)

    async def _poll(self, claim: Callable[[], bool], due: float) -> None:
        """Try to get a claim until the sweeper, which runs in another thread, has given way."""
        while not claim():
            if now() > due:
                raise self.connection.unavailable(_STILL_RELEASING)
            await asyncio.sleep(CLAIM_POLL_INTERVAL)

    async def _settle_earlier(
        self, spec: LockSpec, owner: str, key: object, due: float
    ) -> HeldLock | None:
        """Reenter the owner's grant, or wait for the `unconfirmed` releases and return None."""
        if any(self.registry.get(owner, path) for path in spec.paths):
            async with _timeout_at(due):
                if held := await self._reenter(spec, owner, key):
                    return held
        unconfirmed = self.sweeper.unconfirmed
        if not await unconfirmed.wait(unconfirmed.before((owner, *spec.paths)), due):
            raise self.connection.unavailable(_STILL_RELEASING)
        return None

    async def _reenter(self, spec: LockSpec, owner: str, key: object) -> HeldLock | None:
        """Add a hold if the owner already has the lock; otherwise return None."""
        for name, path in zip(spec.names, spec.paths, strict=True):
            held = self.registry.get(owner, path)
            if held is None:
                continue
            if remove_abandoned(held):  # the sweeper takes over if the release below fails
                self.sweeper.retry_release(held, claimed=False)
            if held.remaining() <= 0:  # ended locally, but perhaps not yet in the cluster
                self.check_open()  # closing marks a lock as lost, but keeps it for its block
                if held.lease.end_reason is None:
                    await release(self.connection, held)
                self.registry.remove(held)
                held.lease.detach(held)
                continue
            if not spec.reentrant:
                raise _already_held(held, name)
            if held.sharing != spec.sharing:
                mode = held.sharing[0]
                raise ModeConflict(f"{owner} already holds {name} as {mode}", name=name, mode=mode)
            if held.add_hold(key):
                return held
        return None

    def register(self, held: HeldLock) -> None:
        """Keep a grant in the registry until it is released or lost."""
        self.registry.add(held)
        held.add_listener(self.registry, lambda _: self.registry.remove(held))
        self.sweeper.watch_expiry(held)

    async def release(self, held: HeldLock, key: object = None) -> bool:
        """Remove the hold `key`, and release the lock if it was the last. Idempotent for each key.

        Returns:
            False if the lock was already lost.

        Raises:
            Unavailable, OutcomeUnknown: the sweeper keeps trying, and this owner's next acquire of
                the lock waits for it.
        """
        was_held = held.remaining() > 0
        return await self._release(held, was_held) if held.remove_hold(key) else was_held

    async def release_after(
        self, held: HeldLock, sent: SentRequest, claimant: object, *, was_held: bool
    ) -> bool:
        """Continue a release that failed on the fast path; see `release`.

        Args:
            claimant: hands over its registry claim.
            was_held: whether the lock was held when the first request was sent.
        """
        return await self._release(held, was_held, (sent, claimant))

    async def _release(
        self, held: HeldLock, was_held: bool, first: tuple[SentRequest, object] | None = None
    ) -> bool:
        owner, paths, claimant = held.owner, held.paths, object()
        try:
            if first is None or not self.registry.pass_claim(owner, paths, first[1], claimant):
                due = now() + self.timeout_for(0.0)
                await self._poll(partial(self.registry.claim, owner, paths, claimant), due)
                self.registry.remove(held)
            if first is not None or held.lease.end_reason is None:
                was_held = await release(self.connection, held, first and first[0]) and was_held
            held.lease.detach(held)
            self.registry.unclaim(owner, paths)
        except BaseException as error:
            claimed = self.registry.pass_claim(owner, paths, claimant)
            self.sweeper.retry_release(held, claimed=claimed)
            # The holder of a lost lock must learn of the loss, rather than of the outage.
            was_held = was_held and not held.is_partly_lost
            if was_held or not is_outage(error):
                raise
        return was_held

    async def verify(self, held: HeldLock) -> None:
        """Check with the cluster that the locks are still held, and mark them lost otherwise.

        Raises as `ClusterConnection.request`.
        """
        for name, token in held.tokens.items():
            if held.kind == "locks":
                checked = await self.connection.request(
                    "POST",
                    path_of("locks", name, "check"),
                    {"token": token},
                    repeatable=True,
                    traffic="urgent",
                )
                holds = checked.value["holds"]
            else:
                checked = await self.connection.request(
                    "GET", f"/v1/elections/{quote(name, safe='')}", traffic="urgent"
                )
                holds = (checked.value["leader"] or {}).get("token") == token
            if holds:
                continue
            if held.expires_at is not None and held.remaining() <= 0:
                held.mark_lost("its max_hold expired")
            else:
                held.revoke(None)


def _timeout_at(due: float) -> asyncio.Timeout:
    """Return a timeout for a time of `clock.now`, which may be infinity."""
    return asyncio.timeout(None if due == math.inf else due - now())


def _already_held(held: HeldLock, name: str) -> AlreadyHeld:
    token = held.tokens[name]
    return AlreadyHeld(
        f"{held.owner} already holds {name} (token {token}). If this call is part of the work that"
        " holds it, pass reentrant=True; if it is another request, give it its own thread or task",
        name=name,
        grant={"token": token, "owner": held.owner, "session": held.lease.id},
    )
