"""When a gateway collects keepalives. Time is virtual, and a commit takes a fixed time."""

import asyncio
from random import Random

import pytest

from raftcoord.commands import KeepAlive, KeptAlive, OpenSession
from raftcoord.errors import Overloaded
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.gateway.keepalives import DELAY
from tests.server.gateway.group_commit_helpers import COMMIT, committing_in, in_virtual_time


async def latency(gateway: Gateway, after: float = 0.0) -> float:
    """Submit a keepalive after a pause; return the seconds until its reply."""
    await asyncio.sleep(after)
    began = gateway.loop.time()
    await gateway.submit(KeepAlive((1,)))
    return gateway.loop.time() - began


@in_virtual_time
async def test_keepalives_that_do_not_overlap_never_wait() -> None:
    gateway, _ = committing_in(COMMIT)
    assert [await latency(gateway) for _ in range(5)] == pytest.approx([COMMIT] * 5)


@in_virtual_time
async def test_a_keepalive_after_a_rejected_one_does_not_wait() -> None:
    gateway, node = committing_in(COMMIT)
    node.faults.append("overloaded")
    with pytest.raises(Overloaded):
        await latency(gateway)
    assert await latency(gateway) == pytest.approx(COMMIT)


@in_virtual_time
async def test_many_sessions_cost_few_entries() -> None:
    for per_second in (30, 100, 300, 3_000):
        gateway, node = committing_in(COMMIT)
        random, seconds = Random(1), 3
        pauses = [seconds * random.random() for _ in range(seconds * per_second)]
        took = await asyncio.gather(*(latency(gateway, pause) for pause in pauses))
        assert len(node.entries) < 2 * seconds / DELAY
        assert max(took) < DELAY + 2 * COMMIT
        assert await latency(gateway, DELAY) == pytest.approx(COMMIT)


@in_virtual_time
async def test_keepalives_of_one_turn_share_an_entry_and_get_their_own_replies() -> None:
    gateway, node = committing_in(COMMIT)
    for ttl in (10_000, 20_000, 30_000):
        await gateway.submit(OpenSession(ttl))
    before = len(node.entries)
    results = await asyncio.gather(*(gateway.submit(KeepAlive((n,))) for n in (2, 1, 3, 2, 99)))
    assert [result.reply for result in results] == [
        KeptAlive((left,)) for left in (20_000, 10_000, 30_000, 20_000, None)
    ]
    assert len(node.entries) == before + 1
