"""Classifies HTTP responses as ok, refused or unknown."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import msgspec

from chaos.history import Outcome
from raftcoord.errors import ERRORS

_decode = msgspec.json.Decoder().decode
NO_OUTCOME = frozenset(("outcome-unknown",))


@dataclass(frozen=True)
class ObservedResult:
    """A request's result as seen by the client; see `chaos.history.Result` for the fields."""

    outcome: Outcome
    status: int | None = None
    slug: str | None = None
    revision: int | None = None
    answer: dict[str, Any] = field(default_factory=dict)
    why: str | None = None


def parse_response(status: int, revision: str | None, body: bytes) -> ObservedResult:
    """Classify a response. `revision` is its Raftcoord-Revision header, if present."""
    try:
        answer = _decode(body) if body else {}
    except msgspec.DecodeError:
        answer = None
    if not isinstance(answer, dict):
        return ObservedResult("unknown", status, why="the response is not a JSON object")
    number = int(revision) if revision is not None and revision.isdigit() else None
    if 200 <= status < 300:
        return ObservedResult("ok", status, None, number, answer)
    slug = str(answer.get("type", "")).rpartition("/")[2] or None
    known = slug in ERRORS and slug not in NO_OUTCOME
    # Only a known error slug guarantees that the request was not executed.
    return ObservedResult("refused" if known else "unknown", status, slug, number, answer)


def listened(messages: list[dict[str, Any]]) -> ObservedResult:
    """Return the result of a watch, given its messages."""
    if not messages:
        return ObservedResult("unknown", why="the watch ended before its first message")
    return ObservedResult("ok", 200, answer={"messages": messages})


def parse_events(body: bytes) -> ObservedResult:
    """Return the result of a watch from its server-sent events; the last may be incomplete."""
    messages = []
    for block in body.split(b"\n\n")[:-1]:
        fields = dict(line.split(": ", 1) for line in block.decode().split("\n"))
        if "id" in fields:  # the error that ends a stream has none
            data = _decode(fields.get("data", "null"))
            messages.append({"event": fields.get("event", ""), "id": fields["id"], "data": data})
    return listened(messages)
