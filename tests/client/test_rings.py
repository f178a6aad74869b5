"""Ring members and their key ranges, with both kinds of client."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from raftcoord.client import Range
from raftcoord.errors import Malformed, UnknownMember
from tests.client.harness import AsyncDriver, Driver, InspectedCluster

KEYS = [f"user:{number}" for number in range(200)]


def members(cluster: InspectedCluster) -> set[str]:
    """Return the member ids of ring `r`."""
    return cluster.do(
        lambda server: {each.id for each in server.machine.rings.get("r", None).members}
    )


def served(member: Any) -> dict[str, int | None]:
    """Return the token of each key that the member may serve."""
    found = {key: member.range_of(key) for key in KEYS}
    return {key: each.token for key, each in found.items() if each is not None}


def test_a_member_stays_until_its_block_ends(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("r")
        async with driver.inside(ring.join("m1", weight=2, address="10.0.0.1:80")) as member:
            assert (await driver.call(ring.members()))["m1"]["address"] == "10.0.0.1:80"
            await driver.until(lambda: len(served(member)) == len(KEYS))
            assert await driver.call(ring.get("user:7")) == "m1"
        assert members(driver.cluster) == set()
        assert served(member) == {}
        assert not member.lost.is_set()
        with pytest.raises(TypeError, match="unknown option wait="):
            ring.join("m1", wait=3)
        with pytest.raises(Malformed, match="ttl is 1"):
            ring.join("m1", ttl=1)

    driver.run(scenario)


def test_a_member_rejoins_after_session_expiry(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        seen: list[str] = []
        ring = driver.client.ring("r")
        options = {
            "ttl": 60,
            "on_assigned": lambda _: seen.append("assigned"),
            "on_revoked": lambda _: seen.append("revoked"),
        }
        async with driver.inside(ring.join("m1", **options)) as member:
            await driver.until(lambda: len(served(member)) == len(KEYS))
            driver.cluster.advance(61)
            await driver.until(lambda: seen == ["assigned", "revoked", "assigned"])
            await driver.until(lambda: len(served(member)) == len(KEYS))
            assert not member.lost.is_set()

    driver.run(scenario)


def test_a_replaced_member_is_notified(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        seen: list[str] = []
        ring = driver.client.ring("r")
        async with driver.inside(ring.join("m1", on_lost=lambda: seen.append("lost"))) as first:
            async with driver.inside(driver.client.ring("r").join("m1", ttl=20)):
                await driver.until(lambda: seen == ["lost"])
            assert served(first) == {}
            assert members(driver.cluster) == set()

    driver.run(scenario)


def test_a_member_leaves_even_if_on_revoked_fails(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        def fail(ranges: object) -> None:
            raise ZeroDivisionError

        async with driver.inside(driver.client.ring("r").join("m1", on_revoked=fail)) as member:
            await driver.until(lambda: len(served(member)) == len(KEYS))
        assert members(driver.cluster) == set()

    monkeypatch.setattr("raftcoord.client.rings.membership.RETRY_DELAY", 10)  # no time for a retry
    driver.run(scenario)


def test_handoff_waits_for_the_previous_owner(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("r")
        await driver.call(ring.configure(handoff=True, hash="xxh64"))
        has_stopped, revoked = threading.Event(), list[Range]()
        on_revoked = stopping(driver, has_stopped, revoked)
        async with driver.inside(ring.join("m1", on_revoked=on_revoked)) as one:
            await driver.until(lambda: len(served(one)) == len(KEYS))
            before = served(one)
            async with driver.inside(ring.join("m2")) as two:
                await driver.until(lambda: bool(revoked))
                moving = before.keys() - served(one).keys()
                assert moving
                assert served(two) == {}, "m1 has not acknowledged yet"
                has_stopped.set()
                await driver.until(lambda: served(two).keys() == moving)
                assert served(one).keys() == before.keys() - moving
                for key, token in served(two).items():
                    assert token is not None
                    assert token > (before[key] or 0)
            await driver.until(lambda: len(served(one)) == len(KEYS))

    driver.run(scenario)


def stopping(
    driver: Driver, has_stopped: threading.Event, revoked: list[Range]
) -> Callable[[tuple[Range, ...]], Awaitable[None] | None]:
    """Return an `on_revoked` callback that waits for `has_stopped`."""

    async def wait(ranges: tuple[Range, ...]) -> None:
        revoked.extend(ranges)
        await driver.until(has_stopped.is_set)

    def block(ranges: tuple[Range, ...]) -> None:
        revoked.extend(ranges)
        has_stopped.wait(60)

    return wait if isinstance(driver, AsyncDriver) else block


def test_a_program_sees_its_own_changes_of_a_ring(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("r")
        assert await driver.call(ring.get("a")) is None
        async with driver.inside(ring.join("m1")) as first:
            assert await driver.call(ring.get("a")) == "m1"
            async with driver.inside(ring.join("m2", weight=0.5)) as second:
                assert set((await driver.call(ring.get_many(KEYS))).values()) == {"m1", "m2"}
                await driver.call(second.update(weight=2.0, zone="z"))
                seen = (await driver.call(ring.members()))["m2"]
                assert (seen["weight"], seen["zone"]) == (2.0, "z")
                await driver.call(first.update(state="draining"))
                assert set((await driver.call(ring.get_many(KEYS))).values()) == {"m2"}
                await driver.call(ring.configure(replicas=2, virtual_nodes=7))
                await driver.call(first.update(state="active"))
                assert len(await driver.call(ring.replicas("a"))) == 2
            assert set(await driver.call(ring.members())) == {"m1"}
        assert await driver.call(ring.get("a")) is None
        with pytest.raises(UnknownMember, match="it left"):
            await driver.call(first.update(weight=1))

    driver.run(scenario)


def test_updates_at_the_same_time_keep_each_others_fields(cluster: InspectedCluster) -> None:
    with cluster.client() as client, client.ring("r").join("m") as member:
        changes: list[dict[str, Any]] = [{"weight": 2.0}, {"zone": "z"}, {"address": "a"}]
        updates = [threading.Thread(target=member.update, kwargs=each) for each in changes]
        for update in updates:
            update.start()
        for update in updates:
            update.join()
        found = client.ring("r").members()["m"]
    assert (found["weight"], found["zone"], found["address"]) == (2.0, "z", "a")
