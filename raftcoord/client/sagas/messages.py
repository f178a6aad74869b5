"""The participant's side of a callback: signature check and parsing."""

import hmac
import math
import time
import uuid
from collections.abc import Iterable
from typing import Any, Final, Literal, Protocol, cast

import msgspec

from raftcoord.client.errors import InvalidMessage
from raftcoord.client.options import Duration
from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.shared.saga_keys import KEY_MARK

MIN_SECRET: Final = 16
"""Bytes of the shortest secret that a node accepts."""


class Message(msgspec.Struct, frozen=True):
    """A request from the leader to one participant of a transaction.

    If a step returns its result after the transaction has aborted, the cluster does not store it.
    The leader or worker that received the result keeps it in memory, and adds it to `results` for
    that step's undo. If another leader or worker takes over, the undo lacks it.

    Example:
        # In a test that calls a step twice:
        message = Message("test", 1, "reserve", uid=str(uuid4()), meta={"part": "bolt"})

    Attributes:
        cluster: name of the cluster that began the transaction.
        transaction: id of the transaction.
        participant: name of the participant that the request is for.
        decision: None to do or reserve the work, `"commit"` to confirm it, `"abort"` to undo it.
        vote: the participant's recorded vote. If None, the work may or may not have been done.
        reason: cause of an abort. In a `Saga` with `db=`, also the reason of `sql.cancel`, or
            `"timeout"` for the wait `refused_by`.
        meta: JSON object that the transaction began with.
        key: the transaction's key, if it has one.
        ask: `"in_order"` for a saga, `"at_once"` for TCC, otherwise None.
        uid: identifies the transaction even if its cluster is wiped and recreated.
        results: the results so far, by participant. An undo and `on_abort` get each signal that was
            accepted, even if the run has not reached its wait.
        dropped_results: the participants whose results could not be stored, or were rejected.
            Reading a rejected one from `results` raises Malformed.
        identity: the identity that began the transaction. None if it began without access control,
            if the cluster is too old to send it, and in a `Saga`.
        expires_in: seconds that were left of the transaction's timeout when the request was made.
            None once there is a decision, or if the leader is too old to send it.
        refused_by: in a `Saga`, the step that has refused, if any.
        step_outcome: in the undo of a `Saga`'s step, what is known of that step. `"done"`: it has
            succeeded. `"refused"`: its only attempt has refused, so there is nothing to undo.
            `"unknown"`: it may have done its work, even if its last attempt has refused. Only the
            process that has seen a refusal can be sure of it.
    """

    cluster: str
    transaction: int
    participant: str
    decision: Literal["commit", "abort"] | None = None
    vote: Literal["commit", "abort"] | None = None
    reason: str | None = None
    meta: dict[str, Any] = {}
    key: str | None = None
    ask: str | None = None
    uid: str | None = None
    results: dict[str, Any] = {}
    dropped_results: list[str] = []
    identity: str | None = None
    expires_in: float | None = None
    refused_by: str | None = None
    step_outcome: Literal["done", "refused", "unknown"] | None = None

    @property
    def refusal(self) -> Any:
        """The value with which the step `refused_by` has refused, or None."""
        return None if self.refused_by is None else self.results.get(self.refused_by)

    @property
    def idempotency_key(self) -> str:
        """A UUID for a call to another system, which each attempt of a step and of its undo shares.

        Each step and hook of each run has another one. In a step with `db=` it raises Misused,
        because that step's undo would not run after a lost response.
        """
        return self._key_for("do")

    @property
    def undo_key(self) -> str:
        """A second UUID, for the undo's own call. A provider rejects one key for two requests."""
        return self._key_for("undo")

    def _key_for(self, request: str) -> str:
        # The derivation is a stored format: a later version must find the work of this one.
        name = f"raftcoord:{self._work_id()}/{request}/{self.participant}"
        return str(uuid.uuid5(uuid.NAMESPACE_URL, name))

    def _work_id(self) -> str:
        """Return what all requests for the same work have in common."""
        # An outbox row can become several transactions. Other keys may be reused for new work.
        if self.ask is None and self.key is not None and KEY_MARK in self.key:
            return self.key
        return self.uid or f"{self.cluster}/{self.transaction}"


class SupportsItems(Protocol):
    """An object with `items()`, such as the headers of a web framework."""

    def items(self) -> Iterable[tuple[Any, Any]]: ...


