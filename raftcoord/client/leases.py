"""Sessions, their renewal, and the resources that end with them.

A client opens one session per TTL (see `session_ttls`), and more if that session is full. Each is
renewed at least three times per TTL. Its resources count as lost one TTL, less a margin, after the
last successful renewal was sent. So the client always stops before the cluster grants them to
another owner. One node failure or leader election causes no loss.

The cluster's leases pause during an outage, so a session can outlive that deadline. The client then
closes it, because its holders have been told to stop. Only a session without exclusive resources
resumes: it is renewed until the cluster reports its end.
"""

import asyncio
import logging
import math
import os
import threading
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final, Protocol, TypeVar, runtime_checkable

from raftcoord.client.errors import Misused
from raftcoord.client.runtime.clock import now
from raftcoord.client.session_ttls import session_ttl
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import is_permanent
from raftcoord.client.transport.stream import HEARTBEAT, Response
from raftcoord.errors import OutcomeUnknown, RaftcoordError, SessionGone, UnknownSession

RENEWALS_PER_TTL: Final = 3
BEFORE_PING: Final = HEARTBEAT - 0.1
"""Seconds between renewals whose responses arrive just before a WebSocket would send a ping."""
LONGEST_ADVANCED: Final = 5.0
"""Longest interval between renewals that is cut to `BEFORE_PING`. Above it, pings cost a node less
than the additional renewals."""
ATTEMPTS_PER_TTL: Final = 6
"""Renewal attempts that fit into one TTL. After each timeout the client tries another node."""
MIN_ATTEMPT_TIMEOUT: Final = 0.5
RATE_ERROR: Final = 0.01
"""Fraction by which the cluster's clock may run faster than the local one."""
MARGIN: Final = 0.05
"""Seconds reserved for noticing that a lease has expired."""
MAX_RESOURCES: Final = 900
"""Most resources attached to one session; the cluster's limit is 1,024."""
RETRY_DELAY: Final = 0.5
"""Seconds before a failed renewal or closing of a session is retried."""
IDLE_TIMEOUT: Final = 30.0
"""Seconds after which a session without resources is closed."""
CHECK_INTERVAL: Final = 5.0
"""Most seconds between two checks whether a session is still needed."""
MIN_STALL: Final = 0.05
"""Seconds by which the background thread must be late to count as stalled."""
CLOSED: Final = "the client closed its session"
"""The reason of the loss that the resources of a closed session get."""

_log = logging.getLogger("raftcoord.client")
T = TypeVar("T")


class Submitter(Protocol):
    """Runner of background coroutines."""

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]: ...


@runtime_checkable
class Revocable(Protocol):
    """A session's grant of locks or of an election. `tokens` maps names to fencing tokens."""

    tokens: dict[str, int]

    def revoke(self, by: str | None) -> None:
        """Mark the grant as lost because the operator `by` released it by force."""


OnLost = Callable[[str], None]
"""Called in the background thread with the reason why a resource was lost."""


def ignore_loss(reason: str) -> None:
    """Do nothing; for resources that need no notification."""


def renewal_interval(ttl: float) -> float:
    """Return the seconds between two renewals of a session."""
    interval = ttl / RENEWALS_PER_TTL
    return min(interval, BEFORE_PING) if interval <= LONGEST_ADVANCED else interval


