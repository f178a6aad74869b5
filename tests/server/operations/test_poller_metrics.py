"""The metric of the faults that the workers of pollers publish."""

import asyncio
from typing import Any
from urllib.parse import quote

import pytest

from raftcoord.server.gateway import handoff_ages
from raftcoord.server.operations.telemetry import metrics, pollers
from raftcoord.shared.incremental import Incremental
from tests.poller_statuses import FAILING, HEALTHY, INVALID, NO_STATUS, UNLISTED
from tests.server.harness import Harness, in_loop, served
from tests.server.operations.health_helpers import Clock
from tests.server.operations.helpers import samples

KINDS = ("failing_keys", "overdue_keys", "failing_listings")
NONE = (0, 0, 0)


async def publish(server: Harness, ring: str, member: str, status: Any) -> None:
    path = f"/v1/rings/{quote(ring, safe='')}/members/{member}"
    reply = await server.request("PUT", path, {"meta": {"poller": status}})
    assert reply.status == 200, reply.body


async def faults(server: Harness) -> dict[str, tuple[float, ...]]:
    """Return the values of `KINDS` by poller."""
    found = {
        (dict(labels)["poller"], dict(labels)["kind"]): count
        for (name, labels), count in (await samples(server)).items()
        if name == "raftcoord_poller_faults"
    }
    return {poller: tuple(found[poller, kind] for kind in KINDS) for poller, _ in found}


@in_loop
async def test_faults_are_summed_by_poller_until_the_workers_recover_or_leave() -> None:
    odd = 'a"} 1\\n<b>订单'
    async with served() as server:
        for member, status in zip("abcd", (FAILING, FAILING, UNLISTED, HEALTHY), strict=True):
            await publish(server, "tenants", member, status)
        await publish(server, odd, "a", UNLISTED)
        await publish(server, "healthy", "a", HEALTHY)
        await server.request("PUT", "/v1/rings/cache/members/a", {})
        assert await faults(server) == {"": NONE, "tenants": (6, 2, 1), odd: (0, 0, 1)}
        await publish(server, odd, "a", HEALTHY)
        await server.request("DELETE", "/v1/rings/tenants/members/a")
        assert await faults(server) == {"": NONE, "tenants": (3, 1, 1)}


async def start_worker(server: Harness, ring: str, **meta: Any) -> str:
    """Add a member to a poller's ring, and return the path of its session."""
    await server.put(f"/v1/rings/{ring}", {"partitions": 256, "handoff": True})
    session = (await server.post("/v1/sessions", {"ttl": 600})).json()["id"]
    await server.put(f"/v1/rings/{ring}/members/{session}", {"session": session, "meta": meta})
    return f"/v1/sessions/{session}"


async def unattended(server: Harness) -> tuple[dict[str, float], list[str]]:
    """Return the gauge by poller, and the warnings about pollers."""
    gauge = {
        dict(labels)["poller"]: count
        for (name, labels), count in (await samples(server)).items()
        if name == "raftcoord_pollers_unattended"
    }
    cluster = (await server.get("/v1/cluster")).json()
    assert cluster["problems"] == []
    return gauge, [text for text in cluster["warnings"] if "poller" in text]


