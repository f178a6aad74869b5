"""The requests of a `Saga` whose worker always has another run."""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import count
from typing import Any

from bench.load.dialects import Conversation, RaftcoordDialect, expect_ok, extract

PREFIX = "steps/order/"
STEPS = ("reserve", "charge", "ship")


class RunDialect(RaftcoordDialect):
    """A caller that begins a run, and then sends the three steps of the one that it holds."""

    _holder: dict[str, Any]
    _run: dict[str, Any]

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {"run": self._execute}

    def setup(self, operation: str = "") -> Conversation:
        self._keys = count()
        session = int(extract("open", self._ID, (yield self._open)))
        self._holder = {"prefix": PREFIX, "session": session, "owner": self.name}
        yield from self._begin_run()
        response = yield self._post("/v1/runs:claim", {**self._holder, "steps": STEPS, "wait": 1})
        expect_ok("claim", response)
        self._run = json.loads(response[1])["run"]

    def _begin_run(self) -> Conversation:
        key = f"{PREFIX}{self.name}-{next(self._keys)}"
        body = {"participants": STEPS, "timeout": self.ttl, "ask": "in_order", "key": key}
        expect_ok("begin", (yield self._post("/v1/runs", body)))

    def _execute(self) -> Conversation:
        yield from self._begin_run()
        path = f"/v1/transactions/{self._run['transaction']['id']}/steps"
        for step in STEPS:
            vote = {"token": self._run["token"], "participant": step, "vote": "commit"}
            following = {"next": True, "steps": STEPS} if step == STEPS[-1] else {}
            response = yield self._post(path, {**self._holder, **vote, **following})
            expect_ok("step", response)
        self._run = json.loads(response[1])["next"]
