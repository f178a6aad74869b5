"""The retry loop of one acquire: the state *asking* of this package's overview.

A request is resent if its response is lost. That is safe because a holder is identified by its
session and owner: the retry gets the same grant, or joins the same place in the queue. Campaigns
and requests for several locks cannot be reentrant, so they use an idempotency key instead.

All retries of a waiting request happen here, because each must ask only for the rest of the wait.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from enum import Enum, auto
from typing import Any, Final, NamedTuple, Protocol

from raftcoord.client.errors import LockTimeout
from raftcoord.client.leases import Lease, LeaseManager, ignore_loss
from raftcoord.client.locks.registry import HeldLock, LockRegistry, expiry_time
from raftcoord.client.locks.release import path_of, release, withdraw
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.locks.unconfirmed import Earlier
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff, WaitInterrupted, is_transient
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, SentRequest
from raftcoord.errors import (
    AlreadyHeld,
    Deadlock,
    GrantOver,
    LimitMismatch,
    LockHeld,
    ModeConflict,
    OutcomeUnknown,
    RaftcoordError,
    RateLimited,
    SessionGone,
    WaitCancelled,
    rest_wanted,
)

NODE_TIMEOUT: Final = 5.0
"""Seconds after which a node gives up on a request, unless that is waiting in a queue."""
_CONFLICTS: Final = (AlreadyHeld, Deadlock, LimitMismatch, LockHeld, ModeConflict)
"""Rejections whose cause may be a grant that this client is releasing."""


class Locker(Protocol):
    """The parts of a client that an acquire uses; see the class of this name in `locker`."""

    connection: ClusterConnection
    leases: LeaseManager
    registry: LockRegistry
    sweeper: Sweeper
    check_open: Callable[[], None]

    def register(self, held: HeldLock) -> None: ...

    async def verify(self, held: HeldLock) -> None: ...


class FirstRequest(NamedTuple):
    """The first request of an acquire, sent by `fast_path`.

    Args:
        began: time of the request (`clock.now`).
        lease: the request's session.
        resource: placeholder attached to that session, and claimant in the registry.
        sent: the outcome, which is not a usable grant.
        earlier: the releases that were unconfirmed when it was sent.
    """

    began: float
    lease: Lease
    resource: object
    sent: SentRequest
    earlier: Earlier


class State(Enum):
    """What an acquire knows about the effect of its requests, apart from one in flight.

    - `CERTAIN`: every request was rejected, or its grant was released or is about to be returned.
      The next request is a new one. If the acquire ends, the sweeper has nothing to do.
    - `CHECKING`: a certain acquire has received a grant, and asks the cluster whether that still
      holds. No caller has the grant yet, so if the acquire ends, the sweeper must release it.
    - `UNSURE`: an earlier request may have been granted, or may still be. The next request must
      accept that grant, so it is reentrant or repeats the idempotency key. A grant in its response
      has an unknown age. The sweeper follows even a success, because a node may execute an earlier
      request after the release.

    Transitions:

        CERTAIN  → CHECKING   a check begins; an unsure acquire stays unsure during its checks
        CHECKING → CERTAIN    the grant passes the check
        CHECKING → UNSURE     it does not, and the next request begins
        any      → UNSURE     a request has an unknown outcome, or meets a stray wait or grant
        any      → CERTAIN    the acquire has released a grant that it cannot use
    """

    CERTAIN = auto()
    CHECKING = auto()
    UNSURE = auto()


class Acquire:
    """One acquire. See `Locker.acquire` for the arguments.

    Attributes:
        lease: session of the latest request.
        until: end of the wait (`clock.now`).
        retry_timeout: infinity for an unlimited wait, which outlasts any outage.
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
        self.until = (now() if first is None else first.began) + wait
        self.retry_timeout = math.inf if wait == math.inf else locker.connection.retry_timeout
        self._state = State.CERTAIN
        self._locker = locker
        self._spec = spec
        self._owner = owner
        self._wait = wait
        self._hold_key = hold_key
        self._first = first
        self._earlier: Earlier = () if first is None else first.earlier
        self._sent_at = now() if first is None else first.began
        self._failing_since: float | None = None
        self._backoff = Backoff()
        self._keyed = spec.kind != "locks" or len(spec.names) > 1
        self._body: dict[str, Any] = {}
        self._key: str | None = None

    @property
    def needs_sweep(self) -> bool:
        """Whether the cluster may have, or may still make, a grant that no caller has."""
        return self._state is not State.CERTAIN

    async def run(self) -> HeldLock:
        """Send requests until one is granted. Raises as `Locker.acquire`."""
        while True:
            if self._first is None:
                self._locker.check_open()
            if self._earlier and self._first is None:
                await self._locker.sweeper.unconfirmed.wait(self._earlier, math.inf)
                self._earlier = ()
            lease = self.lease = await self._live_lease()
            try:
                held = await self._granted(lease, await self._request(lease))
                if held and await self._adopt(lease, held):
                    self._locker.register(held)
                    return held
            except WaitInterrupted as interruption:
                await self._pause_after(interruption.failure, lease)
            except RaftcoordError as error:
                await self._prepare_retry(error, lease)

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
            except RaftcoordError as error:
                if self.retry_timeout != math.inf or not is_transient(error):
                    raise
                await self._backoff.sleep(math.inf, rest_wanted(error))

    # One request.

    async def _request(self, lease: Lease) -> dict[str, Any]:
        """Send one request, and return its response. Raises as `ClusterConnection.request`."""
        if self._state is State.CHECKING:  # the check did not pass, but the grant may remain
            self._state = State.UNSURE
        is_unsure = self._state is State.UNSURE
        left = self.until - now() if self._wait else 0.0
        # An idempotency key requires an identical request, including the session and the wait.
        is_replay = self._key is not None and is_unsure and self._body["session"] == lease.id
        if not is_replay:
            self.retire_key()
            self._body = self._spec.request_body(lease.id, self._owner, left)
            if self._keyed:
                self._key = self._locker.connection.lanes.take()
            else:
                # If a lost request was granted, this one gets that grant, and not AlreadyHeld.
                self._body["reentrant"] = is_unsure
        repeats_limited_wait = is_replay and self._body.get("wait") and left != math.inf
        if not repeats_limited_wait:
            return await self._send()
        try:
            # If the first request was never executed, the node would begin the whole wait now.
            async with asyncio.timeout(max(left, CONNECT_TIMEOUT)):
                return await self._send()
        except TimeoutError:
            # With a new key, the next request can ask for only the rest of the wait.
            self.retire_key()
            raise WaitInterrupted(None) from None

    async def _send(self) -> dict[str, Any]:
        spec = self._spec
        target = path_of(spec.kind, spec.names[0], "acquire")
        if spec.kind == "elections":
            target = path_of(spec.kind, spec.names[0], "campaign")
        elif self._keyed:
            target, self._body["names"] = "/v1/locks:acquire", spec.names
        first, self._first = self._first, None
        if first is None:
            self._sent_at = now()
        left = max(self._retry_until() - now(), CONNECT_TIMEOUT)
        response = await self._locker.connection.request(
            "POST",
            target,
            self._body,
            key=self._key,
            once=True,
            retry_timeout=min(left, self.retry_timeout),
            wait=self._body.get("wait", 0.0),
            sent=first and first.sent,
            traffic=None,
        )
        value: dict[str, Any] = response.value
        return value

    def retire_key(self) -> None:
        """Stop using the current idempotency key. The next request gets a new one."""
        if self._key is not None:
            self._locker.connection.lanes.retire(self._key)
            self._key = None

    # Failures.

    async def _pause_after(self, failure: RaftcoordError | None, lease: Lease) -> None:
        """Return when a wait that was not executed is due again; see `WaitInterrupted`."""
        if failure is None or isinstance(failure, RateLimited):
            await self._backoff.sleep(self.until, rest_wanted(failure) if failure else 0.0)
        else:
            await self._back_off(failure, lease)

    async def _prepare_retry(self, error: RaftcoordError, lease: Lease) -> None:
        """Return when the next request is due, or raise the acquire's error."""
        match error:
            case _ if self._earlier and isinstance(error, _CONFLICTS):
                pass  # the request may have overtaken a release
            case RateLimited():
                await self._wait_out_rate_limit(error)
            case SessionGone():
                lease.end("the cluster ended its session")
            case GrantOver():  # the grant ended before this client learned of it
                self.retire_key()
            case LockHeld():
                self.retire_key()
                if now() >= self.until:
                    raise LockTimeout(error.detail, **error.fields) from None
            case OutcomeUnknown():
                self._state = State.UNSURE
                await self._back_off(error, lease)
            case _ if self._is_due_to_stray(error, lease):
                # A lock that a closing client keeps for its block looks like a stray too.
                self._locker.check_open()
                self._state = State.UNSURE
                await self._back_off(_as_unknown(error), lease)
                await self._remove_stray(error, lease)
            case _ if self.retry_timeout == math.inf and is_transient(error):
                await self._back_off(error, lease)
            case _:
                raise error

    def _is_due_to_stray(self, error: RaftcoordError, lease: Lease) -> bool:
        """Return whether the cause is an abandoned request, which a node has executed late."""
        if isinstance(error, WaitCancelled):
            return lease.has_lost_cancels or error.fields.get("reason") == "acquire"
        if isinstance(error, Deadlock):  # an owner that holds nothing cannot close a cycle
            return self._locker.registry.has_only(self._owner, self)
        # The registry has no grant of these locks, and this call has their claim.
        is_own = isinstance(error, ModeConflict) and error.fields.get("owner") == self._owner
        return is_own or isinstance(error, AlreadyHeld)

    async def _remove_stray(self, error: RaftcoordError, lease: Lease) -> None:
        """Withdraw a stray wait or grant of these locks, unless the next request can adopt it."""
        self.retire_key()
        if isinstance(error, ModeConflict) or (isinstance(error, AlreadyHeld) and self._keyed):
            for name in self._spec.names:
                await withdraw(self._locker.connection, self._spec.kind, name, self._owner, lease)

    async def _wait_out_rate_limit(self, error: RateLimited) -> None:
        """Sleep for the delay that a rate-limiting node requested.

        The retry timeout does not apply, because the node is reachable. Raises `error` if the wait
        for the lock has expired.
        """
        if now() >= self.until:
            raise error
        await self._backoff.sleep(self.until, rest_wanted(error))

    def _retry_until(self) -> float:
        return (now() if self._failing_since is None else self._failing_since) + self.retry_timeout

    async def _back_off(self, error: RaftcoordError, lease: Lease) -> None:
        """Sleep before a retry. Raises `error` once requests have failed for the retry timeout.

        A long wait can meet many unrelated failures, such as the restart of each node, or a proxy's
        timeout. So the retry timeout starts again if the cluster has worked meanwhile.
        """
        since = self._failing_since
        may_have_waited = isinstance(error, OutcomeUnknown) and now() - self._sent_at > NODE_TIMEOUT
        has_worked = may_have_waited or error.fields.get("reason") == "stopping"
        if since is None or (now() < self.until and (has_worked or lease.renewed_at > since)):
            self._failing_since = now()
        if now() > self._retry_until():
            raise error
        await self._backoff.sleep(self._retry_until(), rest_wanted(error))

    # Success.

    async def _granted(self, lease: Lease, value: dict[str, Any]) -> HeldLock | None:
        """Return the grant in a response, or None if it has already expired."""
        spec = self._spec
        expires_at = None
        since = self._sent_at
        is_age_unknown = self._wait or self._state is State.UNSURE
        tokens = value.get("tokens") or {spec.names[0]: value["token"]}
        max_hold = spec.fields.get("max_hold")
        if max_hold is not None:
            if is_age_unknown:  # the grant may have expired
                self._begin_check()
                name, token = next(iter(tokens.items()))
                target = path_of(spec.kind, name, "check")
                since = now()
                response = await self._locker.connection.request(
                    "POST", target, {"token": token}, repeatable=True, traffic=None
                )
                checked = response.value
                if not checked["holds"]:
                    return None
                since -= checked["holder"]["held_for"]
                self._pass_check()
            expires_at = expiry_time(since, max_hold)
        if lease.remaining() <= 0:  # the client closes the session, which releases the grant
            return None
        held = HeldLock(
            kind=spec.kind,
            tokens=tokens,
            owner=self._owner,
            lease=lease,
            sharing=spec.sharing,
            expires_at=expires_at,
            key=self._hold_key,
        )
        if is_age_unknown and held.remaining() <= 0:  # its `max_hold` is nearly over
            await self._release_unusable(held)
            return None
        return held

    async def _adopt(self, lease: Lease, held: HeldLock) -> bool:
        """Attach a grant in place of this acquire. Return False if it has already ended."""
        if not lease.transfer(self, held, held.mark_lost):
            return False
        if min(held.tokens.values()) > lease.newest_revoked:  # see `Lease.revoke`
            return True
        self._begin_check()
        try:
            await self._locker.verify(held)
        except BaseException:
            lease.transfer(held, self, ignore_loss)
            raise
        if held.remaining() > 0:
            self._pass_check()
            return True
        if lease.transfer(held, self, ignore_loss):
            await self._release_unusable(held)  # the others of several locks
        return False

    def _begin_check(self) -> None:
        if self._state is State.CERTAIN:
            self._state = State.CHECKING

    def _pass_check(self) -> None:
        if self._state is State.CHECKING:
            self._state = State.CERTAIN

    async def _release_unusable(self, held: HeldLock) -> None:
        """Release a grant that no caller will get, so that the next request asks for a new one."""
        await release(self._locker.connection, held)
        self._state = State.CERTAIN
        self.retire_key()


def _as_unknown(stray: RaftcoordError) -> RaftcoordError:
    """Return the error to raise if no time is left to remove a stray.

    `AlreadyHeld` would advise the program to use or release a grant that it has never seen.
    """
    if not isinstance(stray, AlreadyHeld):
        return stray
    text = "an earlier attempt was granted too late; the client releases that grant"
    return OutcomeUnknown(text, reason="no-answer", idempotency_key=None)
