"""The state that `HttpApp` keeps for a failed request."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftcoord.errors import OutcomeUnknown
from raftcoord.server.api.request import Request
from raftcoord.server.app import build
from raftcoord.testing.house import InMemory


def test_an_acquire_of_unknown_outcome_can_still_be_given_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The client may disconnect before the error is written, and the lock be granted later."""
    begun = cast("Any", SimpleNamespace(waited=lambda: 0.0, submission=None))

    async def handler(front: Any, call: Request) -> Any:
        call.acquires(begun)
        raise OutcomeUnknown("nobody knows", reason="timeout", idempotency_key=None)

    door = build(
        InMemory().front, revision=lambda: 1, incident=lambda: "i1", hosts=[], simple_protocol=True
    )
    monkeypatch.setattr(door, "_router", SimpleNamespace(resolve=lambda *_: (handler, ())))
    door.front.gateway.submissions = cast("Any", SimpleNamespace(prefix="n1-1-"))
    request = cast("Any", SimpleNamespace(headers={}))
    answer = asyncio.run(door.handle(Request.of(request, "POST", "/v1/locks/a/acquire")))
    assert answer.status == 503
    assert answer.wait is begun
