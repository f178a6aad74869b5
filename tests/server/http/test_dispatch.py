"""The state that `HttpApp` keeps for a failed request."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftcoord.errors import OutcomeUnknown
from raftcoord.server.api.request import Request
from raftcoord.server.app import build
from raftcoord.testing.server import InMemoryServer


def test_an_acquire_with_unknown_outcome_can_be_abandoned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The client may disconnect before the error is written, and the lock be granted later."""
    wait = cast("Any", SimpleNamespace(waited=lambda: 0.0, submission=None))

    async def handler(context: Any, request: Request) -> Any:
        request.set_wait(wait)
        raise OutcomeUnknown("timed out", reason="timeout", idempotency_key=None)

    app = build(
        InMemoryServer().context,
        revision=lambda: 1,
        incident=lambda: "i1",
        hosts=[],
        simple_protocol=True,
    )
    monkeypatch.setattr(app, "_router", SimpleNamespace(resolve=lambda *_: (handler, ())))
    app.context.gateway.submissions = cast("Any", SimpleNamespace(prefix="n1-1-"))
    http = cast("Any", SimpleNamespace(headers={}))
    response = asyncio.run(app.handle(Request.of(http, "POST", "/v1/locks/a/acquire")))
    assert response.status == 503
    assert response.wait is wait
