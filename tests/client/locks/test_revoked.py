"""Clients notice with the next renewal that an operator revoked a grant."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftcoord.client import LockLost
from tests.client.harness import Driver
from tests.client.virtual import virtual_world

TTL = 2.0


WAYS: dict[str, tuple[Any, str]] = {
    "exclusive": (lambda client: client.lock("a", ttl=TTL), "locks/a"),
    "several": (lambda client: client.lock("b", "a", ttl=TTL), "locks/a"),
    "first of several": (lambda client: client.lock("a", "b", ttl=TTL), "locks/a"),
    "shared": (lambda client: client.lock("a", ttl=TTL, mode="shared"), "locks/a"),
    "semaphore": (lambda client: client.lock("a", ttl=TTL, limit=3), "locks/a"),
    "leader": (lambda client: client.election("a").lead(ttl=TTL), "elections/a"),
}


@pytest.mark.parametrize("way", WAYS)
def test_the_holder_learns_that_its_grant_was_revoked(driver: Driver, way: str) -> None:
    async def scenario(driver: Driver) -> None:
        take, path = WAYS[way]
        async with driver.inside(take(driver.client)) as grant:
            driver.request_as_operator("DELETE", f"/v1/{path}")
            await driver.until(grant.lost.is_set)

    reason = "the leader was deposed" if way == "leader" else "it was released by force"
    with pytest.raises(LockLost, match=reason):
        driver.run(scenario)


@pytest.mark.parametrize("revoked", ["a", "other"])
@pytest.mark.parametrize("way", WAYS)
def test_grant_is_checked_if_a_forced_release_overtakes_it(way: str, revoked: str) -> None:
    """The blocked client hears of the release for two TTLs, and reads its grant only later."""
    take, path = WAYS[way]
    kind = path.partition("/")[0] if revoked == "a" else "locks"

    async def start(client: Any) -> Any:
        await client.lock("opens the session", ttl=TTL).acquire()
        acquiring = asyncio.create_task(take(client).acquire())
        await asyncio.sleep(0.05)  # the request is on its way
        others = asyncio.create_task(client.lock("other", ttl=TTL).acquire())
        await asyncio.sleep(0.01)
        return acquiring, others

    with virtual_world(latency=0.1) as world:
        acquiring, others = world.run(start)
        world.loop.block_event_loop("client")
        world.sleep(0.2)
        grants = world.server.machine.locks.grants.table.rows
        first = set(grants)
        operator = world.client._binding.core.connection.request("DELETE", f"/v1/{kind}/{revoked}")
        with world.loop.host("client"):
            forcing = world.client._binding.core.background.submit(operator)
        world.sleep(2.5 * TTL)
        world.loop.resume("client")
        forcing.result(timeout=0)
        grant = world.run(lambda _: acquiring)
        world.run(lambda _: others)
        assert grant.remaining() > 0
        assert set(grant.tokens.values()) <= grants.keys()
        assert (grant.tokens["a"] in first) == (revoked == "other")
