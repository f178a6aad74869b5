"""Requests that need a higher feature level than the cluster has."""

import asyncio

import pytest

from raftcoord.commands import LEVELS, ClaimSlot, OpenSession, level_of
from raftcoord.consensus.raft.pending import TOO_NEW, Done, refused
from raftcoord.errors import UpgradeUnfinished
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.shared.saga_hooks import GATE
from tests.server.harness import TIMEOUT, Harness, in_loop, raise_level, served, until

PARENT = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Return a server that rejects entries above its level, as a leader does."""
    server = Harness(level=LEVELS.lowest_served)
    process = server.node._process

    def checked(payload: bytes, done: Done) -> None:
        if level_of(payload) > server.machine.level:
            done(refused(TOO_NEW, server.machine.level))
        else:
            process(payload, done)

    monkeypatch.setattr(server.node, "_process", checked)
    return server


@in_loop
async def test_a_command_that_is_too_new_does_not_fail_its_batch(server: Harness) -> None:
    async with served(server=server):
        commands = (OpenSession(5_000), ClaimSlot("n", "a", "w", retention=90 * 86_400_000))
        sent = map(server.gateway.submit, commands)
        outcomes = await asyncio.gather(*sent, return_exceptions=True)
        assert list(map(type, outcomes)) == [CommandResult, UpgradeUnfinished]


@in_loop
async def test_a_slot_is_not_kept_for_less_than_its_period_below_level_10(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.handling.submit.LEVEL_WAIT", 0.01)
    month, body = "/v1/once/n/2027-01", {"owner": "w"}
    async with served(server=server):
        assert (await server.post(month, body)).json()["type"] == "upgrade-unfinished"
        assert (await server.post(month, body | {"retention": 30 * 86_400})).status == 200
        assert (await server.post("/v1/once/n/2027-W05", body)).json()["retention"] == 8 * 86_400


@in_loop
async def test_a_request_waits_for_a_level_that_is_about_to_rise(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.handling.submit.LEVEL_WAIT", TIMEOUT)
    async with served(server=server):
        claimed = asyncio.create_task(server.post("/v1/once/n/2027-01", {"owner": "w"}))
        await until(lambda: claimed.done() or server.gateway.reads.awaits_revision())
        raise_level(server)
        assert (await claimed).status == 200


@in_loop
async def test_a_node_that_catches_up_sends_commands_for_the_level_that_serves() -> None:
    async with served(level=1) as server:
        server.allow("http://a/")
        server.node.hold()
        body = {"participants": ["a"], "callbacks": {"a": "http://a/"}, "timeout": 60}
        begun = asyncio.create_task(server.request("POST", "/v1/transactions", body, PARENT))
        await until(lambda: server.node.held)
        raise_level(server)
        server.node.resume()
        assert server.machine.transactions.options((await begun).json()["id"]).trace == PARENT
        assert level_of(server.node.entries[-1]) == LEVELS.lowest_served


@in_loop
async def test_upgrade_rejects_pauses_and_gates_but_no_claim(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.handling.submit.LEVEL_WAIT", 0.01)
    run = {"participants": ["a"], "timeout": 60, "ask": "in_order", "key": "steps/s/1"}
    pause = {"participant": "a", "error": "", "pause": 1}
    async with served(server=server):
        gated = await server.post("/v1/runs", run | {"participants": ["a", GATE]})
        await server.post("/v1/runs", run)
        paused = await server.post("/v1/transactions/1/failures", pause)
        assert gated.json()["type"] == paused.json()["type"] == "upgrade-unfinished"
        session = (await server.post("/v1/sessions", {"ttl": 60})).json()["id"]
        claim = {"prefix": "steps/s/", "session": session, "owner": "w", "steps": [GATE], "id": 1}
        assert (await server.post("/v1/runs:claim", claim)).json()["run"]


@in_loop
async def test_run_with_a_gate_stays_queued_if_the_level_rises_meanwhile(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def rise(*_: object) -> bool:
        raise_level(server)
        return True

    monkeypatch.setattr("raftcoord.server.handling.submit._level_rises", rise)
    run = {"participants": ["a", GATE], "timeout": 60, "ask": "in_order", "key": "steps/s/1"}
    async with served(server=server):
        await server.post("/v1/runs", run | {"queued": True})
        assert server.machine.transactions.table[1].is_queued
