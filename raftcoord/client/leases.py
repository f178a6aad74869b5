"""Sessions, their renewal, and the resources that end with them.

A client opens one session per TTL, and more if that session is full. Each is renewed three times
per TTL. Its resources count as lost one TTL, less a margin, after the last successful renewal was
sent. So the client always stops before the cluster grants them to another owner. One node failure
or leader election causes no loss.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Future
from typing import Any, Final, Protocol, TypeVar, runtime_checkable

from raftcoord.client.errors import Misused
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import Caller
from raftcoord.errors import RaftcoordError, SessionGone, UnknownSession

RENEWALS: Final = 3
ATTEMPTS: Final = 6
"""Renewal attempts that fit into one TTL. After each timeout the client tries another node."""
SHORTEST_ATTEMPT: Final = 0.5
RATE_ERROR: Final = 0.01
"""Fraction by which the cluster's clock may run faster than the local one."""
MARGIN: Final = 0.05
"""Seconds reserved for noticing that a lease has expired."""
HOLDINGS: Final = 900
"""Most resources attached to one session; the cluster's limit is 1,024."""
AGAIN: Final = 0.5
"""Seconds before a rejected renewal is retried."""
AT_ONCE: Final = 64
"""Number of grants verified concurrently."""
IDLE: Final = 30.0
"""Minimum seconds after which a session without resources is closed."""

_log = logging.getLogger("raftcoord.client")
T = TypeVar("T")


class Beginner(Protocol):
    """Runner of background coroutines."""

    def begin(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]: ...


@runtime_checkable
class Revocable(Protocol):
    """A session's grant of locks or of an election. `tokens` maps names to fencing tokens."""

    tokens: dict[str, int]

    def revoke(self, by: str | None) -> None:
        """Mark the grant as lost because the operator `by` released it by force."""


Lose = Callable[[str], None]
"""Called in the background thread with the reason why a resource was lost."""


def unheard(why: str) -> None:
    """Do nothing; for resources that need no notification."""


class Lease:
    """The client's view of one session.

    Args:
        number: session id.
        ttl: time to live in seconds.
        started: time at which the session was requested (`clock.now`).

    Attributes:
        end_reason: why the session ended; None while it is believed to be alive.
        last_error: why the last renewal failed, if it did.
        lists_revoked: whether renewal responses list revoked grants.
    """

    def __init__(self, number: int, ttl: float, begun: float) -> None:
        self.id = number
        self.ttl = ttl
        self.over: str | None = None
        self.refusal: str | None = None
        self.tells = True
        self._process = os.getpid()
        self._lock = threading.Lock()
        self._held: dict[object, tuple[Lose, int]] = {}
        self._places = 0
        self._idle_since = begun
        self.renewed(begun)

    def renewed(self, sent: float) -> None:
        """Extend the deadline after a successful renewal that was sent at time `sent`."""
        self.refusal = None
        self.deadline = sent + self.ttl * (1 - RATE_ERROR) - MARGIN
        self.next = sent + self.ttl / RENEWALS

    def remaining(self) -> float:
        """Return the seconds for which the session is guaranteed; 0 if ended or in a forked
        child."""
        if self.over is not None or os.getpid() != self._process:
            return 0.0
        return max(self.deadline - now(), 0.0)

    def retire(self) -> bool:
        """End the lease if it has been idle for long enough, and return whether it has."""
        with self._lock:
            if self._held or now() - self._idle_since < max(self.ttl, IDLE):
                return False
            self.over = self.over or "nobody needed it"
            return True

    def hold(self, thing: object, lose: Lose = unheard, places: int = 1) -> bool:
        """Attach a resource. Return False if the lease has ended or is full.

        Args:
            on_lost: called if the lease ends while the resource is attached.
            slots: how much the resource counts towards `MAX_RESOURCES`.
        """
        with self._lock:
            if self.over is not None or self._places + places > HOLDINGS:
                return False
            self._held[thing] = (lose, places)
            self._places += places
            return True

    def become(self, thing: object, other: object, lose: Lose) -> bool:
        """Give the slots of one resource to another. Return False if the lease has ended."""
        with self._lock:
            if self.over is None:
                self._held[other] = (lose, self._held.pop(thing)[1])
            return self.over is None

    def let_go(self, thing: object) -> None:
        """Detach a resource, if it is attached."""
        with self._lock:
            _, places = self._held.pop(thing, (unheard, 0))
            self._places -= places
            if not self._held:
                self._idle_since = now()

    def held(self) -> tuple[object, ...]:
        """Return all attached resources."""
        with self._lock:
            return tuple(self._held)

    def revoke(self, revoked: Iterable[Mapping[str, Any]]) -> None:
        """Notify the holders of grants that the cluster released by force.

        Args:
            revoked: the `revoked` list of a keepalive response.
        """
        by_token = {one["token"]: one.get("by") for one in revoked}
        if not by_token:
            return
        for thing in self.held():
            if isinstance(thing, Revocable):
                for token in by_token.keys() & thing.tokens.values():
                    try:
                        thing.revoke(by_token[token])
                    except Exception:  # noqa: BLE001  # e.g. its event loop is closed: renewals go on
                        _log.exception("the callback of a lost lock failed")

    def end(self, why: str) -> None:
        """End the lease and report all its resources as lost."""
        with self._lock:
            if self.over is not None:
                return
            self.over = why
            held, self._held = self._held, {}
        for lose, _ in held.values():
            try:
                lose(why)
            except Exception:  # noqa: BLE001  # the others are to be told, whatever one makes of it
                _log.exception("whoever was told of a loss failed")