class Lease:
    """The client's view of one session.

    Args:
        number: session id.
        ttl: time to live in seconds.
        started: time at which the session was requested (`clock.now`).
        resumes: whether the client keeps the session after `deadline`.

    Attributes:
        deadline: time until which the session is guaranteed (`clock.now`).
        renewed_at: time at which the newest successful renewal was sent (`clock.now`).
        is_overdue: whether the client has warned that `deadline` has passed.
        end_reason: why the session ended; None while it is believed to be alive.
        last_error: why the last renewal failed, if it did.
        has_lost_cancels: whether a request to cancel a wait got no response, and may yet end one.
        newest_revoked: the highest token that renewals have listed as revoked; see `revoke`.
        logs_stall: whether to log a warning if a stall of this process ends the lease.
    """

    def __init__(self, number: int, ttl: float, started: float, *, resumes: bool = False) -> None:
        self.id = number
        self.ttl = ttl
        self._resumes = resumes
        self.end_reason: str | None = None
        self.last_error: str | None = None
        self.has_lost_cancels = False
        self.newest_revoked = 0
        self.logs_stall = True
        self._process = os.getpid()
        self._lock = threading.Lock()
        self._resources: dict[object, tuple[OnLost, int]] = {}
        self._used = 0
        self._idle_since = started
        self._due = math.inf
        self._stalls: dict[float, float] = {}  # seconds, by the time at which the stall ended
        self.renewed(started)

    def renewed(self, sent: float) -> None:
        """Extend the deadline after a successful renewal that was sent at time `sent`."""
        self.renewed_at, self.last_error, self.is_overdue = sent, None, False
        self.deadline = sent + self.ttl * (1 - RATE_ERROR) - MARGIN
        self.renew_at = sent + renewal_interval(self.ttl)
        self._stalls = {ended: length for ended, length in self._stalls.items() if ended > sent}

    @property
    def ends_at(self) -> float:
        """The time at which the client gives the session up without a renewal (`clock.now`)."""
        return math.inf if self._resumes else self.deadline

    def overdue_reason(self) -> str:
        """Return why the deadline has passed, unless the cause is a stall."""
        cause = "" if self.last_error is None else f": {self.last_error}"
        return f"no renewal was answered for {self.ttl:g} s{cause}"

    def expect_turn(self, within: float) -> None:
        """Record that the renewing task runs now, and should run again in `within` seconds."""
        time = now()
        if time - self._due > MIN_STALL:
            self._stalls = {**self._stalls, time: time - self._due}
        self._due = time + within

    def loss_reason(self) -> str:
        """Return why `remaining` is 0, even if the background thread has not noticed it yet."""
        return self.end_reason or self.stall_reason() or "its lease was not renewed in time"

    def stall_reason(self) -> str | None:
        """Describe the stall of this process that made the lease expire, if there was one."""
        time = now()
        stalled = sum(self._stalls.values()) + max(time - self._due, 0.0)
        # Two thirds of the TTL are available for a renewal; a shorter stall left most of them.
        if time < self.deadline or stalled < self.ttl / RENEWALS_PER_TTL:
            return None
        return (
            f"this process was stalled for at least {stalled:.1f} s and could not renew its lease"
            f" of {self.ttl:g} s (a call held the GIL, a greenlet did not yield, or the process was"
            " paused); choose a ttl well above the longest stall"
        )

    def remaining(self) -> float:
        """Return the seconds until `ends_at`; 0 if the lease has ended, or in a forked child."""
        if self.end_reason is not None or os.getpid() != self._process:
            return 0.0
        return max(self.ends_at - now(), 0.0)

    def end_if_idle(self) -> bool:
        """End the lease if it has been idle for long enough, and return whether it has."""
        with self._lock:
            if self._resources or now() - self._idle_since < IDLE_TIMEOUT:
                return False
            self.end_reason = self.end_reason or "its session was idle"
            return True

    def attach(self, resource: object, on_lost: OnLost = ignore_loss, size: int = 1) -> bool:
        """Attach a resource. Return False if the lease has ended or is full.

        Args:
            on_lost: called if the lease ends while the resource is attached.
            size: how much the resource counts towards `MAX_RESOURCES`.
        """
        with self._lock:
            if self.end_reason is not None or self._used + size > MAX_RESOURCES:
                return False
            self._resources[resource] = (on_lost, size)
            self._used += size
            return True

    def transfer(self, resource: object, other: object, on_lost: OnLost) -> bool:
        """Replace a resource by another of the same size.

        Returns False if the lease has ended, or has dropped the resource.
        """
        with self._lock:
            if self.end_reason is not None or resource not in self._resources:
                return False
            self._resources[other] = (on_lost, self._resources.pop(resource)[1])
            return True

    def detach(self, resource: object) -> None:
        """Detach a resource, if it is attached."""
        with self._lock:
            _, size = self._resources.pop(resource, (ignore_loss, 0))
            self._used -= size
            if not self._resources:
                self._idle_since = now()

    def drop(self, resource: object, reason: str) -> None:
        """Detach a resource and report it as lost, although the lease goes on."""
        on_lost, _ = self._resources.get(resource, (ignore_loss, 0))
        self.detach(resource)
        _report_loss(on_lost, reason)

    def resources(self) -> tuple[object, ...]:
        """Return all attached resources."""
        with self._lock:
            return tuple(self._resources)

    def revoke(self, revoked: Iterable[Mapping[str, Any]]) -> None:
        """Notify the holders of grants that the cluster released by force.

        A grant may still be on its way to its holder, as when that one's event loop is blocked, and
        the cluster lists it for only two TTLs. So an acquire attaches its grant, and then checks it
        with the cluster unless its token is above `newest_revoked`. This method does the two steps
        in the opposite order, so one of the two threads sees what the other has done.

        Args:
            revoked: the `revoked` list of a keepalive response.
        """
        by_token = {one["token"]: one.get("by") for one in revoked}
        if not by_token:
            return
        self.newest_revoked = max(self.newest_revoked, *by_token)
        for resource in self.resources():
            if isinstance(resource, Revocable):
                for token in by_token.keys() & resource.tokens.values():
                    try:
                        resource.revoke(by_token[token])
                    except Exception:  # noqa: BLE001  # e.g. a closed event loop; keep renewing
                        _log.exception("the callback of a lost lock failed")

    def end(self, reason: str) -> None:
        """End the lease and report all its resources as lost.

        Args:
            reason: the cause, unless a stall of this process has already made the lease expire.
        """
        stall = self.stall_reason()
        with self._lock:
            if self.end_reason is not None:
                return
            self.end_reason = reason = stall or reason
            resources, self._resources = self._resources, {}
        # Ring members rejoin without an exception that could report the stall.
        if stall and resources and self.logs_stall:
            _log.warning("session %d has expired: %s", self.id, stall)
        for on_lost, _ in resources.values():
            _report_loss(on_lost, reason)


