"""In a `MemoryCluster`, the `wait` of a call passes in real time and expires nothing else."""

import time

import pytest

from raftcoord.client import LockTimeout
from raftcoord.server.gateway.waiters import OVERDUE_GRACE
from tests.client.conftest import driver  # noqa: F401

WAIT = 0.2
BUSY = {
    "lock": lambda client, **options: client.lock("a", **options),
    "semaphore": lambda client, **options: client.lock("a", limit=1, **options),
    "several": lambda client, **options: client.lock("a", "b", **options),
    "max_hold": lambda client, **options: client.lock("a", max_hold=60, **options),
    "election": lambda client, **options: client.election("a").lead(**options),
}


@pytest.mark.parametrize("create", BUSY.values(), ids=BUSY)
def test_wait_for_a_busy_resource_ends_in_real_time(driver, create, caplog):  # noqa: F811
    async def scenario(driver):
        began = time.monotonic()
        with pytest.raises(LockTimeout):
            await driver.call(create(driver.client, wait=WAIT).acquire())
        assert WAIT <= time.monotonic() - began < OVERDUE_GRACE

    def cluster_time():
        return driver.cluster.do(lambda server: server.node.time)

    with driver.cluster.client() as holder:
        grant, before = create(holder).acquire(), cluster_time()
        driver.run(scenario)
        assert (cluster_time(), driver.cluster.queue("a")) == (before, 0)
        assert grant.release()
    assert "request failed" not in caplog.messages


def test_end_of_one_wait_keeps_the_other_waiters_queued(driver):  # noqa: F811
    async def scenario(driver):
        patient = driver.spawn(lambda: driver.call(driver.client.lock("a", wait=None).acquire()))
        await driver.until(lambda: driver.cluster.queue("a") == 1)
        with pytest.raises(LockTimeout):
            await driver.call(driver.client.lock("b", "a", wait=WAIT).acquire())
        assert (driver.cluster.queue("a"), driver.cluster.queue("b")) == (1, 0)
        grant.release()
        assert (await driver.join(patient)).token > grant.token

    with driver.cluster.client() as holder:
        grant = holder.lock("a").acquire()
        driver.run(scenario)


@pytest.mark.parametrize("fault", ["hang_up", "stop_leading"])
@pytest.mark.parametrize("kind", ["lock", "several"])
def test_wait_ends_after_a_fault(driver, kind, fault):  # noqa: F811
    async def scenario(driver):
        began, lock = time.monotonic(), BUSY[kind](driver.client, wait=1)
        waiting = driver.spawn(lambda: driver.call(lock.acquire()))
        await driver.until(lambda: driver.cluster.queue("a") or time.monotonic() > began + 1)
        getattr(driver.cluster, fault)()
        await driver.until(lambda: time.monotonic() > began + 1.1)
        driver.cluster.lead_again()
        with pytest.raises(LockTimeout):
            await driver.join(waiting)
        assert time.monotonic() - began < OVERDUE_GRACE

    with driver.cluster.client() as holder, holder.lock("a"):
        driver.run(scenario)


def test_wait_for_an_open_transaction_ends_in_real_time(driver):  # noqa: F811
    async def scenario(driver):
        async with driver.inside(driver.client.transaction(["a"], timeout=0.1)) as transaction:
            began = time.monotonic()
            state = await driver.call(driver.client.transaction_state(transaction.id, wait=WAIT))
            assert WAIT <= time.monotonic() - began < OVERDUE_GRACE
            assert state["state"] == "open"
            await driver.call(transaction.rollback())

    driver.run(scenario)