class Leases:
    """All sessions of a client, opened and renewed on the background thread's connection.

    Args:
        meta: session metadata, visible to other clients.

    Attributes:
        is_wanted: returns whether user code can still release its resources. If not, renewal stops.
        verify: checks a grant with the cluster and notifies its holder if it is gone. Used while
            renewal responses do not list revoked grants.
    """

    verify: Callable[[Any], Coroutine[Any, Any, None]]

    def __init__(self, background: Beginner, caller: Caller, meta: dict[str, Any]) -> None:
        self.is_wanted: Callable[[], bool] = lambda: True
        self._background = background
        self._caller = caller
        self._meta = meta
        self._all: dict[float, list[Lease]] = {}
        self._opening: dict[float, asyncio.Task[None]] = {}
        self._keeping: dict[Lease, asyncio.Task[None]] = {}
        self._is_closed = False
        self._verifying: dict[Lease, asyncio.Task[None]] = {}

    def find(self, ttl: float, thing: object, places: int = 1) -> Lease | None:
        """Attach the resource to an open session with this TTL and return that, or None."""
        for lease in self._all.get(ttl, ()):  # thread-safe: the list is replaced, never mutated
            if lease.remaining() > 0 and lease.hold(thing, places=places):
                return lease
        return None

    async def get(self, ttl: float, thing: object, places: int = 1) -> Lease:
        """Attach the resource to a session with this TTL, opening one if needed, and return it.

        Works in any event loop. Raises as `ClusterConnection.request`.
        """
        while True:
            lease = self.find(ttl, thing, places)
            if lease is not None:
                return lease
            more = self._more(ttl, len(self._all.get(ttl, ())))
            await asyncio.wrap_future(self._background.begin(more))

    async def _more(self, ttl: float, known: int) -> None:
        """Open a session unless there are more than `known`. Concurrent callers share the
        request."""
        if len(self._all.get(ttl, ())) > known:
            return
        if self._is_closed:  # a new session would stay open
            raise Misused("the client is closed", reason="closed")
        opening = self._opening.get(ttl)
        if opening is None:
            opening = asyncio.get_running_loop().create_task(self._open(ttl))
            self._opening[ttl] = opening
            opening.add_done_callback(lambda done: self._opened(ttl, done))
        await asyncio.shield(opening)

    def _opened(self, ttl: float, done: asyncio.Task[None]) -> None:
        del self._opening[ttl]
        if not done.cancelled():
            done.exception()  # mark it as retrieved: all waiters may have been cancelled

    async def _open(self, ttl: float) -> None:
        begun = now()
        # Safe to retry: a session that the client never learns of expires.
        answer = await self._caller.ask("POST", "/v1/sessions", {"ttl": ttl, "meta": self._meta})
        lease = Lease(answer.value["id"], ttl, begun)
        self._all[ttl] = [*self._all.get(ttl, ()), lease]
        self._keeping[lease] = asyncio.get_running_loop().create_task(self._keep(lease))

    async def _keep(self, lease: Lease) -> None:
        """Renew a lease until it ends or is not needed."""
        while lease.over is None:
            await asyncio.sleep(max(min(lease.next, lease.deadline) - now(), 0.0))
            if lease.retire() or not self.is_wanted():
                break
            await self._renew(lease)
        self._forget(lease)
        # If the cluster was unreachable, the session and its resources may still exist there.
        await self._close(lease)

    async def _renew(self, lease: Lease) -> None:
        sent = now()
        left = lease.deadline - sent
        if left <= 0:
            why = "" if lease.refusal is None else f": {lease.refusal}"
            lease.end(f"no renewal was answered for {lease.ttl:g} s{why}")
            return
        patience = min(left, max(lease.ttl / ATTEMPTS, SHORTEST_ATTEMPT))
        try:
            async with asyncio.timeout(patience):
                target = f"/v1/sessions/{lease.id}/keepalive"
                # Give up before the outer timeout, so that the error carries a reason.
                answer = await self._caller.ask("POST", target, patience=0.8 * patience)
        except (UnknownSession, SessionGone):
            lease.end("the cluster ended its session")
        except TimeoutError:
            self._caller.leave()  # this node may be stalled while others respond
            lease.next = now()
        except RaftcoordError as error:
            lease.refusal = error.detail
            lease.next = min(now() + AGAIN, sent + patience)
        except Exception:  # noqa: BLE001  # whatever it is, the lease is to go on
            _log.exception("a renewal failed")
            lease.next = now() + AGAIN
        else:
            lease.renewed(sent)
            value = answer.value if isinstance(answer.value, dict) else {}
            self._look_for_revoked(lease, value.get("revoked"))

    def _look_for_revoked(self, lease: Lease, revoked: list[dict[str, Any]] | None) -> None:
        """Notify holders of the grants that the response to a renewal lists as revoked.

        Args:
            revoked: None if the response has no such list, as in a cluster that is being upgraded.
        """
        told, lease.tells = lease.tells, revoked is not None
        lease.revoke(revoked or ())
        # The first list after an upgrade lacks grants that were revoked just before it.
        if not (told and lease.tells) and lease not in self._verifying:
            task = asyncio.get_running_loop().create_task(self._verify(lease))
            self._verifying[lease] = task
            task.add_done_callback(lambda _: self._verifying.pop(lease, None))

    async def _verify(self, lease: Lease) -> None:
        """Check with the cluster that each grant of a session is still held."""
        things = [thing for thing in lease.held() if isinstance(thing, Revocable)]
        for at in range(0, len(things), AT_ONCE):
            looks = [self.verify(thing) for thing in things[at : at + AT_ONCE]]
            for error in await asyncio.gather(*looks, return_exceptions=True):
                if isinstance(error, Exception) and not isinstance(error, RaftcoordError):
                    _log.error("a look at a grant failed", exc_info=error)

    async def renew(self, lease: Lease) -> None:
        """Try to renew a lease now. `Lease.remaining` shows whether it worked."""
        if lease.over is None:
            await self._renew(lease)

    async def look(self) -> None:
        """Renew all leases now, which detects those that have ended."""
        await asyncio.gather(*(self._renew(lease) for lease in list(self._keeping)))
        await asyncio.gather(*self._verifying.values())

    def _forget(self, lease: Lease) -> None:
        self._keeping.pop(lease, None)
        self._all[lease.ttl] = [one for one in self._all[lease.ttl] if one is not lease]

    async def _close(self, lease: Lease) -> None:
        lease.end("it was given back")
        try:
            async with asyncio.timeout(1.0):
                await self._caller.ask("DELETE", f"/v1/sessions/{lease.id}", patience=0.5)
        except (RaftcoordError, TimeoutError):
            return  # the session will expire

    async def close(self) -> None:
        """End all sessions, and with them everything that the client holds."""
        self._is_closed = True
        keeping = dict(self._keeping)
        for task in (*keeping.values(), *self._opening.values(), *self._verifying.values()):
            task.cancel()
        await asyncio.gather(*(self._close(lease) for lease in keeping))
