"""Validation of every response that a test receives against its schema in /openapi.json."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import msgspec

from raftcoord.errors import ERRORS, RaftcoordError
from raftcoord.server.app import ALL
from raftcoord.server.handling.problems import Problem
from raftcoord.server.handling.router import ETCD_PREFIXES, Router

if TYPE_CHECKING:
    from tests.server.harness import Reply

_ROUTER = Router(ALL)


def check(method: str, target: str, reply: Reply) -> None:
    """Fail if the response does not match its schema."""
    if not reply.body or reply.headers["content-type"].startswith(("text/", "image/")):
        return
    if target.startswith(ETCD_PREFIXES):
        return
    packed = reply.headers["content-type"] == "application/msgpack"
    value = reply.msgpack() if packed else reply.json()
    if reply.status >= 400:
        assert value["type"] in ERRORS
        assert value["status"] == reply.status
        _assert_matches(Problem, {key: value.get(key) for key in Problem.__annotations__})
        return
    try:
        route, _ = _ROUTER.resolve(method, target.partition("?")[0])
    except RaftcoordError:  # the target is not a plain path, for example an absolute URL
        return
    if route.response is not None:
        _assert_matches(route.response, value)


def _assert_matches(schema: Any, value: Any) -> None:
    read = msgspec.convert(value, schema, strict=True)
    known = json.loads(msgspec.json.encode(read))
    assert known == value, "the response has fields that its schema lacks"
