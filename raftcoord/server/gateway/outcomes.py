"""Outcomes of commands, as delivered to request handlers."""

import asyncio
from collections.abc import Callable

from msgspec import Struct

from raftcoord.commands import Replayed, Reply, decode_reply
from raftcoord.errors import OutcomeUnknown, Overloaded, RaftcoordError, Stale
from raftcoord.server.flow.start_queue import RETRY_AFTER


class CommandResult(Struct, frozen=True):
    """Reply of the machine, which may be an error.

    Args:
        revision: of the command.
        replayed: whether this is the reply to an earlier request with the same idempotency key.
    """

    reply: Reply | RaftcoordError
    revision: int
    replayed: bool = False


CommandOutcome = CommandResult | RaftcoordError
"""The state machine's reply, or the error that prevented one."""

OnDone = Callable[[CommandOutcome], None]


def to_outcome(
    reply: Reply | RaftcoordError, revision: int, unsure: bool, key: str | None
) -> CommandOutcome:
    """Convert a reply of the state machine to an outcome.

    Args:
        unsure: whether an earlier attempt may have been executed.
        key: idempotency key of the request.
    """
    if unsure and isinstance(reply, Stale):
        # An earlier attempt was executed, and its stored reply has been discarded.
        message = "an earlier attempt has completed, but its reply was discarded"
        return outcome_unknown(message, "stale", key)
    if type(reply) is Replayed:
        return CommandResult(decode_reply(reply.answer), revision, replayed=True)
    return CommandResult(reply, revision)


def outcome_unknown(message: str, reason: str, key: str | None) -> OutcomeUnknown:
    """Return the error for a command that may have been executed, with advice on retrying.

    Args:
        message: description of the failure.
        key: idempotency key with which the request can be retried safely.
    """
    if key is None:
        advice = "read the state before retrying, or use an Idempotency-Key to make retries safe"
    else:
        advice = "it is safe to retry with the same Idempotency-Key"
    return OutcomeUnknown(f"{message}; {advice}", reason=reason, idempotency_key=key)


def too_many() -> Overloaded:
    """Return the error for a request rejected because too many are pending."""
    return Overloaded(
        "too many requests are pending at this node; try again", retry_after=RETRY_AFTER
    )


def resolve_future(future: asyncio.Future[CommandResult]) -> OnDone:
    """Return a callback that resolves a future.

    An error reply of the state machine becomes the result; any other error becomes the exception.
    """

    def on_done(outcome: CommandOutcome) -> None:
        if future.done():
            return
        if isinstance(outcome, CommandResult):
            future.set_result(outcome)
        else:
            future.set_exception(outcome)

    return on_done
