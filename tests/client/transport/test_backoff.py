"""Clients honour `retry_after` when a node is overloaded or limits their rate."""

import asyncio
from typing import Any

import pytest

from raftcoord.client.transport import retries
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import Response
from raftcoord.errors import NoLeader, Overloaded, RaftcoordError, RateLimited, rest_wanted
from raftcoord.simple.backoff import RetryBudget


class Node:
    """A `NodeConnection` that rejects the first `times` requests."""

    url = "http://127.0.0.1:1"
    is_open = True
    load = 0

    def __init__(self, rejection: RaftcoordError, times: int) -> None:
        fields = {"type": rejection.slug, "detail": rejection.detail, **rejection.fields}
        self.responses = [Response(rejection.status, 0, fields)] * times

    async def request(self, *_: Any, **__: Any) -> Response:
        return self.responses.pop() if self.responses else Response(200, 1, {})

    async def close(self) -> None:
        self.is_open = False


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Replace `asyncio.sleep`, and return the list of requested delays."""
    found: list[float] = []

    async def sleep(seconds: float) -> None:
        found.append(seconds)

    monkeypatch.setattr(retries.asyncio, "sleep", sleep)
    return found


def request(rejection: RaftcoordError, times: int) -> None:
    async def run() -> None:
        connection = ClusterConnection(("http://127.0.0.1:1",), 60.0)
        connection.nodes._connections = [Node(rejection, times)]
        assert (await connection.request("POST", "/v1/sessions", {})).status == 200

    asyncio.run(run())


@pytest.mark.parametrize("kind", [Overloaded, RateLimited])
def test_retry_after_is_honoured_with_jitter(
    kind: type[RaftcoordError], delays: list[float]
) -> None:
    for _ in range(20):
        request(kind("too much", retry_after=2.0), 2)
    assert len(delays) == 40
    assert all(2.0 <= delay <= 4.0 for delay in delays)
    assert len(set(delays)) == 40


def test_no_leader_is_retried_quickly(delays: list[float]) -> None:
    request(NoLeader("an election", retry_after=2.0), 1)
    assert delays[0] < 0.1


@pytest.mark.parametrize(
    ("value", "wanted"), [(0.5, 0.5), (1e9, 60.0), (-1, 0.0), ("soon", 0.0), (None, 0.0)]
)
def test_retry_after_is_validated_and_capped(value: Any, wanted: float) -> None:
    assert rest_wanted(Overloaded("too much", retry_after=value)) == wanted


def test_the_simple_classes_honour_retry_after() -> None:
    class Transport:
        """Transport that adds up its sleeps."""

        def __init__(self) -> None:
            self.slept = 0.0

        def now(self) -> float:
            return self.slept

        async def sleep(self, seconds: float) -> None:
            self.slept += seconds

        def uniform(self, least: float, most: float) -> float:
            return (least + most) / 2

    transport: Any = Transport()
    asyncio.run(RetryBudget(transport, 60).wait_or_raise(Overloaded("too much", retry_after=2.0)))
    assert transport.slept == 3.0
