"""A server that allows callbacks, requests that begin and vote on sagas, and slow receivers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from raftcoord.server.saga_callbacks.sender import HttpResponse
from tests.machine.helpers import check_indexes
from tests.server.harness import Harness, Reply, served
from tests.server.saga_callbacks.leader import Handler, SagaLeader


def taking(seconds: float, status: int = 200) -> Handler:
    async def handler(message: dict[str, Any]) -> HttpResponse:
        await asyncio.sleep(seconds)
        return HttpResponse(status)

    return handler


async def begin_many(leader: SagaLeader, count: int, *arguments: Any, **options: Any) -> None:
    for _ in range(count):
        await leader.begin(*arguments, **options)


SAGA = {"participants": ["a", "b"], "ask": "in_order", "timeout": 60}
FIRST = "/v1/transactions/1"


@asynccontextmanager
async def upgraded() -> AsyncIterator[Harness]:
    async with served() as server:
        server.allow("http://r/")
        yield server
        check_indexes(server.machine)
        assert server.machine.alarms == []


async def begin(server: Harness, **fields: Any) -> Reply:
    return await server.post("/v1/transactions", SAGA | fields)


async def vote(server: Harness, name: str, **fields: Any) -> Reply:
    return await server.post(f"{FIRST}/votes", {"participant": name, "vote": "commit", **fields})
