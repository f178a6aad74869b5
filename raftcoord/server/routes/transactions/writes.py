"""Requests that change a stored transaction, and their responses."""

import sys
from typing import Annotated

import msgspec
from msgspec import json, structs

from raftcoord.commands import (
    DROPPED_RESULT,
    AcknowledgeTransaction,
    AttemptReport,
    Command,
    CommitTransaction,
    ForgetTransaction,
    ReportFailure,
    RetryCallbacks,
    RollbackTransaction,
    TransactionAnswer,
    TransactionBounds,
    Vote,
    VoteTransaction,
)
from raftcoord.errors import (
    Forgotten,
    Malformed,
    TransactionDecided,
)
from raftcoord.machine.transactions import errors
from raftcoord.server.context import (
    AppContext,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling.media import is_msgpack
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes.transactions.begin import VOTES
from raftcoord.server.routes.transactions.reads import transaction_id
from raftcoord.server.routes.transactions.views import decided, may_read
from raftcoord.shared.saga_hooks import is_hook, is_hook_of
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed, Milliseconds

_RESULT = (
    "a JSON value, with a single vote;"
    f" one above {TransactionBounds.STEP_RESULT_BYTES} bytes is dropped"
)
_RESULT_AS_MSGPACK = 3 * TransactionBounds.STEP_RESULT_BYTES
"""Bytes that a result within the limit can have as MessagePack: `0.1,` takes nine."""
_Decision = Annotated[Vote | None, Allowed("commit, abort")]
Result = Annotated[msgspec.Raw, Allowed(_RESULT)]
ResultDropped = Annotated[bool, Allowed("true in place of a result that is too large")]


class _Votes(Fields):
    """One vote, or several.

    Attributes:
        participant: the name of the participant that votes.
        vote: `commit` promises that the participant can apply its part. `abort` aborts the
            transaction.
        result: what the participant's step has produced. Reads and later steps get it.
        result_dropped: records that the step had a result, which was not sent.
        votes: the votes of several participants, in place of `participant` and `vote`.
    """

    participant: Annotated[str | None, Allowed(fields.NAME_ALLOWED)] = None
    vote: _Decision = None
    result: Result = msgspec.field(default_factory=msgspec.Raw)
    result_dropped: ResultDropped = False
    votes: Annotated[dict[str, Vote] | None, VOTES] = None


class _Ack(Fields):
    """An acknowledgement.

    Attributes:
        participant: the name of the participant that has applied the decision.
        decision: the decision that it has applied. If that is the wrong one, the error is
            `transaction-decided`. Default: not checked. A `Saga`'s `on_commit` hook needs it.
    """

    participant: fields.Name
    decision: _Decision = None


class _Failure(Fields):
    """A failed attempt, or a pause.

    Attributes:
        participant: the name of the participant that has failed.
        error: the message that reads show among the participant's `attempts`.
        decision: the decision that it failed to apply. A failed vote counts towards
            `vote_attempts`.
        pause: for a run of a `Saga`: the attempt has not failed, `error` is ignored, and the
            function is due again after these seconds. A paused undo delays no other function. It
            fails with `upgrade-unfinished` until an upgrade of the cluster has finished.
    """

    participant: fields.Name
    error: Annotated[
        str, Allowed(f"a text; the first {TransactionBounds.CALLBACK_ERROR} characters are kept")
    ]
    decision: Annotated[Vote | None, Allowed("commit, abort; null for a vote")] = None
    pause: Annotated[Milliseconds | None, fields.seconds(1, TransactionBounds.ASK_TIMEOUT)] = None


def vote(context: AppContext, request: Request, body: _Votes) -> VoteTransaction:
    """Record the votes of one or more participants."""
    number, votes = transaction_id(request), _votes(body)
    result = result_of(request, body.result, is_dropped=body.result_dropped)
    if result is None:
        return VoteTransaction(number, votes)
    if len(votes) > 1:
        raise Malformed("a result belongs to a single vote", field="result", allowed=_RESULT)
    return VoteTransaction(number, votes, dict.fromkeys(votes, result))


def result_of(request: Request, raw: msgspec.Raw, *, is_dropped: bool) -> bytes | None:
    """Return a result as compact JSON, `DROPPED_RESULT` if it is too large, or None for null."""
    if is_dropped:
        return DROPPED_RESULT
    if not (data := bytes(raw)):
        return None
    as_msgpack = is_msgpack(request.headers.get("Content-Type"))
    if fields.is_far_too_large(data, _RESULT_AS_MSGPACK, msgpack=as_msgpack):
        return DROPPED_RESULT
    try:
        value = msgspec.msgpack.decode(data) if as_msgpack else json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        text = f"result cannot be read: {error}"
        raise Malformed(text, field="result", allowed=_RESULT) from None
    if value is None:
        return None
    encoded = json.encode(fields.any_value("result", value, sys.maxsize))
    return encoded if len(encoded) <= TransactionBounds.STEP_RESULT_BYTES else DROPPED_RESULT


def _votes(body: _Votes) -> dict[str, Vote]:
    if body.votes is not None:
        if body.participant is not None or body.vote is not None:
            raise Malformed(
                "votes cannot be combined with participant or vote",
                field="votes",
                allowed="one of the two",
            )
        fields.number("votes", len(body.votes), 1, TransactionBounds.PARTICIPANTS)
        return {fields.name("votes", name): given for name, given in body.votes.items()}
    if body.participant is None:
        raise Malformed("participant is missing", field="participant", allowed=fields.NAME_ALLOWED)
    if body.vote is None:
        raise Malformed("vote is missing", field="vote", allowed="commit, abort")
    return {fields.name("participant", body.participant): body.vote}


def commit(context: AppContext, request: Request, body: Fields) -> CommitTransaction:
    """Commit a transaction after all participants have voted to commit."""
    return CommitTransaction(transaction_id(request))


def rollback(context: AppContext, request: Request, body: Fields) -> RollbackTransaction:
    """Abort a transaction."""
    return RollbackTransaction(transaction_id(request))


def retry(context: AppContext, request: Request, body: Fields) -> RetryCallbacks:
    """Retry the pending callbacks and failed in-process steps of a transaction now."""
    return RetryCallbacks(transaction_id(request))


def forget(context: AppContext, request: Request, body: Fields) -> ForgetTransaction:
    """Stop waiting for acknowledgements, or delete the details of a finished transaction."""
    return ForgetTransaction(transaction_id(request))


def acknowledge(context: AppContext, request: Request, body: _Ack) -> AcknowledgeTransaction:
    """Acknowledge that a participant has applied the decision."""
    # A worker of 0.7.0 acknowledges a commit for every participant, and sends no decision.
    if body.decision is None and is_hook_of(body.participant, "commit"):
        raise _needs_newer_worker(body.participant)
    return AcknowledgeTransaction(transaction_id(request), body.participant, body.decision)


def report_failure(context: AppContext, request: Request, body: _Failure) -> ReportFailure:
    """Record a failed attempt, or a pause, of a participant without a callback."""
    # A hook's vote needs no code, and its failure must not use up the run's `vote_attempts`.
    if body.decision is None and is_hook(body.participant):
        raise _needs_newer_worker(body.participant)
    report = AttemptReport(text=body.error[: TransactionBounds.CALLBACK_ERROR])
    number = transaction_id(request)
    return ReportFailure(number, body.participant, report, body.decision, pause=body.pause or 0)


def _needs_newer_worker(hook: str) -> Malformed:
    text = f"{hook} is a hook of a Saga, which this request would skip: upgrade the worker to 0.8.0"
    return Malformed(text, field="decision", allowed="for a hook: commit, abort")


def respond(
    context: AppContext, request: Request, command: Command, result: CommandResult
) -> Response:
    """Build the response to a command, omitting a guard that the caller may not read."""
    # Commands report a skipped id as forgotten, which is frozen in the released feature levels.
    # A participant would take that for an abort.
    if isinstance(result.reply, Forgotten):
        number = result.reply.fields["id"]
        if context.machine.founding.skipped_transaction(number):
            result = structs.replace(result, reply=errors.unknown(number))
    response = to_response(result, decided)
    guard = response.value.get("guard")
    if guard is not None and not may_read(context, request.caller, guard):
        del response.value["guard"]
    return response


def respond_to_commit(
    context: AppContext, request: Request, command: Command, result: CommandResult
) -> Response:
    """Build the response to a commit, which is an error if a guard has failed."""
    if isinstance(result.reply, TransactionAnswer) and result.reply.decision == "abort":
        # A client that checks only the status code must not mistake this for a commit.
        details = decided(result.reply)
        error = TransactionDecided(f"a guard of transaction {result.reply.id} failed", **details)
        result = structs.replace(result, reply=error)
    return respond(context, request, command, result)
