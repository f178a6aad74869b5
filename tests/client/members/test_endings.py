"""A member's keys move only after its blocks and callbacks have ended, however it ends."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, Ring, leases
from raftcoord.client.rings import membership
from raftcoord.client.runtime import exits
from tests.client.harness import AsyncDriver, Driver, InspectedCluster
from tests.client.members.scenes import (
    KEY,
    KEYS,
    SlowCallback,
    listed,
    serves_all,
    serves_none,
    sole_owner,
    stays_true,
)

Ending = Callable[[Driver, Any], Any]
"""Ends a member, and returns something to await if its client is asynchronous."""
OWN_ENDINGS: dict[str, Ending] = {
    "leave": lambda driver, member: member.leave(),
    "close": lambda driver, member: driver.client.close(),
}
ENDINGS: dict[str, Ending] = {
    **OWN_ENDINGS,
    "removal": lambda driver, _: driver.request_as_operator("DELETE", "/v1/rings/r/members/old"),
}
each_ending = pytest.mark.parametrize("end", ENDINGS.values(), ids=ENDINGS)
each_own_ending = pytest.mark.parametrize("end", OWN_ENDINGS.values(), ids=OWN_ENDINGS)


def start(driver: Driver, end: Ending, member: Any) -> Any:
    """End a member in another thread or task."""

    async def ending() -> None:
        await driver.call(end(driver, member))

    return driver.spawn(ending)


@each_ending
@pytest.mark.parametrize("drains_first", [False, True], ids=["active", "draining"])
def test_an_ending_waits_for_on_revoked(
    driver: Driver, elsewhere: Ring, end: Ending, drains_first: bool
) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)
        old = await sole_owner(driver, on_revoked=flush.function)
        await driver.call(driver.client.lock("a").acquire())
        if drains_first:
            await driver.call(old.update(state="draining"))
            await flush.started()
        ending = start(driver, end, old)
        await flush.started()
        new = elsewhere.join("new")
        await stays_true(driver, lambda: serves_none(new) and serves_none(old))
        assert driver.cluster.holders("a"), "the callback may rely on the lock"
        flush.finish.set()
        await driver.join(ending)
        await driver.until(lambda: serves_all(new))
        assert len(flush.calls) == 1

    driver.run(scenario)


@each_ending
def test_an_ending_waits_for_open_blocks(driver: Driver, elsewhere: Ring, end: Ending) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        with old.serving(KEY):
            ending = start(driver, end, old)
            await driver.until(lambda: serves_none(old))
            new = elsewhere.join("new")
            await stays_true(driver, lambda: serves_none(new))
        await driver.join(ending)
        await driver.until(lambda: serves_all(new))

    driver.run(scenario)


@each_own_ending
def test_an_ending_waits_for_on_assigned(driver: Driver, elsewhere: Ring, end: Ending) -> None:
    async def scenario(driver: Driver) -> None:
        load, revoked = SlowCallback(driver), list[Any]()
        elsewhere.configure(handoff=True)
        options = {"on_assigned": load.function, "on_revoked": revoked.append}
        old = await driver.call(driver.client.ring("r").join("old", **options))
        await load.started()
        ending, new = start(driver, end, old), elsewhere.join("new")
        await stays_true(driver, lambda: serves_none(new) and not revoked)
        load.finish.set()
        await driver.join(ending)
        assert KEY in revoked[0] or KEY in revoked[1]
        await driver.until(lambda: serves_all(new))

    driver.run(scenario)


def test_close_lets_the_session_expire_if_a_callback_does_not_end(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)
        await sole_owner(driver, on_revoked=flush.function)
        await driver.call(driver.client.close())
        new = elsewhere.join("new", ttl=600)
        await stays_true(driver, lambda: serves_none(new))
        driver.cluster.advance(60)
        await driver.until(lambda: serves_all(new))
        flush.finish.set()

    monkeypatch.setattr(exits, "STOP_TIMEOUT", 0.1)
    driver.run(scenario)


def test_a_session_that_only_the_client_gave_up_lasts_until_on_revoked_returns(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)
        old = await sole_owner(driver, on_revoked=flush.function, ttl=600)
        old._membership._lease.end("the responses to its renewals were lost")
        await flush.started()
        new = elsewhere.join("new")
        await stays_true(driver, lambda: serves_none(new))
        flush.finish.set()
        await driver.until(lambda: all(old.range_of(key) or new.range_of(key) for key in KEYS))

    monkeypatch.setattr(leases, "CHECK_INTERVAL", 0.01)
    driver.run(scenario)


@each_own_ending
def test_an_ending_inside_a_block_completes_after_it(
    driver: Driver, elsewhere: Ring, end: Ending
) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        async with driver.inside(old):
            with old.serving(KEY):
                await driver.call(end(driver, old))
                assert serves_none(old)
                new = elsewhere.join("new")
                await stays_true(driver, lambda: serves_none(new))
        await driver.until(lambda: serves_all(new))

    driver.run(scenario)


@each_own_ending
def test_an_ending_inside_a_callback_completes_after_it(
    driver: Driver, elsewhere: Ring, end: Ending
) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)

        def blocking(ranges: Any) -> None:
            end(driver, old)
            flush.function(ranges)

        async def awaiting(ranges: Any) -> None:
            await end(driver, old)
            await driver.call(flush.function(ranges))

        on_revoked = awaiting if isinstance(driver, AsyncDriver) else blocking
        old = await sole_owner(driver, on_revoked=on_revoked)
        new = elsewhere.join("new")
        await flush.started()
        await stays_true(driver, lambda: serves_none(new))
        flush.finish.set()
        await driver.until(lambda: serves_all(new))

    driver.run(scenario)


@each_ending
def test_keys_wait_for_the_lease_if_on_revoked_fails(
    driver: Driver, elsewhere: Ring, end: Ending, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver, ttl=60, on_revoked=lambda _: 1 / 0)
        await driver.call(end(driver, old))
        await driver.call(old.leave())
        new = elsewhere.join("new", ttl=600)
        await stays_true(driver, lambda: serves_none(new))
        assert listed(driver.cluster).keys() == {"new"}
        driver.cluster.advance(40)
        driver.cluster.advance(40)  # a renewal in between would have kept the session
        await driver.until(lambda: serves_all(new))

    monkeypatch.setattr(membership, "RETRY_DELAY", exits.STOP_TIMEOUT)  # no time for a retry
    driver.run(scenario)


@each_ending
def test_an_ending_retries_on_revoked(
    driver: Driver, elsewhere: Ring, end: Ending, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        divisors = [1, 0]
        old = await sole_owner(driver, ttl=600, on_revoked=lambda _: 1 / divisors.pop())
        await driver.call(end(driver, old))
        await driver.call(old.leave())
        assert not divisors
        new = elsewhere.join("new")
        await driver.until(lambda: serves_all(new))

    monkeypatch.setattr(membership, "RETRY_DELAY", 0.01)
    driver.run(scenario)


@pytest.mark.parametrize("handoff", [False, True])
def test_lookups_do_not_name_a_member_that_retries_on_revoked(
    driver: Driver, elsewhere: Ring, monkeypatch: pytest.MonkeyPatch, handoff: bool
) -> None:
    async def scenario(driver: Driver) -> None:
        retry = SlowCallback(driver)
        calls = [retry.function, lambda _: 1 / 0]

        def on_revoked(lost: Any) -> Any:
            return calls.pop()(lost)

        elsewhere.configure(handoff=handoff)
        old = await driver.call(driver.client.ring("r").join("old", on_revoked=on_revoked))
        await driver.until(lambda: serves_all(old) and "old" in elsewhere.members())
        ending = start(driver, OWN_ENDINGS["leave"], old)
        await retry.started()
        await driver.until(lambda: not elsewhere.members())
        assert not old._membership.has_stopped.is_set()
        if handoff:
            new = elsewhere.join("new")
            await stays_true(driver, lambda: serves_none(new))
        retry.finish.set()
        await driver.join(ending)

    monkeypatch.setattr(membership, "RETRY_DELAY", 0.01)
    driver.run(scenario)


def test_leave_gives_up_and_reports_a_failing_on_revoked(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver, on_revoked=lambda _: 1 / 0)
        await driver.call(old.leave())
        assert "on_revoked has not succeeded; its keys move when its session" in caplog.text

    monkeypatch.setattr(membership, "RETRY_DELAY", 0.01)
    monkeypatch.setattr(exits, "STOP_TIMEOUT", 0.1)
    driver.run(scenario)


def test_only_an_unwanted_loss_of_all_keys_is_logged(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        await driver.call(old.leave())
        assert not caplog.text
        old = await sole_owner(driver)
        driver.cluster.advance(60)
        await driver.until(lambda: "member old of ring r has lost its session" in caplog.text)
        await driver.until(lambda: serves_all(old))
        ENDINGS["removal"](driver, old)
        await driver.until(lambda: "old is no longer a member of ring r" in caplog.text)

    driver.run(scenario)


def test_a_member_outlives_the_last_reference_to_its_client(cluster: InspectedCluster) -> None:
    Client(cluster.address).ring("r").join("m")
    gc.collect()
    with cluster.client() as client:
        assert client.ring("r").members().keys() == {"m"}
        client._core.request("DELETE", "/v1/rings/r/members/m")
    cluster.until(lambda server: not server.machine.sessions.table.rows)


def test_a_cancelled_leave_still_waits_for_on_revoked(cluster: InspectedCluster) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)
        old = await sole_owner(driver, on_revoked=flush.function)
        leaving = asyncio.create_task(old.leave())
        await flush.started()
        leaving.cancel()
        new = await driver.client.ring("r").join("new")
        await stays_true(driver, lambda: serves_none(new))
        flush.finish.set()
        await driver.until(lambda: serves_all(new))

    AsyncDriver(cluster).run(scenario)


def test_a_cancelled_join_leaves_no_member(cluster: InspectedCluster) -> None:
    async def scenario(driver: Driver) -> None:
        joining = asyncio.ensure_future(driver.client.ring("r").join("m"))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        cluster.until(lambda server: "r" in server.machine.rings.table.rows)  # blocks the loop
        joining.cancel()
        await driver.until(lambda: not listed(cluster))

    AsyncDriver(cluster).run(scenario)


def test_keys_wait_for_the_lease_if_the_event_loop_has_ended(cluster: InspectedCluster) -> None:
    async def join(client: AsyncClient) -> None:
        await client.ring("r").configure(handoff=True)
        old = await client.ring("r").join("old", ttl=60, on_revoked=print)
        await AsyncDriver(cluster).until(lambda: serves_all(old))

    asyncio.run(join(cluster.async_client()))
    with cluster.client() as client, client.ring("r").join("new", ttl=600) as new:
        cluster.until(lambda _: client.ring("r").members().keys() == {"new"})
        assert serves_none(new)
        cluster.advance(61)
        cluster.until(lambda _: serves_all(new))
