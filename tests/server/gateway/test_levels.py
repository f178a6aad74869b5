"""Requests that need a higher feature level than the cluster has."""

import asyncio
from unittest.mock import Mock

import pytest

from raftcoord.commands import BATCHED, LEVELS, BeginTransaction, OpenSession, level_of
from raftcoord.consensus.raft.pending import TOO_NEW, Done, refused
from raftcoord.errors import NoLeader, UpgradeUnfinished
from raftcoord.server.gateway import first_level
from raftcoord.server.gateway.gateway import SUBMIT_TIMEOUT
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.operations.leader.duties import features, founding_payload
from tests.server.harness import TIMEOUT, Harness, Reply, in_loop, raise_level, served, until

SAGA = {"participants": ["a"], "ask": "in_order", "timeout": 60}
PARENT = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Return a server that rejects entries above its level, as a leader does."""
    server = Harness(level=1)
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
        server.node.append(features(LEVELS).raising(BATCHED))
        commands = (OpenSession(5_000), BeginTransaction(("a",), 5_000, ask="in_order"))
        sent = map(server.gateway.submit, commands)
        outcomes = await asyncio.gather(*sent, return_exceptions=True)
        assert list(map(type, outcomes)) == [CommandResult, UpgradeUnfinished]


def begin_traced(server: Harness, **fields: object) -> asyncio.Task[Reply]:
    server.allow("http://a/")
    body = SAGA | {"callbacks": {"a": "http://a/"}} | fields
    return asyncio.create_task(server.request("POST", "/v1/transactions", body, PARENT))


@in_loop
async def test_the_first_commands_wait_for_the_level_of_a_new_cluster(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(first_level, "MAX_WAIT", TIMEOUT)
    async with served(server=server):
        monkeypatch.setattr(
            server.gateway.first_level, "wait", wait := Mock(wraps=server.gateway.first_level.wait)
        )
        begun = begin_traced(server, ask=None)  # which level 1 would accept
        await until(lambda: begun.done() or wait.called)
        assert (await server.post("/v1/sessions/1/keepalive")).status == 404
        server.node.append(founding_payload(1))
        assert (server.machine.level, server.gateway.first_level.is_expected) == (BATCHED, True)
        raise_level(server)
        assert server.machine.transactions.options((await begun).json()["id"]).trace == PARENT


@in_loop
async def test_a_saga_keeps_its_trace_if_the_last_member_arrives_later(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(first_level, "MAX_WAIT", 0)
    monkeypatch.setattr("raftcoord.server.handling.submit.LEVEL_WAIT", TIMEOUT)
    async with served(server=server):
        begun = begin_traced(server)
        await until(lambda: begun.done() or server.gateway.reads.awaits_revision())
        raise_level(server)
        assert (await begun).status == 200
        assert server.machine.transactions.options(1).trace == PARENT


@in_loop
async def test_an_absent_member_delays_commands_only_after_the_first_election(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(first_level, "MAX_WAIT", 0.01)
    server.node.has_leader = False
    async with served(server=server):
        with pytest.raises(NoLeader):
            await server.gateway.first_level.wait(0.05)
        server.node.has_leader = True
        server.gateway.leader_changed()
        assert (await server.acquire("a", "w")).status == 200
        server.gateway.leader_changed()
        assert (server.machine.level, server.gateway.first_level.is_expected) == (1, False)


@in_loop
async def test_the_wait_for_the_level_counts_towards_the_timeout(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(first_level, "MAX_WAIT", TIMEOUT)
    async with served(server=server):
        level, timeouts, send = server.gateway.first_level, [], server.gateway.send
        with pytest.raises(NoLeader):  # although a leader is known
            await level.wait(0.01)
        monkeypatch.setattr(level, "wait", Mock(wraps=level.wait))
        monkeypatch.setattr(server.gateway, "send", lambda *it: timeouts.append(it[4]) or send(*it))
        pending = asyncio.create_task(server.acquire("a", "w"))
        await until(lambda: level.wait.called)
        raise_level(server)
        assert (await pending).status == 200
        assert timeouts[0] < SUBMIT_TIMEOUT


@in_loop
async def test_the_budget_cannot_be_set_below_its_level(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.handling.submit.LEVEL_WAIT", 0.01)
    async with served(server=server):
        problem = (await server.post("/v1/budget", {"memory": "2GiB"})).json()
        assert problem["type"] == "upgrade-unfinished"
        assert not (await server.get("/v1/budget")).json()["enforced"]


@in_loop
async def test_a_slot_is_not_kept_for_less_than_its_period_below_level_10(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.handling.submit.LEVEL_WAIT", 0.01)
    month, body = "/v1/once/n/2027-01", {"owner": "w"}
    async with served(server=server):
        server.node.append(features(LEVELS).raising(9))
        assert (await server.post(month, body)).json()["type"] == "upgrade-unfinished"
        assert (await server.post(month, body | {"retention": 30 * 86_400})).status == 200
        assert (await server.post("/v1/once/n/2027-W05", body)).json()["retention"] == 8 * 86_400
