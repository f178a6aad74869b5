"""Age, lifetime and end of credentials, as clients and operators see them."""

import asyncio
import time
from datetime import datetime
from math import inf
from types import SimpleNamespace

import pytest

from raftcoord.commands import BeginAccess
from raftcoord.server.handling.auth import Auth, new_credential
from tests.server.handling.access_helpers import SECRET, ApiClient, identity, locked_down, streamed
from tests.server.handling.credential_lifetimes_helpers import (
    issue,
    problems,
)
from tests.server.harness import Harness, in_loop, raise_level, served, until
from tests.server.operations.health_helpers import metric
from tests.server.operations.stuck_sagas import apply
from tests.server.routes.etcd_helpers import Etcd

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


def set_clock(server: Harness, days_ahead: float) -> None:
    """Put the wall clock ahead of cluster time, as an outage or a restore does."""

    def unix_time() -> float:
        return time.time() + days_ahead * DAY

    object.__setattr__(server.context, "auth", Auth(SECRET, unix_time=unix_time))
    server.gateway.unix_time = server.gateway.acquires._unix_time = unix_time


@in_loop
async def test_credential_expires_by_the_wall_clock() -> None:
    async with locked_down() as (server, admin):
        public, client = await issue(admin, "root", DAY)
        secret = client.headers["Authorization"].removeprefix("Bearer ")
        set_clock(server, 0.9)
        assert await problems(client)
        own = (await client("GET", "/v1/access")).json()["credential"]
        assert 0 < own["expires_in"] <= DAY / 10
        set_clock(server, 1.1)
        assert "this node's clock" in (await client.acquire("a")).json()["detail"]
        ((code, _),) = await streamed(server, admin, ("GET", "/v1/locks", None, client.headers))
        assert code == 401
        assert await Etcd(server, secret)("kv/range", key=b"a") == (401, 16)
        assert await Etcd(server)("auth/authenticate", name="root", password=secret) == (400, 3)
        (listed,) = (await admin("GET", "/v1/identities")).json()["identities"]
        assert {one["id"]: one["expires_in"] for one in listed["credential_times"]}[public] == 0
        assert not await problems(admin)
        set_clock(server, 0)
        assert (await client.acquire("a")).status == 200, "a wrong clock destroys no credential"


@in_loop
async def test_expiry_by_the_wall_clock_ends_waits_and_watches() -> None:
    async with locked_down() as (server, admin):
        _, client = await issue(admin, "root", DAY)
        await admin.acquire("a", owner="first", ttl=3_600)
        waiting = asyncio.create_task(client.acquire("a", wait=3_600))
        await until(lambda: server.machine.locks.get("a").queue == 1)
        watch = await Etcd(server, client.headers["Authorization"]).watch(key=b"k")
        assert (await watch())["created"]
        set_clock(server, 2)
        await admin("DELETE", "/v1/locks/a")
        assert (await waiting).status == 401
        await until(lambda: not server.machine.locks.table.get("a"))
        await Etcd(server, admin.headers["Authorization"]).put(b"k")
        assert (await watch())["error"]["http_code"] == 401


@in_loop
async def test_credential_from_below_level_5_has_no_times() -> None:
    async with served(level=4) as server:
        credential = new_credential()
        apply(server, BeginAccess("root", credential.public, credential.digest))
        admin = ApiClient(server, credential.text)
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
