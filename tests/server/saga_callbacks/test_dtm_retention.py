"""What a gid does after its transaction has ended: within its retention, shrunk, and afterwards."""

from tests.server.harness import sent
from tests.server.saga_callbacks.leader import in_skipped_time
from tests.server.saga_callbacks.test_dtm import DAY, Dtm


@in_skipped_time
async def test_a_gid_runs_once_within_the_configured_retention() -> None:
    dtm = Dtm(retention=DAY)
    await dtm.call("submit", "saga", 1)
    assert await dtm.after(DAY - 1) == "do1 succeed"
    assert await dtm.call("submit", "saga", 1) == 200
    assert await dtm.after() == "succeed"
    assert await dtm.after(1) == "unknown"
    await dtm.call("submit", "saga", 1)
    assert await dtm.after() == "do1 succeed"


@in_skipped_time
async def test_an_unfinished_upgrade_keeps_the_default_retention() -> None:
    dtm = Dtm(level=3, retention=DAY)
    assert await dtm.call("submit", "saga", 1) == 200
    assert await dtm.after(3_599) == "do1 succeed"
    assert await dtm.after(2) == "unknown"


@in_skipped_time
async def test_the_first_request_to_a_new_cluster_carries_the_configured_retention() -> None:
    dtm = Dtm(level=1, retention=DAY)
    await dtm.call("submit", "saga")
    assert sent(dtm.node.entries)[-1].command.retention == 1000 * DAY
