"""Retry of a batch in which a command has timed out, or a wait has ended."""

import pytest

from raftcoord.commands import AcquireLock
from raftcoord.errors import NoLeader, OutcomeUnknown
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult
from tests.server.harness import in_loop, served, until


@pytest.mark.parametrize("unsure", [False, True])
@in_loop
async def test_command_reported_as_not_executed_is_left_out_of_the_retry(unsure: bool) -> None:
    async with served() as server:
        server.node.has_leader = False
        outcomes: list[CommandOutcome] = []
        early, late = (
            server.gateway.submissions.prepare(
                AcquireLock(name, "w", ttl=9_000), outcomes.append, 60
            )
            for name in ("early", "late")
        )
        server.gateway.submissions.send(early)
        server.gateway.submissions.send(late)
        await until(lambda: early.entry is not None and not early.entry.in_flight)
        entry = early.entry
        assert late.entry is entry
        entry.unsure = unsure
        early.time_out()
        server.node.has_leader = True
        await until(lambda: len(outcomes) == 2)
        assert isinstance(outcomes[0], OutcomeUnknown if unsure else NoLeader)
        assert isinstance(outcomes[1], CommandResult)
        assert outcomes[1].reply.name == "late"
        # A batch that may have been executed must be retried unchanged, to be deduplicated.
        assert (late.entry is entry) == unsure
        assert (server.machine.locks.table.get("early") is not None) == unsure


@in_loop
async def test_a_retried_wait_reports_a_revision_that_includes_its_grant():
    async with served() as server:
        await server.acquire("a", "w1", ttl=1)

        def expire_during_a_snapshot(revision, applied):
            server.node.on_applied = lambda *_: None
            server.node.advance(1_000)
            granted_at.append(server.machine.revision)

        granted_at = []
        server.node.on_applied = expire_during_a_snapshot
        server.node.faults.append("answer-lost")
        response = await server.acquire("a", "w2", wait=60)
        assert response.json()["token"] == 2
        assert int(response.headers["raftcoord-revision"]) >= granted_at[0]
