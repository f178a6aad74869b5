"""Requests that need a higher feature level than the cluster has."""

import asyncio

import pytest

from raftcoord.commands import BATCHED, LEVELS, BeginTransaction, OpenSession, level_of
from raftcoord.consensus.raft.pending import TOO_NEW, Done, refused
from raftcoord.errors import UpgradeUnfinished
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.operations.leader_duties import features
from tests.server.harness import Harness, in_loop, raise_level, served, until

SAGA = {"participants": ["a"], "ask": "in_order", "timeout": 60}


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


@in_loop
async def test_a_request_waits_for_the_level_of_a_new_cluster(server: Harness) -> None:
    async with served(server=server):
        begun = asyncio.create_task(server.post("/v1/transactions", SAGA))
        await until(lambda: begun.done() or server.gateway.reads.awaits_revision())
        raise_level(server)
        assert (await begun).status == 200


@in_loop
async def test_the_budget_cannot_be_set_below_its_level(
    server: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.context.LEVEL_WAIT", 0.01)
    async with served(server=server):
        problem = (await server.post("/v1/budget", {"memory": "2GiB"})).json()
        assert problem["type"] == "upgrade-unfinished"
        assert not (await server.get("/v1/budget")).json()["enforced"]
