"""Partitions as guards, and the lists of names that programs pass."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from raftcoord.client import GuardFailed, Ring
from raftcoord.client.guards import parse_guards
from raftcoord.client.options import parse_ring_options
from raftcoord.client.pollers.rounds import Round
from tests.client.harness import Driver
from tests.client.members.workers import Worker


class Keeper(Worker):
    """A worker that keeps the partitions that it was called with."""

    def __init__(self, driver: Driver) -> None:
        super().__init__(driver)
        self.partitions: list[Any] = []

    def _begin(self, partition: Any) -> None:
        self.partitions.append(partition)
        super()._begin(partition)


@pytest.mark.parametrize(
    ("partitions", "ending"),
    [(1, "replaced"), (1, "leaves"), (["acme"], "replaced"), (["acme"], "removed")],
)
def test_last_checkpoint_passes_and_a_later_one_fails(
    driver: Driver, elsewhere: Ring, partitions: Any, ending: str
) -> None:
    async def scenario(driver: Driver) -> None:
        client, old, new = driver.client, Keeper(driver), Worker()
        ring = client.ring("r")
        await driver.call(ring.configure(partitions=partitions, handoff=True))
        member = await driver.call(ring.join("worker", run=old.run))
        await driver.until(lambda: old.running)
        (partition,) = old.partitions
        old.may_end.clear()

        async def leave() -> None:
            await driver.call(member.leave())

        leaving = driver.spawn(leave) if ending == "leaves" else None
        if ending == "removed":
            elsewhere.configure(partitions=[], handoff=True)
        elif ending == "replaced":
            elsewhere.join("worker", run=new.run)
        await driver.until(lambda: old.revoked)
        await driver.call(client.keys.put("checkpoint", 1, guards=[partition]))
        async with driver.inside(client.transaction(["p"], guards=partition)) as transaction:
            await driver.call(transaction.vote("p"))
        old.may_end.set()
        if leaving is not None:
            await driver.join(leaving)
        if ending == "removed":
            elsewhere.configure(partitions=partitions, handoff=True)
            await driver.until(lambda: len(old.partitions) == 2)
        elif ending == "replaced":
            await driver.until(lambda: new.running)
        with pytest.raises(GuardFailed):
            await driver.call(client.keys.put("checkpoint", 2, guards=[partition]))

    driver.run(scenario)


def test_round_guards_by_its_partition() -> None:
    this = Round("tenants", 7, 3, key="acme", text="acme")
    assert parse_guards([this]) == [{"ring": "tenants", "partition": 7, "token": 3}]


def test_member_of_an_empty_list_waits(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        ring, worker = driver.client.ring("r"), Worker(driver)
        await driver.call(ring.configure(partitions=[], handoff=True))
        await driver.call(ring.join("worker", run=worker.run))
        assert elsewhere.get("acme") is None
        for names in ["acme"], []:
            elsewhere.configure(partitions=names, handoff=True)
            await driver.until(lambda names=names: list(worker.running) == names)

    driver.run(scenario)


@pytest.mark.parametrize("pattern", ["\ufeff{}", " {}", "{}\u00a0"])
def test_padded_names_are_kept_with_one_short_warning(
    caplog: pytest.LogCaptureFixture, pattern: str
) -> None:
    names = ["two words", *(pattern.format(number) for number in range(1_000))]
    with caplog.at_level(logging.WARNING, "raftcoord.client"):
        parse_ring_options({"partitions": names[:1]})
        for _ in range(2):
            assert parse_ring_options({"partitions": names}) == {"partitions": names}
    (message,) = caplog.messages
    assert ascii(names[1]) in message
    assert "(1000, " in message
    assert len(message) < 300