def _report_loss(on_lost: OnLost, reason: str) -> None:
    try:
        on_lost(reason)
    except Exception:  # noqa: BLE001  # still notify the other resources
        _log.exception("the callback of a lost resource failed")


def _attempt_timeout(lease: Lease) -> float:
    """Return the seconds after which the client sends a renewal to another node too."""
    return max(lease.ttl / ATTEMPTS_PER_TTL, MIN_ATTEMPT_TIMEOUT)


async def send_keepalive(
    connection: ClusterConnection, lease: Lease, retry_timeout: float | None = None
) -> Response:
    """Renew a session in the cluster, ahead of all queued calls. Raises UnknownSession."""
    target = f"/v1/sessions/{lease.id}/keepalive"
    return await connection.request(
        "POST", target, repeatable=True, retry_timeout=retry_timeout, traffic=None, patient=True
    )


class LeaseManager:
    """All sessions of a client, opened and renewed on the background thread's connection.

    Args:
        meta: session metadata, visible to other clients.
        resumes: whether sessions are renewed until the cluster reports their end. That is safe only
            if their resources exclude no other client.

    Attributes:
        is_closed: whether it opens no more sessions.
        closes_ended: whether to close a session as soon as the client counts it as ended.
        is_wanted: returns whether user code can still release its resources. If not, renewal stops.
        check_holders: starts a check for resources of a session whose holder is gone.
    """

    def __init__(
        self,
        background: Submitter,
        connection: ClusterConnection,
        meta: dict[str, Any],
        *,
        resumes: bool = False,
    ) -> None:
        self._resumes = resumes
        self.closes_ended = True
        self.is_wanted: Callable[[], bool] = lambda: True
        self.check_holders: Callable[[Lease], None] = lambda _: None
        self._background = background
        self._connection = connection
        self._meta = meta
        self._by_ttl: dict[float, list[Lease]] = {}
        self._opening: dict[float, asyncio.Task[None]] = {}
        self._renewers: dict[Lease, asyncio.Task[None]] = {}
        self._attempts: dict[asyncio.Task[bool], Lease] = {}
        self.is_closed = False

    def find(self, ttl: float, resource: object, size: int = 1) -> Lease | None:
        """Attach the resource to an open session for this TTL and return that, or None."""
        ttl = session_ttl(ttl, self._by_ttl.keys())
        for lease in self._by_ttl.get(ttl, ()):  # thread-safe: the list is replaced, never mutated
            if lease.remaining() > 0 and lease.attach(resource, size=size):
                return lease
        return None

    async def get(self, ttl: float, resource: object, size: int = 1) -> Lease:
        """Attach the resource to a session for this TTL, opening one if needed, and return it.

        Works in any event loop. Raises as `ClusterConnection.request`.
        """
        while True:
            lease = self.find(ttl, resource, size)
            if lease is not None:
                return lease
            ttl = session_ttl(ttl, self._by_ttl.keys())
            # The TTL counts as in use from now on, so that concurrent calls share sessions too.
            opening = self._open_another(ttl, len(self._by_ttl.setdefault(ttl, [])))
            await asyncio.wrap_future(self._background.submit(opening))

    async def _open_another(self, ttl: float, known: int) -> None:
        """Open a session unless there are more than `known`. Concurrent calls share it."""
        if len(self._by_ttl.get(ttl, ())) > known:
            return
        if self.is_closed:  # a new session would stay open
            raise Misused("the client is closed", reason="closed")
        opening = self._opening.get(ttl)
        if opening is None:
            opening = asyncio.get_running_loop().create_task(self._open(ttl))
            self._opening[ttl] = opening
            opening.add_done_callback(lambda done: self._opened(ttl, done))
        # From Python 3.14 on, `shield` would log a failure that follows the caller's cancellation.
        await asyncio.wait([opening])
        opening.result()

    def _opened(self, ttl: float, done: asyncio.Task[None]) -> None:
        del self._opening[ttl]
        self._forget_if_unused(ttl)
        if not done.cancelled():
            done.exception()  # mark it as retrieved: all waiters may have been cancelled

    async def _open(self, ttl: float) -> None:
        started = now()
        # Safe to retry: a session that the client never learns of expires.
        response = await self._connection.request(
            "POST", "/v1/sessions", {"ttl": ttl, "meta": self._meta}, repeatable=True, traffic=None
        )
        lease = Lease(response.value["id"], ttl, started, resumes=self._resumes)
        if (sent := now()) >= lease.renew_at:
            # A busy node may queue the opening for longer than the TTL, but never a renewal. The
            # lease has no holders yet, so a renewal counts even after the deadline.
            with suppress(RaftcoordError):
                await send_keepalive(self._connection, lease, _attempt_timeout(lease))
                lease.renewed(sent)
        self._by_ttl[ttl] = [*self._by_ttl.get(ttl, ()), lease]
        self._renewers[lease] = asyncio.get_running_loop().create_task(self._keep_alive(lease))

    async def _keep_alive(self, lease: Lease) -> None:
        """Renew a lease until it ends or is not needed."""
        while lease.end_reason is None:
            until_renewal = max(min(lease.renew_at, lease.ends_at) - now(), 0.0)
            pause = min(until_renewal, CHECK_INTERVAL)
            lease.expect_turn(within=pause)
            await asyncio.sleep(pause)
            lease.expect_turn(within=_attempt_timeout(lease))
            if lease.end_if_idle() or not self.is_wanted():
                break
            self.check_holders(lease)
            if pause == until_renewal:
                await self._renew(lease)
        self._forget(lease)
        # After an outage the session still exists, and other clients would wait a TTL for it.
        if self.closes_ended:
            lease.end(CLOSED)
            await self.close_after_outage(lease.id)
        del self._renewers[lease]

    async def _renew(self, lease: Lease) -> None:
        sent = now()
        left = lease.ends_at - sent
        if left <= 0:
            lease.end(lease.overdue_reason())
            return
        if sent >= lease.deadline and not lease.is_overdue:
            lease.is_overdue = True
            text = "session %d and its ephemeral keys may have ended, still renewing: %s"
            _log.warning(text, lease.id, lease.stall_reason() or lease.overdue_reason())
        timeout = min(left, _attempt_timeout(lease))
        attempt = asyncio.get_running_loop().create_task(self._attempt(lease, sent, timeout))
        self._attempts[attempt] = lease
        attempt.add_done_callback(self._attempts.pop)
        await asyncio.wait([attempt], timeout=timeout)
        if not attempt.done():
            # This node may be stalled while others respond. The attempt goes on, because all nodes
            # may be slow; the timeout of its request ends it.
            self._connection.nodes.suspect(attempt, sent)
            lease.renew_at = now()
        elif attempt.cancelled() or not attempt.result():
            lease.renew_at = min(now() + RETRY_DELAY, sent + timeout)

    async def _attempt(self, lease: Lease, sent: float, timeout: float) -> bool:
        """Send one renewal, and return whether it has succeeded."""
        try:
            # Give up before the next attempt begins, so that the error carries a reason.
            response = await send_keepalive(self._connection, lease, 0.8 * timeout)
        except (UnknownSession, SessionGone):
            lease.end("the cluster ended its session")
        except RaftcoordError as error:
            lease.last_error = error.detail
            if is_permanent(error) and now() >= lease.deadline:  # no node will report its end
                lease.end(lease.overdue_reason())
        except Exception:  # noqa: BLE001  # no error may stop the renewals
            _log.exception("a renewal failed")
        else:
            # A lease that has run out stays lost: its holders may have seen that.
            if lease.remaining() > 0 and sent >= lease.renewed_at:
                lease.renewed(sent)
                lease.revoke(response.value.get("revoked", ()))
                self._connection.nodes.term.report(response.value["term"])
                self._connection.nodes.keep_standby()
            return True
        return False

    async def renew(self, lease: Lease) -> None:
        """Try to renew a lease now. `Lease.remaining` shows whether it worked."""
        if lease.end_reason is None:
            await self._renew(lease)

    async def renew_all(self) -> None:
        """Renew all leases now, which detects those that have ended, and check their holders."""
        for lease in self._renewers:
            self.check_holders(lease)
        await asyncio.gather(*(self.renew(lease) for lease in list(self._renewers)))

    def _forget(self, lease: Lease) -> None:
        self._by_ttl[lease.ttl] = [one for one in self._by_ttl[lease.ttl] if one is not lease]
        self._forget_if_unused(lease.ttl)

    def _forget_if_unused(self, ttl: float) -> None:
        if not self._by_ttl.get(ttl):
            self._by_ttl.pop(ttl, None)

    async def _close(self, lease: Lease) -> None:
        lease.end(CLOSED)
        await self.close_session(lease.id)

    async def close_session(self, number: int) -> None:
        """Try for a second to close a session that is no longer renewed."""
        try:
            async with asyncio.timeout(1.0):
                target = f"/v1/sessions/{number}"
                await self._connection.request(
                    "DELETE", target, key=False, traffic=None, retry_timeout=0.5
                )
        except (RaftcoordError, TimeoutError):
            return  # the session will expire

    async def close_after_outage(self, number: int) -> None:
        """Close a session, and retry until the cluster responds."""
        while True:
            try:
                await self._connection.request(
                    "DELETE", f"/v1/sessions/{number}", key=False, traffic=None
                )
                return
            except RaftcoordError as error:
                if is_permanent(error) and not isinstance(error, OutcomeUnknown):
                    return
            await asyncio.sleep(RETRY_DELAY)

    async def close(self, spared: Collection[Lease] = ()) -> None:
        """End all sessions except `spared`, and with them everything that they hold."""
        await asyncio.gather(*(self._close(lease) for lease in self.stop_renewing(spared)))

    def stop_renewing(self, spared: Collection[Lease] = ()) -> list[Lease]:
        """Let all sessions except `spared` expire, and open no more. Return their leases."""
        self.is_closed = True
        stopped = {lease: task for lease, task in self._renewers.items() if lease not in spared}
        attempts = [task for task, lease in self._attempts.items() if lease not in spared]
        for task in (*stopped.values(), *self._opening.values(), *attempts):
            task.cancel()
        return list(stopped)

    def resume(self, leases: Iterable[Lease], connection: ClusterConnection) -> None:
        """Renew the sessions that `close` has spared on a new connection."""
        self._connection = connection
        for lease in leases:
            if lease.end_reason is None:
                self._renewers[lease].cancel()
                self._renewers[lease] = asyncio.create_task(self._keep_alive(lease))
