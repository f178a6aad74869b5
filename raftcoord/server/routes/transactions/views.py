"""Response bodies of transactions, as far as the caller may read them."""

from typing import Any

from msgspec import json

from raftcoord.commands import (
    DROPPED_RESULT,
    CallbackOptions,
    Need,
    TransactionAnswer,
    transaction_need,
)
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.machine.transactions.options import DEFAULTS
from raftcoord.machine.transactions.views import (
    AttemptView,
    FailureView,
    ParticipantView,
    TransactionView,
)
from raftcoord.server.context import (
    AppContext,
    seconds,
    seconds_ago,
    seconds_left,
)
from raftcoord.server.handling.request import Request
from raftcoord.server.retries import Backoff
from raftcoord.server.runs.names import lock_names, saga_of
from raftcoord.server.schemas import transactions as schemas
from raftcoord.shared import results


def may_read_transaction(context: AppContext, request: Request, target: int | str) -> bool:
    """Return whether the caller may read a transaction, by id or name. Raises Unauthenticated."""
    access = context.machine.access
    if not access.begun:
        return True
    if request.caller == NOBODY:  # this node has only now learned that access control is enabled
        context.auth.identify(access, request)
    return access.allows(request.caller.identity, transaction_need("read", target))


def may_read(context: AppContext, caller: Caller, guard: dict[str, Any]) -> bool:
    """Return whether the caller may read the guarded resource, as setting the guard requires."""
    access = context.machine.access
    if not access.begun:
        return True
    if "lock" in guard:
        return access.allows(caller.identity, Need("read", "locks", guard["lock"]))
    if "ring" in guard:
        return access.allows(caller.identity, Need("read", "rings", guard["ring"]))
    session = context.machine.sessions.live(guard["session"])
    is_own = session is None or session.identity in ("", caller.identity)
    return is_own or access.allows(caller.identity, Need("read", "sessions"))


def decided(reply: TransactionAnswer) -> schemas.Decided:
    """Build the response body for a command."""
    response: schemas.Decided = {"id": reply.id, "state": reply.state, "decision": reply.decision}
    if reply.reason is not None:
        response["reason"] = reply.reason
    if reply.guard is not None:
        response["guard"] = reply.guard.api_fields()
    return response


def _participant(
    context: AppContext, participant: ParticipantView, options: CallbackOptions | None
) -> results.ParticipantState:
    view: results.ParticipantState = {"vote": participant.vote, "acked": participant.acked}
    callback = participant.callback
    if callback is not None:
        view["callback"] = {
            "url": callback.url,
            "attempts": callback.attempts,
            "next_in": seconds(max(callback.next_in - context.gateway.clock_lag(), 0)),
            "error": callback.error,
            "active": callback.active,
        }
    if participant.result == DROPPED_RESULT:
        view["result_dropped"] = True
    elif participant.result is not None:
        view["result"] = json.decode(participant.result)
    if participant.attempts:
        view["attempts"] = [_attempt(context, attempt) for attempt in participant.attempts]
    if participant.failure is not None:
        view["failure"] = _failure(context, participant.failure, options or DEFAULTS)
    if participant.pause is not None:
        view["pause"] = seconds(max(participant.pause - context.gateway.clock_lag(), 0))
    return view


def _failure(
    context: AppContext, failure: FailureView, options: CallbackOptions
) -> results.FailureState:
    interval = Backoff.of(options).interval(failure.attempts)
    left = 0.0 if failure.retry_requests else interval - seconds_ago(context, failure.ago)
    return {
        "attempts": failure.attempts,
        "next_in": round(max(left, 0.0), 3),
        "error": failure.error,
        "retry_requests": failure.retry_requests,
    }


def _attempt(context: AppContext, attempt: AttemptView) -> results.Attempt:
    return {
        "decision": attempt.decision,
        "ago": seconds_ago(context, attempt.ago),
        "failed": attempt.failed,
        "ongoing": attempt.ongoing,
        "status": attempt.status or None,
        "text": attempt.text,
    }


def _options(options: CallbackOptions) -> schemas.Options:
    """Return the options that differ from their defaults, except for `headers` and `trace`."""
    shown: schemas.Options = {}
    for field in ("retry_interval", "max_retry_interval", "request_timeout"):
        if milliseconds := getattr(options, field):
            shown[field] = seconds(milliseconds)
    if options.vote_attempts:
        shown["vote_attempts"] = options.vote_attempts
    if options.abort_on:
        shown["abort_on"] = list(options.abort_on)
    if options.undo != "overtake":
        shown["undo"] = options.undo
    return shown


def view_of(
    context: AppContext, caller: Caller, transaction: TransactionView
) -> schemas.Transaction:
    """Build the response body for a transaction, with only the guards that the caller may read."""
    view: schemas.Transaction = {
        "id": transaction.id,
        "state": transaction.state,
        "decision": transaction.decision,
        "decide": transaction.decide,
        "participants": {
            name: _participant(context, participant, transaction.options)
            for name, participant in transaction.participants.items()
        },
    }
    for field in ("reason", "key", "session", "meta", "ask", "uid", "step"):
        if (value := getattr(transaction, field)) is not None:
            view[field] = value
    if transaction.guards:
        shown = [guard.api_fields() for guard in transaction.guards]
        guards = [one for one in shown if may_read(context, caller, one)]
        if guards:
            view["guards"] = guards
        if transaction.guard is not None and (failed := transaction.guard.api_fields()) in guards:
            view["guard"] = failed
    if transaction.expires_in is not None:
        view["expires_in"] = seconds_left(context, transaction.expires_in)
    if transaction.age is not None:
        view["age"] = seconds_ago(context, transaction.age)
    if transaction.undoing:
        view["undoing"] = True
    if transaction.options is not None:
        view["options"] = _options(transaction.options)
    if transaction.shrunk:
        view["shrunk"] = True
    if transaction.queued:
        view["queued"] = True
    return view


def add_saga(view: schemas.Transaction) -> None:
    """Add to the view of a run the names of its saga and its lock."""
    if (locks := lock_names(view)) and (saga := saga_of(view["key"])):
        view["saga"] = saga
        view["locks"] = locks


def add_schedule(context: AppContext, view: schemas.Transaction) -> None:
    """Add to the view of a run what the holder of its lock needs to continue it."""
    number, runs = view["id"], context.gateway.saga_runs
    record = context.machine.transactions.find(number)  # like the view, it shows a timeout at once
    if record is None or record.forget_at is not None or record.forgotten:
        return
    view["calls"] = runs.schedule.calls(number, record)
    if record.decision is None and (holders := runs.holders(number)):
        view["holders"] = holders
