"""A worker gets a run once its closed lock opens, although no event reports that."""

import pytest

from raftcoord.server.runs.due_runs import CLOSED_RECHECK
from tests.server.saga_runs.helpers import PREFIX, Cluster, in_cluster, number_of

CLOSED_FOR = 3


@pytest.mark.parametrize("at", [0, 1], ids=["known queue", "new queue"])
@in_cluster()
async def test_run_is_claimed_after_its_lock_has_opened(cluster: Cluster, at: int) -> None:
    """`hold_at_least` leaves the same closed lock as a restore."""
    assert await cluster.claim() is None
    number = await cluster.begin()
    names = [f"{PREFIX}{number}"]
    holder = {"owner": "former", "session": cluster.session}
    acquire = {"names": names, "hold_at_least": CLOSED_FOR, **holder}
    tokens = (await cluster.post("/v1/locks:acquire", acquire))["tokens"]
    await cluster.post("/v1/locks:release", {"tokens": tokens, **holder})
    claim = await cluster.waiting(at=at)
    await cluster.sleep(CLOSED_FOR - 0.1)
    assert not claim.done()
    await cluster.sleep(CLOSED_RECHECK + 0.2)
    assert claim.done()
    assert number_of(claim.result()) == number
