"""Two gateways of one state machine in virtual time, and the requests of a `Saga`'s workers."""

import asyncio
import inspect
import json
from collections.abc import Awaitable, Callable, Iterable
from functools import wraps
from itertools import count
from typing import Any

from multidict import CIMultiDict

from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.machine.machine import Applied
from raftcoord.server.app import build
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.handling.request import Request
from raftcoord.server.saga_callbacks.urls import AllowList
from tests.server import contract
from tests.server.harness import Harness, Reply, opened

PREFIX = "steps/order/"
CLAIM = "/v1/runs:claim"
DAY = 86_400
TICK = 10
"""Milliseconds in which `Cluster.sleep` moves cluster time."""


class Cluster:
    """A server, a second gateway, and a session for the workers.

    Attributes:
        deaf: gateways that learn of no entry, as when a snapshot skips it.
        headers: sent with each request.
    """

    def __init__(self, **options: Any) -> None:
        self.server = Harness(**options)
        self.node, self.machine = self.server.node, self.server.machine
        first = opened(self.server).app
        # `sleep` moves cluster time, so real time must not shorten a backoff too.
        self.server.gateway.saga_runs.schedule.uncounted_age = lambda *report: 0
        second = Gateway(self.machine)
        second.open(self.node, "n2", 1)
        context = AppContext(second, self.node.status, AllowList(()))
        self._apps = first, build(context, revision=first.revision, incident=lambda: "i", hosts=[])
        self.gateways = self.server.gateway, second
        self.due_runs = self.server.gateway.due_runs
        self.deaf: list[Gateway] = []
        self.headers: dict[str, str] = {}
        self.node.on_applied = self._applied
        self.session = 0
        self._keys = count()

    def _applied(self, revision: int, applied: Applied) -> None:
        for gateway in self.gateways:
            if gateway not in self.deaf:
                gateway.on_applied(revision, applied)

    async def sleep(self, seconds: float = 0.02) -> None:
        """Let time pass on both the event loop's clock and the cluster's."""
        for _ in range(round(seconds * 1000 / TICK)):
            await asyncio.sleep(TICK / 1000)
            self.node.time += TICK
            self.node.advance(0)

    async def request(self, method: str, path: str, body: Any = None, at: int = 0) -> Any:
        """Return the JSON of a response from the gateway number `at`, checked by its schema."""
        app, data = self._apps[at], b"" if body is None else json.dumps(body).encode()
        request = Request(method, path, CIMultiDict(self.headers), data=data)
        response = await app.handle(request)
        first, rest = app.serialize(request, response)
        text = b"".join([first, *rest]).partition(b"\r\n\r\n")[2]
        contract.check(method, path, Reply(response.status, {"content-type": ""}, text))
        return json.loads(text)

    async def post(self, path: str, body: Any = None, at: int = 0) -> Any:
        return await self.request("POST", path, body, at)

    async def open_session(self, ttl: float = DAY) -> int:
        return (await self.post("/v1/sessions", {"ttl": ttl}))["id"]

    async def begin(self, steps: Iterable[str] = "a", path: str = "/v1/runs", **fields: Any) -> int:
        """Begin a run with these steps, such as one for each letter."""
        body = {"participants": [*steps], "timeout": DAY, "ask": "in_order"}
        return (await self.post(path, {**body, "key": f"{PREFIX}{next(self._keys)}", **fields}))[
            "id"
        ]

    def holder(self, owner: str = "w", **fields: Any) -> dict[str, Any]:
        return {"prefix": PREFIX, "session": self.session, "owner": owner, **fields}

    async def claim(self, owner: str = "w", at: int = 0, **fields: Any) -> Any:
        """Return the claimed run, None, or the error."""
        reply = await self.post(CLAIM, self.holder(owner, **fields), at)
        return reply.get("run", reply)

    async def waiting(self, owner: str = "w", at: int = 0, **fields: Any) -> asyncio.Task[Any]:
        """Start a claim, and let it wait."""
        claim = asyncio.create_task(self.claim(owner, at, **{"wait": 60, **fields}))
        await self.sleep()
        assert not claim.done(), claim.result()
        return claim

    async def seconds_until(self, claim: asyncio.Task[Any]) -> float:
        """Return the time that passes until a claim has got a run."""
        began = self.node.time
        while not claim.done():
            await self.sleep(TICK / 1000)
        assert number_of(claim.result())
        return (self.node.time - began) / 1000

    async def step(self, run: Any, name: str, at: int = 0, **fields: Any) -> Any:
        body = self.holder(
            **{"token": run["token"], "participant": name, "vote": "commit"} | fields
        )
        return await self.post(f"/v1/transactions/{number_of(run)}/steps", body, at)

    async def release(self, run: Any, owner: str = "w") -> None:
        tokens = {f"{PREFIX}{number_of(run)}": run["token"]}
        body = {"tokens": tokens, "owner": owner, "session": self.session}
        assert "type" not in await self.post("/v1/locks:release", body)

    async def report_failure(self, number: int, name: str = "a") -> None:
        failure = {"participant": name, "error": "down"}
        assert "type" not in await self.post(f"/v1/transactions/{number}/failures", failure)

    def locked(self) -> list[int]:
        return sorted(int(name.rpartition("/")[2]) for name in self.machine.locks.table.rows)


def number_of(run: Any) -> int:
    return run["transaction"]["id"]


def in_cluster(**options: Any) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """Return a decorator that passes a test a `Cluster` with these options of `Harness`."""

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        async def main(**arguments: Any) -> None:
            cluster = Cluster(**options)
            cluster.session = await cluster.open_session()
            await test(cluster, **arguments)

        @wraps(test)
        def run(**arguments: Any) -> None:
            loop = VirtualLoop(1)
            try:
                loop.run_until_complete(main(**arguments))
                loop.raise_errors()
            finally:
                loop.close()

        _, *fixtures = inspect.signature(test).parameters.values()
        run.__signature__ = inspect.Signature(fixtures)  # type: ignore[attr-defined]
        return run

    return decorate
