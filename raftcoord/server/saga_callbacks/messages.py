"""Requests to participants, and the meaning of their responses.

The response to a saga's step is a vote: success continues the saga, and 409 aborts it. The response
to an undo or any other decision is an acknowledgement.
"""

import hmac
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

import msgspec

from raftcoord.commands import DROPPED_RESULT, Ask, Vote, bounds
from raftcoord.machine.machine import Machine
from raftcoord.machine.transactions.records import Transaction
from raftcoord.server.saga_callbacks.sender import MAX_BODY, HttpRequest, HttpResponse, NotDelivered

TIMESTAMP = "Raftcoord-Timestamp"
SIGNATURE = "Raftcoord-Signature"
MIN_BACKOFF = 1.0
_VOTES: dict[int, Vote] = {200: "commit", 204: "commit", 409: "abort"}


class Attempt(NamedTuple):
    """Callback about to be sent. It requests a vote if the record has no decision."""

    number: int
    participant: str
    record: Transaction
    url: str


class Verdict(NamedTuple):
    """Participant's vote and result, or, without a vote, its acknowledgement."""

    vote: Vote | None = None
    result: bytes | None = None


class InProgress(NotDelivered):
    """The participant is still working, so the next attempt follows after the minimum backoff."""


class Dialect(Protocol):
    """Wire format of callbacks."""

    min_backoff: float
    """Seconds to wait after the first failure."""

    def request(self, attempt: Attempt) -> HttpRequest:
        """Return the request to send."""

    def verdict(self, attempt: Attempt, response: HttpResponse) -> Verdict:
        """Interpret a response. Raises NotDelivered if the request must be retried."""


class Message(msgspec.Struct, frozen=True, omit_defaults=True):
    """Body of a callback; docs/callbacks.md describes the fields."""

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


class NativeDialect:
    """Callbacks as signed JSON messages.

    Args:
        cluster: cluster name, included in every message.
        secret: key for signing the messages.
        time: returns the Unix time in seconds.
    """

    min_backoff = MIN_BACKOFF

    def __init__(
        self, machine: Machine, cluster: str, secret: bytes, time: Callable[[], float]
    ) -> None:
        self._machine = machine
        self._cluster = cluster
        self._secret = secret
        self._time = time

    def request(self, attempt: Attempt) -> HttpRequest:
        body = msgspec.json.encode(self._message(attempt))
        headers = {
            "Content-Type": "application/json",
            "User-Agent": "raftcoord",
            **sign(self._secret, int(self._time()), body),
        }
        return HttpRequest("POST", attempt.url, headers, body)

    def verdict(self, attempt: Attempt, response: HttpResponse) -> Verdict:
        status = response.status
        if attempt.record.decision is None:
            if status in _VOTES:
                return Verdict(_VOTES[status], _result(response.body))
        elif 200 <= status < 300:
            return Verdict()
        raise NotDelivered(f"the response status was {status}")

    def _message(self, attempt: Attempt) -> Message:
        number, name, record, _ = attempt
        transactions = self._machine.transactions
        vote = next(item.vote for item in record.participants if item.name == name)
        cluster = transactions.begun_in(number) or self._cluster
        message = Message(
            cluster, number, name, record.decision, vote, record.reason, record.meta, record.key
        )
        progress = transactions.progress.table.get(number)
        if progress is None:
            return message
        results = {
            step: msgspec.Raw(data) for step, data in progress.results if data != DROPPED_RESULT
        }
        return msgspec.structs.replace(
            message,
            ask=progress.ask,
            uid=progress.uid(number),
            results=results if progress.ask else None,
        )


def _result(body: bytes) -> bytes | None:
    """Return a body as compact JSON; None if it is not JSON, `DROPPED_RESULT` if over a limit."""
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
    if bounds.meta_problem(value) is not None:
        return DROPPED_RESULT
    result = msgspec.json.encode(value)
    return result if len(result) <= bounds.RESULT_BYTES else DROPPED_RESULT


def sign(secret: bytes, timestamp: int, body: bytes) -> dict[str, str]:
    """Return the headers that authenticate a callback.

    The signature is the HMAC-SHA256 of the timestamp, a dot and the raw body. It prevents changes
    to the cluster, transaction, participant or decision, and the replay of an old message much
    later. docs/callbacks.md shows how to verify it.

    Args:
        timestamp: Unix time in seconds.
    """
    signed = b"%d." % timestamp + body
    digest = hmac.digest(secret, signed, "sha256").hex()
    return {TIMESTAMP: str(timestamp), SIGNATURE: f"v1={digest}"}
