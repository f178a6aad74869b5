"""Releases and withdrawals, retried until the cluster confirms them."""

from __future__ import annotations

import asyncio
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote

from raftcoord.client.leases import Lease
from raftcoord.client.locks.registry import HeldLock
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff, is_transient, requested_delay
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, SentRequest
from raftcoord.errors import (
    AlreadyHeld,
    ClusterError,
    NotHolder,
    OutcomeUnknown,
    RaftcoordError,
    RateLimited,
    SessionGone,
)

RETRY_DELAY: Final = 1.0
"""Seconds before a failed clean-up is retried."""
RATE_LIMIT_TIMEOUT: Final = 30.0
"""Seconds for which a rate-limited release is retried, since other clients wait for the lock."""


def path_of(kind: str, name: str, verb: str) -> str:
    """Return the API path of an action on a lock or an election."""
    return f"/v1/{kind}/{_quoted(name)}/{verb}"


@lru_cache(1_024)
def _quoted(name: str) -> str:
    return quote(name, safe="")


def is_outage(error: BaseException) -> bool:
    """Return whether a release has failed because of the cluster, rather than the caller."""
    return isinstance(error, ClusterError | OutcomeUnknown)


def holder_fields(held: HeldLock) -> dict[str, Any]:
    """Return the fields that name a holder."""
    return {"session": held.lease.id, "owner": held.owner}


async def release(
    connection: ClusterConnection, held: HeldLock, sent: SentRequest | None = None
) -> bool:
    """Release a grant until its hold count is zero: a retried acquire may have counted twice.

    Args:
        sent: the first request, if the fast path has sent it. Only for a single lock.

    Returns:
        False if the lock, or one of several, was already lost.

    Raises Unavailable, OutcomeUnknown.
    """
    if len(held.tokens) == 1:
        return await _release_each(connection, held, sent)
    body = {**holder_fields(held), "tokens": held.tokens}
    try:
        await _release_once(connection, "/v1/locks:release", body)
    except SessionGone as error:
        return error.repeated
    except NotHolder as error:  # the request is all-or-nothing, so the others may still be held
        held.is_partly_lost = not error.repeated
        return await _release_each(connection, held) or error.repeated
    return True


async def _release_each(
    connection: ClusterConnection, held: HeldLock, sent: SentRequest | None = None
) -> bool:
    """Release the locks one by one; see `release`."""
    verb, was_held = "resign" if held.kind == "elections" else "release", True
    for name, token in held.tokens.items():
        target, body = path_of(held.kind, name, verb), {**holder_fields(held), "token": token}
        try:
            while await _release_once(connection, target, body, sent):
                sent = None
        except (NotHolder, SessionGone) as error:
            was_held = was_held and error.repeated  # an unanswered attempt may have released it
    return was_held


async def _release_once(
    connection: ClusterConnection,
    target: str,
    body: dict[str, Any],
    sent: SentRequest | None = None,
) -> int:
    """Release one hold, and return the number that remain. Raises the last attempt's error."""
    unsure, until, backoff, started = False, 0.0, Backoff(), now()
    while True:
        first, sent = sent, None
        # The last attempt needs time to connect, or it would report a reachable cluster as down.
        due = until and max(until, now() + min(CONNECT_TIMEOUT, connection.retry_timeout))
        try:
            async with connection.deadlines.exempt():
                response = await connection.request(
                    "POST", target, body, once=True, sent=first, traffic="urgent", until=due
                )
        except (NotHolder, SessionGone) as error:
            error.repeated = unsure
            raise
        except RateLimited as error:
            if now() > started + RATE_LIMIT_TIMEOUT:
                raise
            until = 0.0  # the node responds again
            await backoff.sleep(started + RATE_LIMIT_TIMEOUT, requested_delay(error))
        except OutcomeUnknown:
            until = until or now() + connection.retry_timeout
            if now() > until:
                raise
            unsure = True
            await backoff.sleep(until)
        else:
            return int(response.value.get("count", 0))


async def withdraw(
    connection: ClusterConnection, kind: str, name: str, owner: str, lease: Lease
) -> None:
    """End an owner's wait or grant that no caller uses, and retry until the cluster confirms it.

    The caller must keep its claim until then. A new acquire could otherwise adopt a grant whose
    release is still on its way.
    """
    target, body = path_of(kind, name, "cancel"), {"session": lease.id, "owner": owner}
    while lease.end_reason is None:
        try:
            try:
                async with connection.deadlines.exempt():
                    await connection.request("POST", target, body, once=True, traffic="urgent")
            except (OutcomeUnknown, asyncio.CancelledError):
                lease.has_lost_cancels = True
                raise
            except AlreadyHeld as error:
                tokens = {name: error.fields["grant"]["token"]}
                await release(connection, HeldLock(kind, tokens, owner, lease))
            return
        except RaftcoordError as error:
            if not is_transient(error):
                return
        await asyncio.sleep(RETRY_DELAY)
