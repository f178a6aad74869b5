"""Retry of a batch in which one command has already timed out."""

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