@in_loop
async def test_poller_without_workers_is_reported_until_one_starts_or_it_is_retired(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(handoff_ages, "SLACK", 0)
    monkeypatch.setattr(metrics, "MAX_NAMED", 1)
    async with served() as server:
        clock = Clock(server)
        sessions = [
            await start_worker(server, "tenants", poller=HEALTHY),
            await start_worker(server, "cron", poller=HEALTHY, once=True),
            await start_worker(server, "no-poller", other=1),
        ]
        last = await start_worker(server, "tenants", poller=HEALTHY)
        for session in sessions:
            await server.request("DELETE", session)
        clock.now += 1_000
        assert await unattended(server) == ({"": 0}, [])
        await server.request("DELETE", last)
        clock.now += 299
        assert await unattended(server) == ({"": 0, "tenants": 1}, [])
        for number in range(20):  # the node forgets the times of most versions
            await server.put(f"/v1/rings/busy/members/m{number}", {})
        await server.request("DELETE", await start_worker(server, "zones", poller=HEALTHY))
        clock.now += 1
        gauge, (warning,) = await unattended(server)
        assert gauge == {"": 1, "tenants": 1}
        assert "without a worker: 1, such as tenants for 5" in warning
        await start_worker(server, "tenants", poller=HEALTHY)
        await server.request("DELETE", "/v1/rings/zones")
        assert await unattended(server) == ({"": 0}, [])


@in_loop
async def test_invalid_statuses_count_as_absent() -> None:
    async with served() as server:
        for number, status in enumerate([*NO_STATUS, *INVALID, FAILING]):
            await publish(server, "tenants", str(number), status)
        assert await faults(server) == {"": NONE, "tenants": (3, 1, 0)}


@in_loop
async def test_pollers_beyond_the_limit_are_summed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pollers, "MAX_NAMED", 2)
    monkeypatch.setattr(pollers, "MEMBERS_PER_STEP", 3)
    async with served() as server:
        for member in "xy":
            for ring in "edbca":
                await publish(server, ring, member, FAILING)
        assert await faults(server) == {"": (18, 6, 0), "a": (6, 2, 0), "b": (6, 2, 0)}


@in_loop
async def test_poller_is_named_only_to_a_caller_that_may_read_its_ring() -> None:
    async with served() as server:
        for ring in ("shop/tenants", "secret"):
            await publish(server, ring, "a", FAILING)
        clock = Clock(server)
        await server.request("DELETE", await start_worker(server, "secret-idle", poller=HEALTHY))
        clock.now += 300
        begun = await server.post("/v1/access:begin", {"identity": "admin"})
        admin = {"Authorization": f"Bearer {begun.json()['credential']}"}
        rules = [
            {"verb": "read", "kind": "cluster"},
            {"verb": "read", "kind": "rings", "prefix": "shop/"},
        ]
        await server.request("PUT", "/v1/roles/monitor", {"rules": rules}, admin)
        await server.request("PUT", "/v1/identities/monitor", {"roles": ["monitor"]}, admin)
        made = await server.request("POST", "/v1/identities/monitor/credentials", {}, admin)
        monitor = {"Authorization": f"Bearer {made.json()['credential']}"}
        text = (await server.get("/metrics", monitor)).body
        assert b"secret" not in text
        assert b'raftcoord_pollers_unattended{poller=""} 1.0' in text
        cluster = (await server.get("/v1/cluster", monitor)).body
        assert b"pollers-unattended" in cluster
        assert b"secret-idle" not in cluster
        anonymous = await metrics.render(server.context)
    assert b'{kind="failing_keys",poller="shop/tenants"} 3.0' in text
    assert b'{kind="failing_keys",poller=""} 3.0' in text
    assert b'{kind="failing_keys",poller=""} 6.0' in anonymous


@in_loop
async def test_large_scan_pauses_and_is_reused_and_only_scrapes_start_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scan, steps = pollers._scan, []

    def counted(machine: Any) -> Incremental[Any]:
        steps.append(len(list(scan(machine))))
        return scan(machine)

    monkeypatch.setattr(pollers, "_scan", counted)
    monkeypatch.setattr(pollers, "MEMBERS_PER_STEP", 2)
    monkeypatch.setattr(pollers, "ROWS_PER_SECOND", 0.01)
    async with served() as server:
        for member in "abcdef":
            await publish(server, "tenants", member, FAILING)
        assert (await server.get("/v1/cluster")).json()["problems"] == []
        assert steps == []
        scans = [
            pollers.poller_faults(server.machine, server.context.pacer, bool) for _ in range(3)
        ]
        await asyncio.gather(*scans)
        assert await faults(server) == {"": NONE, "tenants": (18, 6, 0)}
    assert steps == [3]
