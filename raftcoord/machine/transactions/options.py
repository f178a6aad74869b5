"""Validation of a transaction's `CallbackOptions`."""

from typing import Final

from msgspec.structs import replace

from raftcoord.commands import CallbackOptions, TransactionBounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed

DEFAULTS: Final = CallbackOptions()
_DURATIONS: Final = {
    "retry_interval": TransactionBounds.RETRY_INTERVAL,
    "max_retry_interval": TransactionBounds.RETRY_INTERVAL,
    "request_timeout": TransactionBounds.REQUEST_TIMEOUT,
}


def validated(options: CallbackOptions | None) -> CallbackOptions | None:
    """Return the options to store, or None if all are defaults. Raises Malformed."""
    if options is None:
        return None
    for name, limit in _DURATIONS.items():
        if not 0 <= getattr(options, name) <= limit:
            raise refuse(Malformed, field=name, limit=limit // 1000, reason="option-seconds")
    if 0 < options.max_retry_interval < options.retry_interval:
        raise refuse(Malformed, field="max_retry_interval", reason="retry-intervals")
    if not 0 <= options.vote_attempts <= TransactionBounds.VOTE_ATTEMPTS:
        limit = TransactionBounds.VOTE_ATTEMPTS
        raise refuse(Malformed, field="vote_attempts", limit=limit, reason="vote-attempts")
    if not all(400 <= status <= 599 for status in options.abort_on):
        raise refuse(Malformed, field="abort_on", reason="abort-on")
    if _size(options.headers) > TransactionBounds.CALLBACK_HEADERS_BYTES:
        limit = TransactionBounds.CALLBACK_HEADERS_BYTES
        raise refuse(Malformed, field="headers", limit=limit, reason="headers")
    # A proxy may have added the trace context, so it is no reason to reject the request.
    trace = options.trace if _size(options.trace) <= TransactionBounds.TRACE_BYTES else {}
    options = replace(options, abort_on=tuple(dict.fromkeys(options.abort_on)), trace=trace)
    return None if options == DEFAULTS else options


def public(options: CallbackOptions | None) -> CallbackOptions | None:
    """Return the options without headers and trace, or None if the rest are defaults."""
    if options is not None and (options.headers or options.trace):
        options = replace(options, headers={}, trace={})
    return None if options == DEFAULTS else options


def _size(headers: dict[str, str]) -> int:
    return sum(len(name.encode()) + len(value.encode()) for name, value in headers.items())
