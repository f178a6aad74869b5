"""Age, lifetime and end of credentials, as clients and operators see them."""

import asyncio
import time
from datetime import datetime
from math import inf
from types import SimpleNamespace

import pytest

from raftcoord.server.operations.certificates import expiry
from tests.server.handling.access_helpers import ApiClient, identity, locked_down
from tests.server.handling.credential_lifetimes_helpers import (
    issue,
    problems,
)
from tests.server.harness import in_loop, raise_level, served, until
from tests.server.operations.health_helpers import metric

DAY = 86_400


@in_loop
async def test_credential_shows_its_times_and_expires() -> None:
    async with locked_down() as (server, admin):
        before = int(time.time())
        public, client = await issue(admin, "root", DAY)
        own = (await client("GET", "/v1/access")).json()["credential"]
        assert own["id"] == public
        assert before <= datetime.fromisoformat(own["created"]).timestamp() <= time.time()
        assert DAY / 2 < own["expires_in"] <= DAY
        (listed,) = (await admin("GET", "/v1/identities")).json()["identities"]
        assert [times["id"] for times in listed["credential_times"]] == listed["credentials"]
        assert all(times["created"] for times in listed["credential_times"])
        server.node.advance(DAY * 1000)
        rejected = await client("GET", "/v1/access")
        assert (rejected.status, "expired" in rejected.json()["detail"]) == (401, True)
        assert (await server.get("/v1/access")).status == 401, "access control stays on"


@pytest.mark.parametrize("ttl", [0, -1, 0.5, 4_000 * DAY, "1d"])
@in_loop
async def test_invalid_lifetime_is_rejected(ttl: object) -> None:
    async with locked_down() as (_, admin):
        rejected = await admin("POST", "/v1/identities/root/credentials", {"ttl": ttl})
        assert (rejected.status, rejected.json()["field"]) == (400, "ttl")


@pytest.mark.parametrize(("ttl", "warning"), [(90 * DAY, 7 * DAY), (DAY, DAY // 4)])
@in_loop
async def test_health_warns_before_the_end(ttl: int, warning: int) -> None:
    async with locked_down() as (server, admin):
        monitor = await identity(admin, "monitor", "read cluster")
        scraper = SimpleNamespace(get=lambda target: monitor("GET", target))
        assert await metric(scraper, "credential_expiry_seconds") == inf
        public, _ = await issue(admin, "monitor", ttl)
        server.node.advance((ttl - warning - 3_600) * 1000)
        assert not await problems(admin)
        assert await metric(scraper, "credentials_expiring") == 0
        server.node.advance(3_601_000)
        assert f"{public} of monitor" in (await problems(admin))[0]
        assert "(hidden) of (hidden)" in (await problems(monitor))[0]
        assert await metric(scraper, "credentials_expiring") == 1
        assert 0 < await metric(scraper, "credential_expiry_seconds") < warning
        await admin("DELETE", f"/v1/credentials/{public}")
        assert not await problems(admin)


@in_loop
async def test_wall_clock_warns_but_ends_no_credential(monkeypatch: pytest.MonkeyPatch) -> None:
    """The calendar is ahead after an outage or a restore, or because a clock has jumped."""
    async with locked_down() as (_, admin):
        _, client = await issue(admin, "root", DAY)
        monkeypatch.setattr(expiry, "time", SimpleNamespace(time=lambda: time.time() + 9 * DAY))
        assert await problems(client)


@in_loop
async def test_credential_from_below_level_5_has_no_times() -> None:
    async with served(level=4) as server:
        begun = await server.post("/v1/access:begin", {"identity": "root"})
        admin = ApiClient(server, begun.json()["credential"])
        raise_level(server)
        own = (await admin("GET", "/v1/access")).json()["credential"]
        assert (own["created"], own["expires_in"]) == (None, None)


@in_loop
async def test_revocation_ends_lock_wait() -> None:
    async with locked_down() as (server, admin):
        public, client = await issue(admin, "root", DAY)
        await admin.acquire("a", owner="first", ttl=3_600)
        waiting = asyncio.create_task(client.acquire("a", wait=3_600))
        await until(lambda: server.node.machine.locks.get("a").queue == 1)
        await admin("DELETE", f"/v1/credentials/{public}")
        server.node.advance(0)
        assert (await waiting).status == 401
        assert server.node.machine.locks.get("a").queue == 0
