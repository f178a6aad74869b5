"""The course of one part of a transaction that another process has begun."""

from __future__ import annotations

import math
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any

from raftcoord.client import Client, Misused
from raftcoord.client.extensions import request
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.two_phase import stages
from raftcoord.errors import (
    OutcomeUnknown,
    RaftcoordError,
    TransactionDecided,
    UnknownParticipant,
    VoteConflict,
)


@scope
async def branch(
    client: Client, number: int, participant: str, db: Driver, wait: float
) -> AsyncIterator[None]:
    """Run the block as a participant's part, vote, and apply the decision."""
    parts = db.parts()
    done = stages.Begun()
    done.id = number
    async with stages.with_orms([db], done) as block:
        await parts.check()
        before = client.transaction_state(number)
        if before["decision"] == "abort":
            await stages.acknowledge_abort(client, before, participant)
        _check(before, participant)
        deadline = time.monotonic() + before.get("expires_in", math.inf)
        gid = gid_of(prefix_of(client), number, participant)
        part = parts.branch(gid, expires_in=before.get("expires_in", 0.0), wait=wait)
        await parts.check_unused(gid)
        has_begun = False
        try:
            try:
                await part.begin(deadline)
                has_begun = True
                async with stages.run_and_prepare(
                    block, [part], number=number, deadline=deadline, finish=lambda work: work
                ):
                    yield
            except BaseException as error:
                if not has_begun and _is_taken(error):  # the earlier attempt may still vote
                    raise
                with suppress(Exception):
                    await part.finish("abort")
                with suppress(RaftcoordError):
                    _vote(client, number, participant, "abort")
                await stages.acknowledge_abort(client, before, participant)
                raise
            state = _await_decision(client, number, participant, wait)
            if state["decision"] == "abort":
                await stages.acknowledge_abort(client, before, participant)
            done.decision = state["decision"]
            await stages.apply_decision(client, done, {participant: part})
        finally:
            await part.abandon()
        if state["decision"] != "commit":
            raise _aborted(state, number)


def _is_taken(error: BaseException) -> bool:
    return isinstance(error, Misused) and error.fields.get("reason") == "prepared"


def _vote(client: Client, number: int, participant: str, vote: str) -> None:
    body = {"participant": participant, "vote": vote}
    request(client, "POST", f"/v1/transactions/{number}/votes", body)


def _await_decision(
    client: Client, number: int, participant: str, wait: float
) -> Mapping[str, Any]:
    """Vote to commit, and return the state of the decided transaction. Raises OutcomeUnknown."""
    try:
        _vote(client, number, participant, "commit")
        state: Mapping[str, Any] = client.transaction_state(number, wait=wait)
    except TransactionDecided as error:
        state = error.fields
    except RaftcoordError as error:
        text = f"the decision is unknown; `recover` finishes this part: {error}"
        raise OutcomeUnknown(text, reason="no-answer", idempotency_key=None) from error
    if state["decision"] is None:
        text = f"transaction {number} is not decided after {wait:g} s; `recover` finishes this part"
        raise OutcomeUnknown(text, reason="undecided", idempotency_key=None)
    return state


def _check(state: Mapping[str, Any], participant: str) -> None:
    number = state["id"]
    if state["decision"] is not None:
        raise _aborted(state, number)
    entry = state["participants"].get(participant)
    if entry is None:
        known = ", ".join(state["participants"])
        text = f"{participant} is not a participant of transaction {number}; participants: {known}"
        raise UnknownParticipant(text, participant=participant)
    if entry["vote"] is not None:
        text = f"{participant} has voted {entry['vote']} already in transaction {number}"
        raise VoteConflict(text, id=number, participant=participant, vote=entry["vote"])
    if state.get("ask") == "in_order" and "callback" in entry:
        # The cluster would not await its acknowledgement, and could forget the commit too early.
        text = f"{participant} is a saga step with a URL, which cannot prepare: use step()"
        raise Misused(text, reason="step")


def _aborted(state: Mapping[str, Any], number: int) -> TransactionDecided:
    text = f"transaction {number} is decided: {state['decision']} ({state.get('reason')})"
    return TransactionDecided(
        text, id=number, decision=state["decision"], reason=state.get("reason")
    )
