"""A member changes and deletes only its own incarnation of its name."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftcoord.client import Ring
from raftcoord.client.rings.records import MemberRecord
from raftcoord.errors import UnknownMember
from tests.client.harness import Driver
from tests.client.members.scenes import (
    SlowCallback,
    listed,
    serves_all,
    serves_none,
    sole_owner,
    stays_true,
)


@pytest.mark.parametrize("is_same_client", [False, True], ids=["other-client", "same-client"])
def test_a_replaced_member_revokes_then_hands_over(
    driver: Driver, elsewhere: Ring, is_same_client: bool
) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)
        await driver.call(driver.client.lock("a").acquire())
        old = await sole_owner(driver, on_revoked=flush.function)
        ring = driver.client.ring("r") if is_same_client else elsewhere
        new = await driver.call(ring.join("old"))
        await flush.started()
        await stays_true(driver, lambda: serves_none(new) and serves_none(old))
        flush.finish.set()
        await driver.until(lambda: serves_all(new) and old.lost.is_set())
        await driver.call(old.leave())
        assert "old" in listed(driver.cluster)
        assert driver.cluster.holders("a")

    driver.run(scenario)


@pytest.mark.parametrize("fails", [False, True], ids=["flushes", "fails"])
def test_a_member_that_has_not_noticed_its_successor_leaves_it_alone(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    async def scenario(driver: Driver) -> None:
        load = SlowCallback(driver)  # while it runs, the member reads no assignment
        elsewhere.configure(handoff=True)
        options = {"on_assigned": load.function, "on_revoked": lambda _: 1 / (not fails)}
        old = await driver.call(driver.client.ring("r").join("old", **options))
        await load.started()
        await driver.call(old.update(zone="old"))
        elsewhere.join("old", zone="new")
        successor = listed(driver.cluster)
        with pytest.raises(UnknownMember, match="replaced"):
            await driver.call(old.update(weight=2))
        with pytest.raises(TimeoutError):
            await driver.call(old.drain(0.05))
        load.finish.set()
        await driver.call(old.leave())
        await driver.call(old.drain())
        assert listed(driver.cluster) == successor

    monkeypatch.setattr("raftcoord.client.rings.membership.RETRY_DELAY", 10)  # no time for a retry
    driver.run(scenario)


@pytest.mark.parametrize("write", ["update", "rejoin"])
def test_a_successor_that_joins_just_before_a_write_is_kept(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch, write: str
) -> None:
    send, successors = MemberRecord._send, list[Any]()

    async def overtaken(record: MemberRecord, method: str, body: Any, *args: Any, **kw: Any) -> int:
        if method == "PUT" and body.get("zone") == "old" and not successors:
            successors.append(elsewhere.join("old", zone="new"))
        return await send(record, method, body, *args, **kw)

    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver, zone="old")
        monkeypatch.setattr(MemberRecord, "_send", overtaken)
        if write == "rejoin":
            driver.cluster.end_sessions()
        else:
            with pytest.raises(UnknownMember):
                await driver.call(old.update(weight=2))
        await driver.until(old.lost.is_set)
        await driver.until(lambda: serves_all(successors[0]))
        assert listed(driver.cluster)["old"]["zone"] == "new"

    driver.run(scenario)


def test_an_update_that_races_with_the_end_reports_the_end(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    update = MemberRecord.update

    async def replaced_meanwhile(record: MemberRecord, *args: Any) -> int | None:
        new = elsewhere.join("old")
        await asyncio.to_thread(driver.cluster.until, lambda _: serves_all(new))
        return await update(record, *args)

    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        monkeypatch.setattr(MemberRecord, "update", replaced_meanwhile)
        with pytest.raises(UnknownMember, match="replaced"):
            await driver.call(old.update(weight=2))

    driver.run(scenario)


def test_a_member_rejoins_with_its_latest_fields(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        await driver.call(old.update(zone="z"))
        driver.cluster.end_sessions()
        await driver.until(lambda: serves_all(old))
        assert listed(driver.cluster)["old"]["zone"] == "z"

    driver.run(scenario)
