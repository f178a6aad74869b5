"""The JSON form of etcd's requests and responses.

A history has etcd's own messages, but with keys and values as text and with integers unquoted. A
value is sent as JSON, as the native API stores it, so that both interfaces can share keys.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import Any

import msgspec

from chaos.workloads.driver.responses import ObservedResult, listened

_KEYS = ("key", "range_end")
_INTEGERS = frozenset(
    ("revision", "create_revision", "mod_revision", "compact_revision", "lease", "deleted", "count")
)
_UNAVAILABLE = 14
"""gRPC's code for all temporary errors. It does not say whether the request was executed."""
_REJECTIONS = {
    "etcdserver: mvcc: required revision has been compacted": "revision-forgotten",
    "etcdserver: mvcc: required revision is a future revision": "unknown-version",
}


def encoded(value: Any, name: str = "") -> Any:
    """Return a request, or its field `name`, with keys and values in base64."""
    if isinstance(value, dict):
        return {field: encoded(inner, field) for field, inner in value.items()}
    if isinstance(value, list):
        return [encoded(inner) for inner in value]
    if name == "value":
        return b64encode(msgspec.json.encode(value)).decode()
    return b64encode(value.encode()).decode() if name in _KEYS else value


def _decoded(value: Any, name: str = "") -> Any:
    if isinstance(value, dict):
        if name == "header":  # its ids would be most of a history
            return {"revision": int(value["revision"])}
        return {field: _decoded(inner, field) for field, inner in value.items()}
    if isinstance(value, list):
        return [_decoded(inner) for inner in value]
    if name == "value":
        return msgspec.json.decode(b64decode(value))
    if name in _KEYS:
        return b64decode(value).decode()
    return int(value) if name in _INTEGERS else value


def parse_response(status: int, body: bytes) -> ObservedResult:
    """Classify a response. An unexpected error gets no slug, which the checkers report."""
    try:
        answer = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        return ObservedResult("unknown", status, why="the response is not a JSON object")
    if status == 200:
        return ObservedResult("ok", status, answer=_decoded(answer))
    if rejection := _REJECTIONS.get(answer.get("message", "")):
        return ObservedResult("refused", status, rejection, answer=answer)
    slug = "outcome-unknown" if answer.get("code") == _UNAVAILABLE else None
    return ObservedResult("unknown", status, slug, answer=answer)


def parse_watch(body: bytes) -> ObservedResult:
    """Return the result of a watch from its lines; the last may be incomplete or an error."""
    lines = [msgspec.json.decode(line) for line in body.split(b"\n")[:-1] if line.strip()]
    return listened([_decoded(line["result"]) for line in lines if "result" in line])
