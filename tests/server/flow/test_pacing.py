"""The order in which a pacer serves long work."""

import asyncio

from raftcoord.server.flow.pacing import BUDGET, Pacer
from tests.server.harness import in_loop


@in_loop
async def test_jobs_that_each_fill_a_turn_are_served_in_rotation():
    served = []
    pacer = Pacer(lambda: 2 * BUDGET * len(served))

    async def work(name):
        for _ in range(3):
            await pacer.next_turn()
            served.append(name)

    await asyncio.gather(*map(work, "abcd"))
    assert 2 * "abcd" in "".join(served)
