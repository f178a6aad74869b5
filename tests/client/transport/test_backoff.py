"""Clients honour `retry_after` when a node is overloaded or limits their rate."""

import asyncio
from typing import Any

import pytest

from raftcoord.client.transport import cluster as caller
from raftcoord.client.transport.cluster import Caller
from raftcoord.client.transport.stream import Answer
from raftcoord.errors import NoLeader, Overloaded, RaftcoordError, RateLimited, rest_wanted
from raftcoord.simple.backoff import Patience


class Node:
    """A `NodeConnection` that rejects the first `times` requests."""

    url = "http://127.0.0.1:1"
    is_open = True
    load = 0

    def __init__(self, refusal: RaftcoordError, times: int) -> None:
        fields = {"type": refusal.slug, "detail": refusal.detail, **refusal.fields}
        self.answers = [Answer(refusal.status, 0, fields)] * times

    async def ask(self, *_: Any, **__: Any) -> Answer:
        return self.answers.pop() if self.answers else Answer(200, 1, {})

    async def close(self) -> None:
        self.is_open = False


@pytest.fixture
def naps(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Replace `asyncio.sleep`, and return the list of requested delays."""
    found: list[float] = []

    async def sleep(seconds: float) -> None:
        found.append(seconds)

    monkeypatch.setattr(caller.asyncio, "sleep", sleep)
    return found


def ask(refusal: RaftcoordError, times: int) -> None:
    async def run() -> None:
        asking = Caller(("http://127.0.0.1:1",), 60.0)
        asking._wires = [Node(refusal, times)]
        assert (await asking.ask("POST", "/v1/sessions", {})).status == 200

    asyncio.run(run())


@pytest.mark.parametrize("kind", [Overloaded, RateLimited])
def test_each_client_comes_again_after_another_while(
    kind: type[RaftcoordError], naps: list[float]
) -> None:
    for _ in range(20):
        ask(kind("too much", retry_after=2.0), 2)
    assert len(naps) == 40
    assert all(2.0 <= nap <= 4.0 for nap in naps)
    assert len(set(naps)) == 40


def test_another_refusal_is_asked_about_soon(naps: list[float]) -> None:
    ask(NoLeader("an election", retry_after=2.0), 1)
    assert naps[0] < 0.1


@pytest.mark.parametrize(
    ("said", "wanted"), [(0.5, 0.5), (1e9, 60.0), (-1, 0.0), ("soon", 0.0), (None, 0.0)]
)
def test_what_a_node_says_is_not_believed_blindly(said: Any, wanted: float) -> None:
    assert rest_wanted(Overloaded("too much", retry_after=said)) == wanted


def test_the_simple_classes_do_so_too() -> None:
    class Peer:
        """Transport that adds up its sleeps."""

        def __init__(self) -> None:
            self.rested = 0.0

        def now(self) -> float:
            return self.rested

        async def rest(self, seconds: float) -> None:
            self.rested += seconds

        def uniform(self, least: float, most: float) -> float:
            return (least + most) / 2

    peer: Any = Peer()
    asyncio.run(Patience(peer, 60).bear(Overloaded("too much", retry_after=2.0)))
    assert peer.rested == 3.0
