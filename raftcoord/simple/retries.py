"""Requests and retry rules of the simple protocol.

The transport is injected, so the same code runs over a socket and in the simulation.
"""

from contextlib import suppress
from http.client import CONFLICT
from typing import Any

from raftcoord.errors import (
    Forbidden,
    LockHeld,
    NotHolder,
    NotPrepared,
    OutcomeUnknown,
    RaftcoordError,
    Unauthenticated,
)
from raftcoord.simple.backoff import FIRST_PAUSE, PROXY, TRANSIENT, RetryBudget, Transport, back_off

ACCESS_DENIED = (Unauthenticated, Forbidden)
"""Errors that a retry may get although the first request was executed: rights may have changed."""
MIN_RESEND_TIME = 0.2
"""Minimum duration, in seconds, of a request that a proxy resent to a second node."""


def _may_be_own(error: LockHeld, took: float) -> bool:
    """Return whether a rejected acquire may itself hold the lock.

    If a node does not respond, nginx and other proxies resend a GET to the next node, which finds
    the lock held by the first copy. Nodes do not reveal which value holds a lock.

    Args:
        took: seconds from the request to its rejection.
    """
    ages = [holder.get("held_for", took) for holder in error.fields.get("holders", ())]
    return took >= MIN_RESEND_TIME and any(age < took for age in ages)


class LockRetries:
    """Acquire and release of one lock, with retries.

    Args:
        value: holder identity for a release before the first acquire.
        timeout: see `RetryBudget`.
    """

    def __init__(self, transport: Transport, key: str, value: str, timeout: float) -> None:
        self._transport = transport
        self._key = key
        self._value = value
        self._timeout = timeout

    async def acquire(self, expire: float) -> None:
        """Poll until the lock is acquired for `expire` seconds; see `DistributedLock.acquire`."""
        value = self._transport.value()  # unique per call: threads may share the object
        try:
            await self._acquire(expire, value)
            self._value = value
        except (RaftcoordError, GeneratorExit):
            raise
        except BaseException:  # e.g. Ctrl-C; a node may have executed the request
            with suppress(RaftcoordError):
                await self._request(0, value, NotHolder)
            raise

    async def _acquire(self, expire: float, value: str) -> None:
        budget = RetryBudget(self._transport, self._timeout)
        pause = FIRST_PAUSE
        while True:
            sent = self._transport.now()
            try:
                await self._request(expire, value, LockHeld)
            except LockHeld as error:
                budget.reset()
                if _may_be_own(error, self._transport.now() - sent):
                    text = "the request may have reached two nodes, and one may have executed it"
                    await self._undo(value, budget, OutcomeUnknown(text, reason=PROXY))
                pause = await back_off(self._transport, pause)
            except TRANSIENT as error:
                await budget.wait_or_raise(error)
            except OutcomeUnknown as error:
                await budget.wait_or_raise(error)
                await self._undo(value, budget, error)
            else:
                return

    async def release(self) -> None:
        """Release the lock; see `DistributedLock.release`."""
        budget = RetryBudget(self._transport, self._timeout)
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                await self._request(0, self._value, NotHolder)
            except NotHolder:
                if unknown is None:
                    raise
                return  # the unanswered request released it
            except TRANSIENT as error:
                await budget.wait_or_raise(unknown or error)
            except ACCESS_DENIED as error:
                raise unknown or error from None
            except OutcomeUnknown as error:
                unknown = error
                await budget.wait_or_raise(error)
            else:
                return

    async def _undo(self, value: str, budget: RetryBudget, unknown: OutcomeUnknown) -> None:
        """Release the lock that an unanswered acquire may have taken: it would block the retry."""
        while True:
            try:
                await self._request(0, value, NotHolder)
            except NotHolder:
                return
            except (*TRANSIENT, OutcomeUnknown):
                await budget.wait_or_raise(unknown)
            except ACCESS_DENIED:
                raise unknown from None
            else:
                return

    async def _request(
        self, expire: float, value: str, conflict: type[RaftcoordError]
    ) -> dict[str, Any]:
        fields = {"key": self._key, "expire": f"{expire:.12g}", "value": value}
        return await self._transport.request("GET", fields, conflict)


class TransactionRetries:
    """Transactions under one key, with retries. For `timeout`, see `RetryBudget`."""

    def __init__(self, transport: Transport, key: str, timeout: float) -> None:
        self._transport = transport
        self._key = key
        self._timeout = timeout

    async def prepare(self, expire: float) -> str | None:
        """Open a transaction that is aborted after `expire` seconds.

        Returns the prepared value, or None if another transaction is open. Raises as
        `LockRetries.acquire`.
        """
        budget = RetryBudget(self._transport, self._timeout)
        while True:
            # Each attempt has its own value, so a lost one can be undone without affecting others.
            value = self._transport.value()
            try:
                await self._request(expire, value)
            except TRANSIENT as error:
                await budget.wait_or_raise(error)
            except OutcomeUnknown as error:
                await budget.wait_or_raise(error)
                await self._undo(value, budget, error)
            except RaftcoordError as error:
                if error.status != CONFLICT:
                    raise
                return None
            except GeneratorExit:
                raise
            except BaseException:  # e.g. Ctrl-C; a node may have executed the request
                with suppress(RaftcoordError):
                    await self._request(0, "0", value)
                raise
            else:
                return value

    async def commit(self, value: str) -> None:
        """Commit. Raises TransactionDecided if the transaction is aborted."""
        await self._decide(value, None)

    async def rollback(self, value: str) -> None:
        """Abort. Raises TransactionDecided if the transaction is committed."""
        await self._decide("0", value)

    async def _decide(self, value: str, prepared: str | None) -> None:
        """Send a decision until a node responds. The request is idempotent."""
        budget = RetryBudget(self._transport, self._timeout)
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                await self._request(0, value, prepared)
            except TRANSIENT as error:
                await budget.wait_or_raise(unknown or error)
            except ACCESS_DENIED as error:
                raise unknown or error from None
            except OutcomeUnknown as error:
                unknown = error
                await budget.wait_or_raise(error)
            else:
                return

    async def _undo(self, value: str, budget: RetryBudget, unknown: OutcomeUnknown) -> None:
        while True:
            try:
                await self._request(0, "0", value)
            except (*TRANSIENT, OutcomeUnknown):
                await budget.wait_or_raise(unknown)
            except ACCESS_DENIED:
                raise unknown from None
            except RaftcoordError as error:
                if error.status != CONFLICT:
                    raise
                return  # it was not prepared
            else:
                return

    async def _request(
        self, expire: float, value: str, prepared: str | None = None
    ) -> dict[str, Any]:
        fields = {"key": self._key, "expire": expire, "value": value}
        if prepared is not None:
            fields["prepared"] = prepared
        return await self._transport.request("POST", fields, NotPrepared)