def receive(
    headers: SupportsItems | Iterable[tuple[Any, Any]],
    body: bytes | bytearray | memoryview | str,
    secret: str | bytes | Iterable[str | bytes],
    *,
    tolerance: Duration = 300.0,
    identities: str | Iterable[str | None] | None = None,
) -> Message:
    """Verify the signature of a request from the leader, and return its message.

    Example:
        message = receive(request.headers, request.get_data(), SECRET)

    Args:
        headers: the headers of any web framework, a WSGI environment, or (name, value) pairs.
        body: the raw request body.
        secret: content of `callbacks.secret_file`; surrounding whitespace is ignored, as on the
            nodes. Pass a list to accept several secrets during a rotation.
        tolerance: seconds by which the timestamp may differ from this machine's clock.
        identities: accept only the transactions that one of these identities began. A message
            without an identity is rejected, unless the list contains None. By default,
            every identity that may begin a transaction can send requests to this participant.

    Raises:
        InvalidMessage: the request is unsigned, wrongly signed, too old, not a message, or from an
            identity that is not accepted.
        Malformed: an argument is invalid.
    """
    keys, accepted = signing_keys(secret), accepted_identities(identities)
    tolerance = arguments.seconds("tolerance", tolerance, high=math.inf)
    if not isinstance(cast(object, body), bytes | bytearray | memoryview | str):
        text = f"body must be the raw bytes of the request, not {type(body).__name__}"
        raise arguments.WrongType(text, field="body", allowed="bytes")
    pairs = list(headers.items() if hasattr(headers, "items") else headers)
    timestamp = _header(pairs, "Raftcoord-Timestamp")
    signature = _header(pairs, "Raftcoord-Signature")
    signed = timestamp + b"." + _bytes(body)
    expected = (b"v1=" + hmac.new(key, signed, "sha256").hexdigest().encode() for key in keys)
    if not timestamp.isdigit() or not any(hmac.compare_digest(one, signature) for one in expected):
        text = "the signature is wrong; pass the raw body and the content of callbacks.secret_file"
        raise InvalidMessage(text, reason="signature")
    if (skew := abs(time.time() - float(timestamp))) > tolerance:
        text = f"the timestamp is {skew:.0f} s from this clock, and {tolerance:g} s are allowed"
        raise InvalidMessage(f"{text}; the request is a replay, or a clock is wrong", reason="time")
    try:
        message = msgspec.json.decode(body, type=Message)
    except msgspec.DecodeError as error:
        raise InvalidMessage(f"the body is not a message: {error}", reason="body") from None
    if accepted is None or message.identity in accepted:
        return message
    if message.identity is None:
        text = "the message names no identity: upgrade all nodes and enable access control"
        raise InvalidMessage(f"{text}, or add None to identities", reason="identity")
    text = f"this participant does not accept the transactions of {message.identity}"
    raise InvalidMessage(text, reason="identity")


def accepted_identities(identities: Any) -> frozenset[str | None] | None:
    """Return one or more identities as a set, or None to accept all. Raises Malformed."""
    if identities is None:
        return None
    several = isinstance(identities, Iterable) and not isinstance(identities, str | bytes)
    given = identities if several else [identities]
    return frozenset(None if one is None else arguments.name("identities", one) for one in given)


def _bytes(value: bytes | bytearray | memoryview | str) -> bytes:
    return value.encode(errors="surrogateescape") if isinstance(value, str) else bytes(value)


def signing_keys(secret: Any) -> list[bytes]:
    """Return one or more secrets as a node reads them from its file. Raises Malformed."""
    several = isinstance(secret, Iterable) and not isinstance(secret, str | bytes)
    given = secret if several else [secret]
    keys = [_bytes(one).strip() if isinstance(one, str | bytes) else b"" for one in given]
    # An empty secret, such as that of an unset variable, would let any sender sign.
    if min(map(len, keys), default=0) < MIN_SECRET:
        allowed = f"str or bytes of at least {MIN_SECRET} bytes"
        text = f"secret must be the content of callbacks.secret_file: {allowed}"
        raise Malformed(text, field="secret", allowed=allowed)
    return keys


def _header(pairs: list[tuple[Any, Any]], wanted: str) -> bytes:
    for name, value in pairs:
        normal = _bytes(name).lower().removeprefix(b"http_").replace(b"_", b"-")
        if normal == wanted.lower().encode():
            return _bytes(value).strip()
    text = f"the header {wanted} is missing: raftcoord is not the sender, or a proxy removed it"
    raise InvalidMessage(text, reason="unsigned")
