"""A fence rejects a partition or a round whose lease has ended, but not a revoked one."""

from typing import Any

from tests.client.harness import Driver
from tests.client.members.workers import Worker
from tests.client.pollers.helpers import Tenants
from tests.contrib.sql.fencing import passes


class Keeping(Worker):
    """A worker that keeps the partition of its first task."""

    partition: Any = None

    def _begin(self, partition: Any) -> None:
        self.partition = self.partition or partition
        super()._begin(partition)


async def start(driver: Driver) -> tuple[Any, Keeping]:
    ring, worker = driver.client.ring("r"), Keeping(driver)
    await driver.call(ring.configure(partitions=["acme"], handoff=True))
    member = await driver.call(ring.join("old", run=worker.run))
    await driver.until(lambda: worker.running)
    worker.may_end.clear()
    return member, worker


def test_partition_is_rejected_once_its_lease_has_ended(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        _, worker = await start(driver)
        assert passes(worker.partition)
        driver.cluster.end_sessions()
        await driver.until(lambda: worker.revoked)
        try:
            assert not passes(worker.partition)
        finally:
            worker.may_end.set()
        await driver.until(lambda: worker.calls["acme"] == 2)
        assert not passes(worker.partition), "the member's new lease does not revive it"

    driver.run(scenario)


def test_partition_passes_during_and_after_an_orderly_handover(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        member, worker = await start(driver)
        lease = member._membership._lease
        leaving = driver.spawn(lambda: driver.call(member.leave()))
        await driver.until(lambda: worker.revoked)
        assert passes(worker.partition)
        worker.may_end.set()
        await driver.join(leaving)
        lease.end("its time has passed")
        assert passes(worker.partition)

    driver.run(scenario)


def test_round_is_rejected_once_its_lease_has_ended(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        tenants = Tenants(driver, ["acme"], is_plain=True)
        tenants.hanging.add("acme")
        async with tenants.working():
            await driver.until(lambda: tenants.rounds)
            this = tenants.rounds["acme"]
            assert passes(this)
            driver.cluster.end_sessions()
            await driver.until(lambda: not passes(this))

    driver.run(scenario)
