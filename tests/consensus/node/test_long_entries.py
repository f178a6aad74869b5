"""A node applies a long entry in slices, one per iteration of its event loop."""

import asyncio
from itertools import pairwise
from typing import Any

import pytest

from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.node import Node
from raftcoord.consensus.timing import SLICE, slice_timer
from tests.consensus.harness.lockstep import Log
from tests.consensus.node.node_helpers import LoopEnvironment, proposed, settings, until


class SlowLog(Log):
    """State machine whose entry `long` takes 30 slices."""

    slices = 0

    def apply_slice(self, index: int, term: int, time: int, payload: bytes, is_over: object) -> Any:
        if payload == b"long" and self.slices < 30:
            self.slices += 1
            return None
        return self.apply(index, term, time, payload)


def test_timers_and_syncs_add_no_slices_to_an_iteration() -> None:
    machine, seen = SlowLog(), [0]

    async def scenario() -> None:
        node = Node(settings("init"), machine, LoopEnvironment(SimDisk()))
        await node.start()
        try:
            await until(lambda: node.status().ready)
            outcome = asyncio.ensure_future(proposed(node, b"long"))
            while not outcome.done():
                await asyncio.sleep(0)
                seen.append(machine.slices)
                if 0 < machine.slices < 30:
                    node.propose(b"later", lambda _: None)  # causes a sync
                    assert machine.seen == []
            assert outcome.result()[0].kind == "applied"
        finally:
            await node.stop()

    asyncio.run(scenario())
    assert machine.seen[0] == b"long"
    assert max(later - earlier for earlier, later in pairwise(seen)) == 1


@pytest.mark.parametrize(("resuming", "length"), [(0, 1), (0.75, 1.5), (10, 2)])
def test_a_slice_grows_with_the_time_to_resume(resuming: int, length: int) -> None:
    times = iter([0, resuming, resuming + length - 0.1, resuming + length + 0.1])
    is_over = slice_timer(lambda: next(times) * SLICE)
    assert [is_over(), is_over(), is_over()] == [False, False, True]
