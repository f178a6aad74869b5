"""Transactions as shown to callers."""

from collections.abc import Mapping
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from raftcoord.commands import Ask, CallbackOptions, Decide, Guard, Meta, TransactionState, Vote
from raftcoord.machine.transactions import steps
from raftcoord.machine.transactions.attempts import Attempt
from raftcoord.machine.transactions.callbacks import Callback
from raftcoord.machine.transactions.failures import Failure
from raftcoord.machine.transactions.finished import Details
from raftcoord.machine.transactions.options import DEFAULTS, public
from raftcoord.machine.transactions.records import NO_DEADLINE

ShownState = Literal[TransactionState, "lost"]


class CallbackView(Struct, frozen=True, gc=False):
    """Pending callback.

    Args:
        next_in: milliseconds until the next attempt; 0 if one may be in progress.
        active: whether it is the participant's turn to receive a request.
    """

    url: str
    attempts: int
    next_in: int
    error: str | None
    active: bool


class FailureView(Struct, frozen=True, gc=False):
    """Current failure of a participant without a callback; see `Failure`.

    Args:
        ago: milliseconds since the last attempt.
    """

    attempts: int
    ago: int
    error: str
    retry_requests: int


class AttemptView(Struct, frozen=True, gc=False):
    """Attempt to get a participant's vote or to deliver the decision; see `AttemptReport`.

    Args:
        decision: the decision that was to be delivered; None for a vote.
        ago: milliseconds since it ended.
        failed: it produced no vote, no acknowledgement, and no response to ask again.
        ongoing: the participant responded that it is still working.
    """

    decision: Vote | None
    ago: int
    status: int
    text: str
    failed: bool
    ongoing: bool = False


class ParticipantView(Struct, frozen=True, gc=False):
    """Participant of a transaction.

    Args:
        result: JSON or `DROPPED_RESULT`.
        attempts: the latest `TransactionBounds.KEPT_ATTEMPTS`, oldest first.
        pause: milliseconds until its pause ends; None if it has not paused.
    """

    vote: Vote | None
    acked: bool
    callback: CallbackView | None = None
    result: bytes | None = None
    attempts: tuple[AttemptView, ...] = ()
    failure: FailureView | None = None
    pause: int | None = None


class TransactionView(Struct, frozen=True, gc=False):
    """A transaction. `expires_in` and `age` are in ms.

    Args:
        options: without `headers` and `trace`.
        shrunk: only id, key, decision and reason are left.
        queued: its timeout starts at its first claim.
    """

    id: int
    state: ShownState
    decision: Vote | None
    reason: str | None
    participants: dict[str, ParticipantView]
    expires_in: int | None
    decide: Decide
    session: int | None
    meta: Meta | None
    guards: tuple[Guard, ...]
    guard: Guard | None
    key: str | None
    ask: Ask | None = None
    uid: str | None = None
    age: int | None = None
    step: str | None = None
    undoing: bool = False
    options: CallbackOptions | None = None
    shrunk: bool = False
    queued: bool = False


def _attempt(attempt: Attempt, time: int) -> AttemptView:
    ago, failed = max(time - attempt.time, 0), attempt.failed
    return AttemptView(
        attempt.decision, ago, attempt.status, attempt.text, bool(failed), ongoing=failed is None
    )


def view_of(
    number: int,
    details: Details,
    callbacks: Mapping[str, Callback],
    failures: Mapping[str, Failure],
    pauses: Mapping[str, int],
    active: list[str],
    time: int,
) -> TransactionView:
    """Return the view of a transaction at this cluster time."""
    record, progress, options = details.record, details.progress, details.options
    if details.plan is not None:
        options = details.plan.callback_options(options or DEFAULTS)
    results = {} if progress is None else dict(progress.results)
    pending = {
        name: CallbackView(one.url, one.attempts, max(one.due - time, 0), one.error, name in active)
        for name, one in callbacks.items()
    }
    failing = {
        name: FailureView(one.attempts, max(time - one.time, 0), one.error, one.retry_requests)
        for name, one in failures.items()
        if one.decision == record.decision  # a timeout shows in the record before it is collected
    }
    attempts = {
        name: tuple(_attempt(one, time) for one in history.attempts)
        for name, history in details.history().items()
    }
    expires = record.decision is None and record.deadline < NO_DEADLINE
    view = TransactionView(
        id=number,
        state=record.state,
        decision=record.decision,
        reason=record.reason,
        participants={
            one.name: ParticipantView(
                one.vote,
                one.acked,
                pending.get(one.name),
                results.get(one.name),
                attempts.get(one.name, ()),
                failing.get(one.name),
                max(pauses[one.name] - time, 0) if one.name in pauses else None,
            )
            for one in record.participants
        },
        expires_in=max(record.deadline - time, 0) if expires else None,
        decide=record.decide,
        session=record.session,
        meta=record.meta,
        guards=record.guards,
        guard=record.failed,
        key=record.key,
        options=public(options),
        shrunk=record.shrunk,
    )
    if progress is None:
        return view
    has_step = progress.ask == "in_order" and record.forget_at is None
    return replace(
        view,
        ask=progress.ask,
        uid=progress.uid(number),
        age=max(time - progress.begun, 0),
        step=steps.current_step(record, pauses) if has_step else None,
        undoing=record.undoing,
        queued=record.is_queued,
    )


def lost_view_of(number: int, details: Details, time: int) -> TransactionView:
    """Return the view of a transaction that was open at the backup."""
    view = view_of(number, details, {}, {}, {}, [], time)
    return replace(
        view, state="lost", reason="outcome-lost", expires_in=None, session=None, queued=False
    )
