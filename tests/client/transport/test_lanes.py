"""The client's idempotency keys take no space over time."""

from raftcoord.client.transport import retries
from raftcoord.commands import bounds
from tests.client.harness import Driver


def test_client_and_cluster_agree_on_the_prefix() -> None:
    assert retries.LANE_PREFIX == bounds.LANE_PREFIX


def test_concurrent_requests_use_different_lanes() -> None:
    source = retries.KeyLanes()
    with source.key() as first, source.key() as second:
        assert first.rpartition(":")[0] != second.rpartition(":")[0]
    assert {source.take(), source.take()} == {first[:-1] + "2", second[:-1] + "2"}


def test_sequential_calls_leave_one_key(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        for _ in range(5):
            async with driver.inside(driver.client.election("jobs").lead()):
                pass
            async with driver.inside(driver.client.transaction(["db"])) as transaction:
                await driver.call(transaction.vote("db"))
        assert driver.cluster.do(lambda server: len(server.machine.idempotency_keys.table)) == 1

    driver.run(scenario)
