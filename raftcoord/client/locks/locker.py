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
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from raftcoord.client.errors import LockTimeout, Unavailable
from raftcoord.client.leases import Lease, Leases, unheard
from raftcoord.client.locks.owners import Agents
from raftcoord.client.locks.registry import Book, Held, ends_at
from raftcoord.client.locks.release import found, path_of, release
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.options import Terms
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import Caller
from raftcoord.client.transport.retries import Pause
from raftcoord.client.transport.stream import Sent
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
ASIDE: Final = 0.01
"""Seconds between attempts to get a registry claim."""


class FirstRequest(NamedTuple):
    """The first request of an acquire, sent by `fast_path`.

    Args:
        began: time of the request (`clock.now`).
        lease: the request's session.
        resource: placeholder attached to that session.
        sent: the outcome, which is not a grant.
    """

    began: float
    lease: Lease
    thing: object
    sent: Sent


class Locker:
    """Lock operations for the event loop that `connection` belongs to."""

    def __init__(
        self, caller: Caller, agents: Agents, leases: Leases, book: Book, sweeper: Sweeper
    ) -> None:
        self.caller = caller
        self.agents = agents
        self.leases = leases
        self.book = book
        self.sweeper = sweeper

    async def acquire(
        self,
        terms: Terms,
        owner: str,
        wait: float,
        key: object = None,
        first: FirstRequest | None = None,
    ) -> Held:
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
        paths, limit = terms.paths, self.limit(wait)
        if first is None:
            await self._begin(owner, paths, limit)
        else:
            limit -= now() - first.began
        attempt = _Acquire(self, terms, owner, wait, key, first)
        try:
            async with asyncio.timeout(None if limit == math.inf else limit):
                held = None if first else await self._again(terms, owner, key)
                held = held or await attempt.run()
        except BaseException as error:
            lease, late = attempt.lease, isinstance(error, TimeoutError)
            if lease is None or not (
                attempt.unsure or late or isinstance(error, asyncio.CancelledError)
            ):
                self.book.end(owner, paths)
            else:  # the sweeper keeps the claim, so the next acquire finds no stray grant
                self.sweeper.clean(terms.kind, terms.names, owner, lease)
            if late:
                text = f"nobody could say in time who has {terms.names[0]}; it is undone"
                raise OutcomeUnknown(text, reason="no-answer", idempotency_key=None) from None
            raise
        self.book.end(owner, paths)
        return held

    def limit(self, wait: float) -> float:
        """Return the overall timeout, in seconds, of an acquire with this `wait`."""
        return wait + self.caller.patience + GRACE

    async def _begin(self, owner: str, paths: Iterable[str], limit: float) -> None:
        # The sweeper may be releasing a stray grant in another thread.
        until = now() + limit
        while not self.book.begin(owner, paths):
            if now() > until:
                raise self.caller.unavailable("what was released before is not given back yet")
            await asyncio.sleep(ASIDE)

    async def _again(self, terms: Terms, owner: str, key: object) -> Held | None:
        """Add a hold if the owner already has the lock; otherwise return None."""
        for name, path in zip(terms.names, terms.paths, strict=True):
            held = self.book.held(owner, path)
            if held is None:
                continue
            if held.remaining() <= 0:  # expired locally, but perhaps not yet in the cluster
                if held.lease.over is None:
                    await release(self.caller, held)
                self.book.remove(held)
                held.lease.let_go(held)
                continue
            if not terms.reentrant:
                raise _already(held, name)
            if held.how != terms.way:
                mode = held.how[0]
                raise ModeConflict(f"{owner} has {name} as {mode} already", name=name, mode=mode)
            if held.again(key):
                return held
        return None

    def enter(self, held: Held) -> None:
        """Keep a grant in the registry until it is released or lost."""
        self.book.add(held)
        held.tell(self.book, lambda _: self.book.remove(held))
        self.sweeper.watch_end(held)

    async def release(self, held: Held, key: object = None) -> bool:
        """Remove the hold `key`, and release the lock if it was the last. Idempotent for each key.

        Returns:
            False if the lock was already lost.

        Raises:
            Unavailable, OutcomeUnknown: the sweeper keeps trying, and this owner's next acquire of
                the lock waits for it.
        """
        kept = held.remaining() > 0
        return await self._release(held, kept, None) if held.less(key) else kept

    async def release_after(self, held: Held, sent: Sent, *, kept: bool) -> bool:
        """Continue a release that failed on the fast path; see `release`.

        The caller hands over its registry claim.

        Args:
            was_held: whether the lock was held when the first request was sent.
        """
        return await self._release(held, kept, sent)

    async def _release(self, held: Held, kept: bool, sent: Sent | None) -> bool:
        begun = sent is not None
        try:
            if not begun:
                await self._begin(held.owner, held.paths, self.caller.patience + GRACE)
                begun = True
                self.book.remove(held)
            if sent is not None or held.lease.over is None:
                kept = await release(self.caller, held, sent) and kept
        except BaseException:
            self.sweeper.give_back(held, begun=begun)
            raise
        held.lease.let_go(held)
        self.book.end(held.owner, held.paths)
        return kept

    async def verify(self, held: Held) -> None:
        """Check with the cluster that the locks are still held, and mark them lost otherwise.

        Raises as `ClusterConnection.request`.
        """
        for name, token in held.tokens.items():
            if held.kind == "locks":
                said = await self.caller.ask(
                    "POST", path_of("locks", name, "check"), {"token": token}
                )
                holds = said.value["holds"]
            else:
                said = await self.caller.ask("GET", f"/v1/elections/{quote(name, safe='')}")
                holds = (said.value["leader"] or {}).get("token") == token
            if holds:
                continue
            if held.ends is not None and held.remaining() <= 0:
                held.lose("it was held for as long as it may be")
            else:
                held.revoke(None)

    async def drop(self, terms: Terms, owner: str, key: object) -> None:
        """Release the owner's hold `key`, if it exists."""
        held = self.book.held(owner, terms.paths[0])
        if held is not None:
            await self.release(held, key)


