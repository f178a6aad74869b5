"""The stall scenario covers every route, and notices a long turn."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest

from bench.scenarios.stalls import measure, routes, timed_node
from bench.scenarios.stalls.run import REJECTION, SUCCESS, Call, Run
from raftcoord.server.app import ALL
from raftcoord.server.connections.stream import MAX_FRAME
from raftcoord.server.routes import etcd
from raftcoord.server.routes.dtm import handlers as dtm
from tests.server.harness import until


class Recorder:
    """Stand-in for `Run` that notes the routes, by the statuses that the scenario expects."""

    is_short = True
    callback_url = "http://127.0.0.1/"

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.routes: defaultdict[range, set[str]] = defaultdict(set)

    @asynccontextmanager
    async def case(self, label: str) -> AsyncIterator[None]:
        yield

    async def send(self, call: Call, expected: range = SUCCESS) -> Any:
        self.routes[expected].add(call.route)
        return defaultdict(str, tokens={}, version=1)

    async def together(self, calls: object) -> None:
        pass

    async def frame(self, requests: list[list[Any]]) -> list[int]:
        fits = len(requests[0][2]) < MAX_FRAME
        self.routes[SUCCESS if fits else REJECTION].add("GET /v1/stream")
        return [200] * len(requests) * fits

    def find_leader(self) -> None:
        pass

    def stop_follower(self) -> str:
        return "n2"


def test_every_route_gets_an_allowed_and_a_refused_request() -> None:
    recorder = Recorder()
    for section in routes.SECTIONS:
        asyncio.run(section(cast(Run, recorder)))
    served = {f"{route.method} {route.path}" for route in (*ALL, *dtm.ROUTES, *etcd.ROUTES)}
    # An older prefix has the same handlers, and etcd's other routes are always refused.
    served = {route for route in served if "/v3beta/" not in route} - {"POST /v3/{rest}"}
    assert recorder.routes[SUCCESS] == served, "add the route to bench/scenarios/stalls/routes.py"
    assert recorder.routes[REJECTION] == served


def test_a_long_turn_is_recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, spent = tmp_path / "turns", [0.0]
    monkeypatch.setattr(time, "thread_time", lambda: spent[0])

    async def stall() -> None:
        timed_node.record_turns(file, 0.0)
        spent[0] = 0.25
        await until(file.exists)

    asyncio.run(stall())
    assert file.read_text(encoding="ascii") == "0.25\n"


def test_a_stall_above_the_limit_fails_the_run(capsys: pytest.CaptureFixture[str]) -> None:
    assert measure.report({"quick": 0.01}) == 0
    assert measure.report({"slow": 0.25, "quick": 0.01}) == 1
    assert capsys.readouterr().out.splitlines()[-2] == " 250.0 ms  slow"
