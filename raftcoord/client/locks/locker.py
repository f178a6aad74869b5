"""Acquire and release with retries, shared by the blocking and asyncio clients.

A request is retried if its response is lost. That is safe because a holder is identified by
(session, owner): the retry gets the same grant, or takes over the same place in the queue.
Elections and multi-lock requests use an idempotency key instead. A release is repeated until the
cluster's hold count reaches zero.

A grant can also arrive when no caller expects it: the caller was cancelled, or a stalled node
forwarded the request and died before it could withdraw it. `sweeper` releases such grants.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from raftcoord.client.errors import LockTimeout, Unavailable
from raftcoord.client.leases import Lease, LeaseManager, ignore_loss
from raftcoord.client.locks.orphans import remove_abandoned
from raftcoord.client.locks.owners import OwnerNames
from raftcoord.client.locks.registry import HeldLock, LockRegistry, expiry_time
from raftcoord.client.locks.release import grant_from_error, path_of, release
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff, CredentialReplaced
from raftcoord.client.transport.stream import SentRequest
from raftcoord.client.transport.window import Traffic
from raftcoord.errors import (
    AlreadyHeld,
    LockHeld,
    ModeConflict,
    OutcomeUnknown,
    RaftcoordError,
    RateLimited,
    SessionGone,
    rest_wanted,
)

GRACE: Final = 5.0
"""Seconds that an operation may take in addition to `wait` and the retry timeout."""
CLAIM_POLL_INTERVAL: Final = 0.01
"""Seconds between attempts to get a registry claim."""


class FirstRequest(NamedTuple):
    """The first request of an acquire, sent by `fast_path`.

    Args:
        began: time of the request (`clock.now`).
        lease: the request's session.
        resource: placeholder attached to that session, and claimant in the registry.
        sent: the outcome, which is not a grant.
    """

    began: float
    lease: Lease
    resource: object
    sent: SentRequest


class Locker:
    """Lock operations for the event loop that `connection` belongs to."""

    def __init__(
        self,
        connection: ClusterConnection,
        owners: OwnerNames,
        leases: LeaseManager,
        registry: LockRegistry,
        sweeper: Sweeper,
    ) -> None:
        self.connection = connection
        self.owners = owners
        self.leases = leases
        self.registry = registry
        self.sweeper = sweeper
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
        paths, timeout = spec.paths, self.timeout_for(wait)
        attempt = _Acquire(self, spec, owner, wait, key, first)
        try:
            async with self.connection.deadlines.limit(wait):
                if first is None:
                    await self._claim(owner, paths, timeout, attempt)
                else:
                    self.registry.pass_claim(owner, paths, first.resource, attempt)
                    first.lease.transfer(first.resource, attempt, ignore_loss)
                    timeout -= now() - first.began
                limit, held = None if timeout == math.inf else timeout, None
                if first is None and any(self.registry.get(owner, path) for path in paths):
                    async with asyncio.timeout(limit):
                        held = await self._reenter(spec, owner, key)
                if held is None:
                    async with attempt.slot(), asyncio.timeout(limit):
                        held = await attempt.run()
            self.registry.unclaim(owner, paths)
        except BaseException as error:
            lease, unsure = attempt.lease, attempt.unsure or isinstance(error, OutcomeUnknown)
            if self.registry.pass_claim(owner, paths, attempt):
                if lease is None or (isinstance(error, RaftcoordError) and not unsure):
                    self.registry.unclaim(owner, paths)
                else:  # the sweeper keeps the claim, so the next acquire finds no stray grant
                    self.sweeper.clean(spec.kind, spec.names, owner, lease)
            if isinstance(error, TimeoutError):
                text = f"no response in time for {spec.names[0]}; any late grant will be released"
                raise OutcomeUnknown(text, reason="no-answer", idempotency_key=None) from None
            raise
        finally:
            attempt.retire_key()
            if attempt.lease is not None:
                attempt.lease.detach(attempt)
        return held

    def timeout_for(self, wait: float) -> float:
        """Return the overall timeout, in seconds, of an acquire with this `wait`."""
        return wait + self.connection.retry_timeout + GRACE

    async def _claim(
        self, owner: str, paths: Iterable[str], timeout: float, claimant: object
    ) -> None:
        # The sweeper may be releasing a stray grant in another thread.
        until = now() + timeout
        while not self.registry.claim(owner, paths, claimant):
            if now() > until:
                raise self.connection.unavailable("an earlier release is still pending")
            await asyncio.sleep(CLAIM_POLL_INTERVAL)

    async def _reenter(self, spec: LockSpec, owner: str, key: object) -> HeldLock | None:
        """Add a hold if the owner already has the lock; otherwise return None."""
        for name, path in zip(spec.names, spec.paths, strict=True):
            held = self.registry.get(owner, path)
            if held is None:
                continue
            if remove_abandoned(held):  # the sweeper takes over if the release below fails
                self.sweeper.retry_release(held, claimed=False)
            if held.remaining() <= 0:  # ended locally, but perhaps not yet in the cluster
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
                await self._claim(owner, paths, self.connection.retry_timeout + GRACE, claimant)
                self.registry.remove(held)
            if first is not None or held.lease.end_reason is None:
                was_held = await release(self.connection, held, first and first[0]) and was_held
            held.lease.detach(held)
            self.registry.unclaim(owner, paths)
        except BaseException as error:
            claimed = self.registry.pass_claim(owner, paths, claimant)
            self.sweeper.retry_release(held, claimed=claimed)
            # The holder of a lost lock must learn of the loss, rather than of the outage.
            if was_held or not isinstance(error, Unavailable | OutcomeUnknown):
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


class _Acquire:
    """Retry loop of one acquire.

    Attributes:
        lease: session of the latest request.
        unsure: whether an earlier request may have been granted, or may still be.
    """

    def __init__(
        self,
        locker: Locker,
        spec: LockSpec,
        owner: str,
        wait: float,
        hold_key: object,
        first: FirstRequest | None,
    ) -> None:
        self.lease = None if first is None else first.lease
        self.unsure = False
        self._locker = locker
        self._spec = spec
        self._owner = owner
        self._wait = wait
        self._hold_key = hold_key
        self._first = first
        self._until = (now() if first is None else first.began) + wait
        # An unlimited wait also outlasts any outage of the cluster.
        self._retry_timeout = math.inf if wait == math.inf else locker.connection.retry_timeout
        self._retry_until: float | None = None
        self._backoff = Backoff()
        self._keyed = spec.kind != "locks" or len(spec.names) > 1
        self._body: dict[str, Any] = {}
        self._key: str | None = None

    def slot(self) -> AbstractAsyncContextManager[None]:
        """Return the slot in which `run` must be called. Queueing for it counts as waiting."""
        traffic: Traffic = "waiting" if self._wait else "ordinary"
        return self._locker.connection.slot(None if self._first else traffic, self._retry_timeout)

    async def run(self) -> HeldLock:
        """See `Locker.acquire`."""
        while True:
            lease = self.lease = await self._live_lease()
            sent = now()
            try:
                value = await self._request(lease)
            except SessionGone:
                lease.end("the cluster ended its session")
            except CredentialReplaced:
                if not self.unsure:
                    self.retire_key()
                await self._backoff.sleep(self._until)
            except RateLimited as error:
                await self._wait_out_rate_limit(error)
            except (OutcomeUnknown, AlreadyHeld) as error:
                await self._back_off_unsure(error, lease, sent)
            except LockHeld as error:
                self.unsure = self.unsure or error.repeated
                self.retire_key()
                if now() >= self._until:
                    raise LockTimeout(error.detail, **error.fields) from None
            else:
                held = await self._granted(lease, value, sent)
                if held is not None and lease.transfer(self, held, held.mark_lost):
                    self._locker.register(held)
                    return held

    async def _live_lease(self) -> Lease:
        """Return a live lease, preferring the previous one, to which the lock may be granted."""
        lease = self.lease
        if lease is not None:
            if self._first is not None or lease.remaining() > 0:
                return lease
            lease.detach(self)
        while True:
            try:
                return await self._locker.leases.get(self._spec.ttl, self, len(self._spec.names))
            except RateLimited as error:
                await self._wait_out_rate_limit(error)
            except Unavailable:
                if self._retry_timeout != math.inf:
                    raise
                await self._backoff.sleep(math.inf)

    async def _wait_out_rate_limit(self, error: RateLimited) -> None:
        """Sleep for the delay that a rate-limiting node requested.

        The retry timeout does not apply, because the node is reachable. Raises `error` if the wait
        for the lock has expired.
        """
        if now() >= self._until:
            raise error
        await self._backoff.sleep(self._until, rest_wanted(error))

    async def _request(self, lease: Lease) -> dict[str, Any]:
        spec = self._spec
        # An idempotency key requires an identical request, including the session.
        is_new_session = self._body.get("session") != lease.id
        if not self._keyed or self._key is None or is_new_session:
            left = self._until - now() if self._wait else 0.0
            self._body = spec.request_body(lease.id, self._owner, left)
            if self._keyed:
                self.retire_key()
                self._key = self._locker.connection.lanes.take()
            else:
                self._body["reentrant"] = self.unsure
        target = path_of(spec.kind, spec.names[0], "acquire")
        if spec.kind == "elections":
            target = path_of(spec.kind, spec.names[0], "campaign")
        elif self._keyed:
            target, self._body["names"] = "/v1/locks:acquire", spec.names
        first, self._first = self._first, None
        response = await self._locker.connection.request(
            "POST",
            target,
            self._body,
            key=self._key,
            once=not self._keyed,
            retry_timeout=self._retry_timeout,
            wait=self._body.get("wait", 0.0),
            sent=first and first.sent,
            traffic=None,
        )
        value: dict[str, Any] = response.value
        return value

    async def _back_off_unsure(self, error: RaftcoordError, lease: Lease, sent: float) -> None:
        """Back off after a request that may have been granted. Raises `error` once time runs out.

        If the request had been waiting for a while, a proxy's timeout ended it. That does not
        indicate a failure, so the retry timeout starts again.
        """
        self.unsure = True
        if self._retry_until is None or (now() - sent > GRACE and now() < self._until):
            self._retry_until = now() + self._retry_timeout
        if now() > self._retry_until:
            raise error
        await self._backoff.sleep(self._retry_until, rest_wanted(error))
        if isinstance(error, AlreadyHeld) and self._keyed:
            # The grant is not in the registry, so no caller is using it.
            await release(self._locker.connection, grant_from_error(self._spec.kind, error, lease))
            self.retire_key()

    def retire_key(self) -> None:
        """Stop using the current idempotency key. The next request gets a new one."""
        if self._key is not None:
            self._locker.connection.lanes.retire(self._key)
            self._key = None

    async def _granted(self, lease: Lease, value: dict[str, Any], sent: float) -> HeldLock | None:
        """Return the grant in a response, or None if it has already expired."""
        spec, expires_at = self._spec, None
        tokens = value.get("tokens") or {spec.names[0]: value["token"]}
        max_hold = spec.fields.get("max_hold")
        if max_hold is not None:
            if self._wait or self.unsure:  # the grant's age is unknown, and it may have expired
                self.unsure = True
                name, token = next(iter(tokens.items()))
                target, sent = path_of(spec.kind, name, "check"), now()
                response = await self._locker.connection.request(
                    "POST", target, {"token": token}, repeatable=True, traffic=None
                )
                checked = response.value
                if not checked["holds"]:
                    return None
                sent -= checked["holder"]["held_for"]
            expires_at = expiry_time(sent, max_hold)
        held = HeldLock(
            spec.kind, tokens, self._owner, lease, spec.sharing, expires_at, self._hold_key
        )
        if self.unsure and held.remaining() <= 0:  # an earlier grant that is about to expire
            await release(self._locker.connection, held)
            self.unsure = False
            self.retire_key()
            return None
        return held


def _already_held(held: HeldLock, name: str) -> AlreadyHeld:
    token = held.tokens[name]
    return AlreadyHeld(
        f"{held.owner} already holds {name} (token {token}). If this call is part of the work that"
        " holds it, pass reentrant=True; if it is another request, give it its own thread or task",
        name=name,
        grant={"token": token, "owner": held.owner, "session": held.lease.id},
    )
