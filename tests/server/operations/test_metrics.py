"""/metrics, and the dashboard and alerts in docs/monitoring that use it."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest

from raftcoord.commands import BeginTransaction, KeyBounds
from raftcoord.server.gateway.transaction_ages import SLACK, TransactionAges
from raftcoord.server.operations.health import backlog
from raftcoord.server.operations.telemetry import metrics
from tests.machine.helpers import Driver
from tests.memory import kept_entries
from tests.server.harness import in_loop, served, until
from tests.server.operations.helpers import samples, value
from tests.server.operations.stuck_sagas import UNDOING, stuck_sagas

PAGES = Path(__file__).parents[3] / "docs"
OWN = re.compile(r"\b(?:raftcoord|process)_\w+\b")


@in_loop
async def test_requests_are_counted_by_route_and_status_however_they_come() -> None:
    async with served() as server:
        for owner in "ab":
            await server.acquire("x", owner)  # the second is rejected
        headers = {"Idempotency-Key": "k"}
        await server.request("POST", "/v1/locks/y/acquire", {"owner": "a", "ttl": 9}, headers)
        await server.get("/nowhere")
        found = await samples(server)
    place = {"method": "POST", "route": "/v1/locks/{name}/acquire"}
    assert value(found, "raftcoord_request_seconds_count", **place, status="200") == 2
    assert value(found, "raftcoord_request_seconds_count", **place, status="409") == 1
    assert 0 < value(found, "raftcoord_request_seconds_sum", **place, status="200") < 10
    assert value(found, "raftcoord_request_seconds_bucket", **place, status="200", le="30.0") == 2
    nowhere = {"method": "", "route": "", "status": "404"}
    assert value(found, "raftcoord_request_seconds_count", **nowhere) == 1


@in_loop
async def test_the_state_is_counted() -> None:
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 10})
        await server.acquire("x", "a")
        for _ in range(2):
            await server.post("/v1/transactions", {"participants": ["db"], "timeout": 9})
        await server.post("/v1/transactions/1/rollback")
        found = await samples(server)
    assert value(found, "raftcoord_sessions") == 1
    assert value(found, "raftcoord_locks") == 1
    assert value(found, "raftcoord_transactions", state="open") == 1
    assert value(found, "raftcoord_transactions", state="over") == 1
    assert value(found, "raftcoord_is_leader") == 1
    assert value(found, "raftcoord_member_connected", member="n2") == 1
    assert value(found, "process_cpu_seconds_total") > 0


@in_loop
async def test_keys_and_their_history_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 4)
    async with served() as server:
        for key in "abcaba":
            put = {"op": "put", "key": key, "value": 1}
            await server.post("/v1/keys:commit", {"operations": [put]})
        found = await samples(server)
    assert value(found, "raftcoord_keys") == 3
    assert value(found, "raftcoord_keys_version") == 7
    retained = value(found, "raftcoord_keys_history_changes")
    assert 0 < retained <= 4
    assert value(found, "raftcoord_keys_oldest_version") == 7 - retained


@in_loop
async def test_leadership_and_concurrency_limits_are_exported() -> None:
    async with served() as server:
        found = await samples(server)
    assert value(found, "raftcoord_is_leader") == 1
    for what, limit in (("commands", 8_192), ("reads", 16_384)):
        assert value(found, "raftcoord_concurrency_limit", what=what) == limit


@in_loop
async def test_waiting_acquires_are_counted() -> None:
    async with served() as server:
        await server.acquire("x", "a")
        connection = await server.connect()
        connection.send("POST", "/v1/locks/x/acquire", {"owner": "b", "ttl": 9, "wait": 60})
        await until(lambda: len(server.gateway.acquires) == 1)
        assert value(await samples(server), "raftcoord_waiting", queue="acquires") == 1
        connection.close()


@in_loop
async def test_the_manual_dashboard_and_alerts_use_existing_metrics() -> None:
    async with served() as server:
        await server.get("/livez")
        names = {name for name, _ in await samples(server)}
    families = {re.sub("_(bucket|count|sum)$", "", name) for name in names}
    files = {
        name: (PAGES / "monitoring" / name).read_text() for name in ("grafana.json", "alerts.yml")
    }
    for name, text in files.items():
        named = set(OWN.findall(text))
        assert len(named) > 5, name
        assert named <= names, f"{name} names {named - names}"
    table = re.findall(r"^\| `(raftcoord_\w+)", (PAGES / "reference/metrics.md").read_text(), re.M)
    assert sorted(table) == sorted(name for name in families if name.startswith("raftcoord_"))
    assert not re.findall(r"\b(?:max|sum)\(", files["alerts.yml"]), "one cluster would hide another"
    panels = json.loads(files["grafana.json"])["panels"]
    assert all(target["expr"] for panel in panels for target in panel.get("targets", ()))


@in_loop
async def test_transaction_ages_are_reported_by_state() -> None:
    async with served() as server:
        begin = {"participants": ["db"], "timeout": 900}
        for _ in range(3):
            await server.post("/v1/transactions", begin)
            server.node.advance(10_000)
        found = await samples(server)
        assert value(found, "raftcoord_transaction_age_seconds", state="open") == 30
        assert value(found, "raftcoord_transaction_age_seconds", state="committed") == 0
        await server.post("/v1/transactions/1/votes", {"participant": "db", "vote": "commit"})
        await server.post("/v1/transactions/1/commit")
        server.node.advance(5_000)
        found = await samples(server)
        assert value(found, "raftcoord_transaction_age_seconds", state="open") == 25
        assert value(found, "raftcoord_transaction_age_seconds", state="committed") == 5
        await server.post("/v1/transactions/1/acks", {"participant": "db"})
        assert server.gateway.ages.longest("committed") == 0


@in_loop
async def test_stuck_sagas_are_counted_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "SCAN_BATCH", 2)
    async with served() as server:
        stuck_sagas(server)
        object.__setattr__(server.context, "callback_attempts", {("abort", "failed"): 7})
        found = await samples(server)
        scrape = asyncio.create_task(metrics.render(server.context))
        for _ in range(2):
            await asyncio.sleep(0)
        assert not scrape.done()
        await scrape
        await server.post(f"/v1/transactions/{UNDOING}/forget")
        after = await samples(server)
    for state, counts in {
        "open": [1, 1],
        "undoing": [1, 0],
        "over": [0, 1],
        "lost": [1, 1],
    }.items():
        assert [
            value(one, "raftcoord_transactions", state=state) for one in (found, after)
        ] == counts
    assert [value(one, "raftcoord_callbacks_failing") for one in (found, after)] == [2, 1]
    assert value(found, "raftcoord_transaction_age_seconds", state="undoing") > 0
    assert value(found, "raftcoord_callback_attempts_total", phase="abort", outcome="failed") == 7
    assert value(found, "raftcoord_callback_attempts_total", phase="vote", outcome="refused") == 0
    size, limit = "raftcoord_transaction_bytes", "raftcoord_transaction_limit_bytes"
    assert 0 < value(after, size) < value(found, size) < value(found, limit)


def test_ages_of_finished_transactions_are_discarded() -> None:
    driver = Driver()
    ages = TransactionAges(driver.machine, lambda: 0)
    driver.do(BeginTransaction(("db",), 900_000))
    for number in range(3 * SLACK):
        ages.record(str(number))
    assert kept_entries(ages) <= SLACK + 1
    assert ages.entered[1] == driver.machine.clock


@in_loop
async def test_the_request_histogram_is_declared_once() -> None:
    async with served() as server:
        for path in ("/livez", "/v1/status", "/metrics"):
            text = (await server.get(path)).body
    assert text.count(b"\nraftcoord_request_seconds_count{") == 2
    for line in (b"HELP", b"TYPE"):
        assert text.count(b"# %b raftcoord_request_seconds " % line) == 1


@pytest.mark.parametrize(
    ("accept", "version"),
    [
        ("*/*", "1.0.0"),
        ("text/plain; version=0.0.4", "0.0.4"),
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5", "0.0.4"),
        ("text/plain;version=1.0.0;q=0.3,text/plain;version=0.0.4;q=0.2,*/*;q=0.1", "1.0.0"),
        ("text/plain;version=1.0.0;q=0.2,text/plain;version=0.0.4;q=0.3", "0.0.4"),
    ],
)
@in_loop
async def test_the_format_has_the_version_that_the_scraper_prefers(
    accept: str, version: str
) -> None:
    async with served() as server:
        reply = await server.get("/metrics", {"Accept": accept})
        assert reply.headers["content-type"] == f"text/plain; version={version}; charset=utf-8"
