"""Release requests, retried until the cluster confirms them."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote

from raftcoord.client.leases import Lease
from raftcoord.client.locks.registry import Held
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import Caller
from raftcoord.client.transport.retries import Pause, rest_after
from raftcoord.client.transport.stream import Sent
from raftcoord.errors import AlreadyHeld, NotHolder, OutcomeUnknown, RateLimited, SessionGone

TURN: Final = 30.0
"""Seconds for which a rate-limited release is retried, since other clients wait for the lock."""


def path_of(kind: str, name: str, verb: str) -> str:
    """Return the API path of an action on a lock or an election."""
    return f"/v1/{kind}/{_quoted(name)}/{verb}"


@lru_cache(1_024)
def _quoted(name: str) -> str:
    return quote(name, safe="")


def identity(held: Held) -> dict[str, Any]:
    """Return the fields that name a holder."""
    return {"session": held.lease.id, "owner": held.owner}


async def release(caller: Caller, held: Held, sent: Sent | None = None) -> bool:
    """Release a grant until its hold count is zero: a retried acquire may have counted twice.

    Args:
        sent: the first request, if the fast path has sent it. Only for a single lock.

    Returns:
        False if the lock, or one of several, was already lost.

    Raises Unavailable, OutcomeUnknown.
    """
    unsure = False
    who = identity(held)
    if len(held.tokens) > 1:
        found = await _once(caller, "/v1/locks:release", {**who, "tokens": held.tokens})
        if found == 0:
            return True
        # The request is all-or-nothing. One lock was lost, so release the others one by one.
        unsure = found is not None
    verb, kept = "resign" if held.kind == "elections" else "release", True
    for name, token in held.tokens.items():
        target, body = path_of(held.kind, name, verb), {**who, "token": token}
        while left := await _once(caller, target, body, sent):
            sent = None
        kept = kept and left is not None
    return kept or unsure


async def _once(
    caller: Caller, target: str, body: dict[str, Any], sent: Sent | None = None
) -> int | None:
    """Release one hold.

    Returns:
        The remaining hold count; None if the lock was not held; -1 if the outcome of a multi-lock
            release is unknown.
    """
    unsure, until, pause, begun = False, 0.0, Pause(), now()
    while True:
        first, sent = sent, None
        try:
            answer = await caller.ask("POST", target, body, once=True, sent=first)
        except (NotHolder, SessionGone):
            if not unsure:
                return None
            return 0 if "token" in body else -1  # the unanswered request released it
        except RateLimited as error:
            if now() > begun + TURN:
                raise
            await pause.rest(begun + TURN, rest_after(error))
        except OutcomeUnknown:
            until = until or now() + caller.patience
            if now() > until:
                raise
            unsure = True
            await pause.rest(until)
        else:
            return int(answer.value.get("count", 0))


def found(kind: str, error: AlreadyHeld, lease: Lease) -> Held:
    """Return the grant that an AlreadyHeld error describes."""
    name, grant = error.fields["name"], error.fields["grant"]
    return Held(kind, {name: grant["token"]}, grant["owner"], lease)
