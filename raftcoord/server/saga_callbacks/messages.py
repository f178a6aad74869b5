"""Requests to participants, and the meaning of their responses.

The response to a saga's step is a vote: success continues the saga, and 409 aborts it. The response
to an undo or any other decision is an acknowledgement.
"""

import hmac
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

import msgspec

from raftcoord.commands import (
    DROPPED_RESULT,
    Ask,
    CallbackOptions,
    TransactionBounds,
    Vote,
    bounds,
)
from raftcoord.machine.machine import Machine
from raftcoord.machine.transactions.records import Transaction
from raftcoord.server.retries import Backoff
from raftcoord.server.saga_callbacks.sender import (
    MAX_BODY,
    TIMEOUT,
    HttpRequest,
    HttpResponse,
    NotDelivered,
)

TIMESTAMP = "Raftcoord-Timestamp"
SIGNATURE = "Raftcoord-Signature"
_VOTES: dict[int, Vote] = {200: "commit", 201: "commit", 204: "commit", 409: "abort"}


class Attempt(NamedTuple):
    """Callback about to be sent. It requests a vote if the record has no decision.

    Attributes:
        time: cluster time in milliseconds.
        late_result: the participant's result, if it reached this leader but not the log.
    """

    number: int
    participant: str
    record: Transaction
    url: str
    options: CallbackOptions
    dialect: "Dialect"
    time: int
    late_result: bytes | None

    @property
    def timeout(self) -> float:
        """Seconds to wait for the response."""
        return self.options.request_timeout / 1000 or self.dialect.timeout

    @property
    def backoff(self) -> Backoff:
        return self.dialect.backoff(self)

    def headers(self) -> dict[str, str]:
        """Return the default headers and those of the transaction, with names in title case."""
        headers = {"Content-Type": "application/json", "User-Agent": "raftcoord"}
        for name, value in (*self.options.trace.items(), *self.options.headers.items()):
            headers[name.title()] = value
        return headers


class Verdict(NamedTuple):
    """Participant's vote and result, or, without a vote, its acknowledgement."""

    vote: Vote | None = None
    result: bytes | None = None


class InProgress(NotDelivered):
    """The participant is still working, which is no failure and does not lengthen the backoff."""


class Dialect(Protocol):
    """Wire format of callbacks."""

    timeout: float
    """Default seconds to wait for a response."""

    def backoff(self, attempt: Attempt) -> Backoff:
        """Return the intervals between the attempts of this request."""

    def request(self, attempt: Attempt) -> HttpRequest:
        """Return the request to send."""

    def verdict(self, attempt: Attempt, response: HttpResponse) -> Verdict:
        """Interpret a response. Raises NotDelivered if the request must be retried."""


class Message(msgspec.Struct, frozen=True, omit_defaults=True):
    """Body of a callback; docs/reference/callbacks.md describes the fields."""

    cluster: str
    transaction: int
    participant: str
    decision: Vote | None
    vote: Vote | None
    reason: str | None = None
    meta: dict[str, Any] | None = None
    key: str | None = None
    ask: Ask | None = None
    uid: str | None = None
    results: dict[str, msgspec.Raw] | None = None
    dropped_results: tuple[str, ...] = ()
    identity: str | None = None
    expires_in: float | None = None


class NativeDialect:
    """Callbacks as signed JSON messages.

    Args:
        cluster: cluster name, included in every message.
        secret: key for signing the messages.
        time: returns the Unix time in seconds.
    """

    timeout = TIMEOUT

    def __init__(
        self, machine: Machine, cluster: str, secret: bytes, time: Callable[[], float]
    ) -> None:
        self._machine = machine
        self._cluster = cluster
        self._secret = secret
        self._time = time

    def backoff(self, attempt: Attempt) -> Backoff:
        return Backoff.of(attempt.options)

    def request(self, attempt: Attempt) -> HttpRequest:
        body = msgspec.json.encode(self._message(attempt))
        headers = attempt.headers() | sign(self._secret, int(self._time()), body)
        headers["Content-Type"] = "application/json"
        return HttpRequest("POST", attempt.url, headers, body, attempt.timeout)

    def verdict(self, attempt: Attempt, response: HttpResponse) -> Verdict:
        status = response.status
        problem = f"the response status was {status}"
        if attempt.record.decision is None:
            vote = "abort" if status in attempt.options.abort_on else _VOTES.get(status)
            if vote is not None:
                return Verdict(vote, _result(response.body, TransactionBounds.STEP_RESULT_BYTES))
            if status == 202:
                raise InProgress(problem)
        elif 200 <= status < 300:
            return Verdict()
        raise NotDelivered(problem)

    def _message(self, attempt: Attempt) -> Message:
        number, name, record = attempt[:3]
        transactions = self._machine.transactions
        vote = next(item.vote for item in record.participants if item.name == name)
        cluster = transactions.begun_in(number) or self._cluster
        message = Message(
            cluster=cluster,
            transaction=number,
            participant=name,
            decision=record.decision,
            vote=vote,
            reason=record.reason,
            meta=record.meta,
            key=record.key,
            identity=transactions.stored.owners.of(number) or None,
            expires_in=None if record.decision else max(record.deadline - attempt.time, 0) / 1000,
        )
        progress = transactions.progress.table.get(number)
        if progress is None:
            return message
        known = progress.results
        if attempt.late_result is not None and record.decision == "abort" and vote is None:
            known = (*known, (name, attempt.late_result))
        results = {step: msgspec.Raw(data) for step, data in known if data != DROPPED_RESULT}
        return msgspec.structs.replace(
            message,
            ask=progress.ask,
            uid=progress.uid(number),
            results=results if progress.ask else None,
            dropped_results=tuple(step for step, _ in known if step not in results),
        )


def _result(body: bytes, limit: int) -> bytes | None:
    """Return a body as compact JSON; None if it is not JSON, `DROPPED_RESULT` if over a limit."""
    if not body:
        return None
    if len(body) >= MAX_BODY:
        return DROPPED_RESULT
    try:
        value = msgspec.json.decode(body.removeprefix(b"\xef\xbb\xbf"))
    except (RecursionError, msgspec.ValidationError):
        return DROPPED_RESULT
    except (msgspec.DecodeError, UnicodeError):
        return None
    if value is None:
        return None
    # Only the size as JSON counts. MessagePack takes at most 9 bytes for each 4 of JSON.
    if bounds.meta_problem(value, 3 * limit) is not None:
        return DROPPED_RESULT
    result = msgspec.json.encode(value)
    return result if len(result) <= limit else DROPPED_RESULT


def sign(secret: bytes, timestamp: int, body: bytes) -> dict[str, str]:
    """Return the headers that authenticate a callback.

    The signature is the HMAC-SHA256 of the timestamp, a dot and the raw body. It prevents changes
    to the cluster, transaction, identity, participant or decision, and the replay of an old message
    much later. docs/reference/callbacks.md shows how to verify it.

    Args:
        timestamp: Unix time in seconds.
    """
    signed = b"%d." % timestamp + body
    digest = hmac.digest(secret, signed, "sha256").hex()
    return {TIMESTAMP: str(timestamp), SIGNATURE: f"v1={digest}"}
