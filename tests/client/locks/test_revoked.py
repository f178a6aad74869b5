"""Clients notice with the next renewal that an operator revoked a grant."""

from __future__ import annotations

from typing import Any

import pytest

from raftcoord.client import LockLost
from tests.client.harness import Driver, InspectedCluster

TTL = 2.0


WAYS: dict[str, tuple[Any, str]] = {
    "exclusive": (lambda client: client.lock("a", ttl=TTL), "locks/a"),
    "several": (lambda client: client.lock("b", "a", ttl=TTL), "locks/a"),
    "shared": (lambda client: client.lock("a", ttl=TTL, mode="shared"), "locks/a"),
    "semaphore": (lambda client: client.lock("a", ttl=TTL, limit=3), "locks/a"),
    "leader": (lambda client: client.election("a").lead(ttl=TTL), "elections/a"),
}


@pytest.fixture(params=[1, 2], ids="level {}".format)
def level(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(InspectedCluster, "_level", request.param)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.usefixtures("level")
def test_the_holder_learns_that_its_grant_was_revoked(driver: Driver, way: str) -> None:
    async def scenario(driver: Driver) -> None:
        take, path = WAYS[way]
        async with driver.inside(take(driver.client)) as grant:
            driver.request_as_operator("DELETE", f"/v1/{path}")
            await driver.until(grant.lost.is_set)

    reason = "the leader was deposed" if way == "leader" else "it was released by force"
    with pytest.raises(LockLost, match=reason):
        driver.run(scenario)