class _Acquire:
    """Retry loop of one acquire.

    Attributes:
        lease: session of the latest request.
        unsure: whether an earlier request may have been granted, or may still be.
    """

    def __init__(
        self,
        locker: Locker,
        terms: Terms,
        owner: str,
        wait: float,
        held_by: object,
        first: FirstRequest | None,
    ) -> None:
        self.lease: Lease | None = None
        self.unsure = False
        self._locker = locker
        self._terms = terms
        self._owner = owner
        self._wait = wait
        self._held_by = held_by
        self._first = first
        if first is not None:
            self.lease = first.lease
            first.lease.become(first.thing, self, unheard)
        self._until = (now() if first is None else first.began) + wait
        # An unlimited wait also outlasts any outage of the cluster.
        self._asking = math.inf if wait == math.inf else locker.caller.patience
        self._patience: float | None = None
        self._pause = Pause()
        self._keyed = terms.kind != "locks" or len(terms.names) > 1
        self._body: dict[str, Any] = {}
        self._key: str | None = None

    async def run(self) -> Held:
        """See `Locker.acquire`."""
        try:
            while True:
                lease = self.lease = await self._living()
                sent = now()
                try:
                    value = await self._ask(lease)
                except SessionGone:
                    lease.end("the cluster ended its session")
                except RateLimited as error:
                    await self._wait_for_turn(error)
                except (OutcomeUnknown, AlreadyHeld) as error:
                    await self._doubt(error, lease, sent)
                except LockHeld as error:
                    self.unsure = self.unsure or error.repeated
                    self._key = None
                    if now() >= self._until:
                        raise LockTimeout(error.detail, **error.fields) from None
                else:
                    held = await self._granted(lease, value, sent)
                    if held is not None and lease.become(self, held, held.lose):
                        self._locker.enter(held)
                        return held
        finally:
            if self.lease is not None:
                self.lease.let_go(self)

    async def _living(self) -> Lease:
        """Return a live lease, preferring the previous one, to which the lock may be granted."""
        lease = self.lease
        if lease is not None:
            if self._first is not None or lease.remaining() > 0:
                return lease
            lease.let_go(self)
        while True:
            try:
                return await self._locker.leases.get(self._terms.ttl, self, len(self._terms.names))
            except RateLimited as error:
                await self._wait_for_turn(error)
            except Unavailable:
                if self._asking != math.inf:
                    raise
                await self._pause.rest(math.inf)

    async def _wait_for_turn(self, error: RateLimited) -> None:
        """Sleep for the delay that a rate-limiting node requested.

        The retry timeout does not apply, because the node is reachable. Raises `error` if the wait
        for the lock has expired.
        """
        if now() >= self._until:
            raise error
        await self._pause.rest(self._until, rest_wanted(error))

    async def _ask(self, lease: Lease) -> dict[str, Any]:
        terms = self._terms
        # An idempotency key requires an identical request, including the session.
        is_other = self._body.get("session") != lease.id
        if not self._keyed or self._key is None or is_other:
            left = self._until - now() if self._wait else 0.0
            self._body = terms.request(lease.id, self._owner, left)
            if self._keyed:
                self._key = self._locker.agents.word()
            else:
                self._body["reentrant"] = self.unsure
        target = path_of(terms.kind, terms.names[0], "acquire")
        if terms.kind == "elections":
            target = path_of(terms.kind, terms.names[0], "campaign")
        elif self._keyed:
            target, self._body["names"] = "/v1/locks:acquire", terms.names
        first, self._first = self._first, None
        answer = await self._locker.caller.ask(
            "POST",
            target,
            self._body,
            key=self._key,
            once=not self._keyed,
            patience=self._asking,
            wait=self._body.get("wait", 0.0),
            sent=first and first.sent,
        )
        value: dict[str, Any] = answer.value
        return value

    async def _doubt(self, error: RaftcoordError, lease: Lease, sent: float) -> None:
        """Back off after a request that may have been granted. Raises `error` once time runs out.

        If the request had been waiting for a while, a proxy's timeout ended it. That does not
        indicate a failure, so the retry timeout starts again.
        """
        self.unsure = True
        if self._patience is None or (now() - sent > GRACE and now() < self._until):
            self._patience = now() + self._asking
        if now() > self._patience:
            raise error
        await self._pause.rest(self._patience, rest_wanted(error))
        if isinstance(error, AlreadyHeld) and self._keyed:
            # The grant is not in the registry, so no caller is using it.
            await release(self._locker.caller, found(self._terms.kind, error, lease))
            self._key = None

    async def _granted(self, lease: Lease, value: dict[str, Any], sent: float) -> Held | None:
        """Return the grant in a response, or None if it has already expired."""
        terms, ends = self._terms, None
        tokens = value.get("tokens") or {terms.names[0]: value["token"]}
        longest = terms.how.get("max_hold")
        if longest is not None:
            if self._wait or self.unsure:  # the grant's age is unknown, and it may have expired
                self.unsure = True
                name, token = next(iter(tokens.items()))
                target, sent = path_of(terms.kind, name, "check"), now()
                said = (await self._locker.caller.ask("POST", target, {"token": token})).value
                if not said["holds"]:
                    return None
                sent -= said["holder"]["held_for"]
            ends = ends_at(sent, longest)
        held = Held(terms.kind, tokens, self._owner, lease, terms.way, ends, self._held_by)
        if self.unsure and held.remaining() <= 0:  # an earlier grant that is about to expire
            await release(self._locker.caller, held)
            self.unsure, self._key = False, None
            return None
        return held


def _already(held: Held, name: str) -> AlreadyHeld:
    token = held.tokens[name]
    return AlreadyHeld(
        f"{held.owner} holds {name} already (token {token}); with reentrant=True it could again",
        name=name,
        grant={"token": token, "owner": held.owner, "session": held.lease.id},
    )
