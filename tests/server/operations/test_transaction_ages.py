"""After a restart, a node reports the same stuck transactions, or warns that it may not."""

from typing import Any

import pytest

from raftcoord.commands import BeginTransaction, RollbackTransaction
from raftcoord.machine.successor import without_history
from raftcoord.server.config.sections import HealthConfig
from tests.server.harness import Harness, in_loop, served
from tests.server.operations.health_helpers import configure
from tests.server.operations.stuck_sagas import DAY, apply

MINUTE = 60_000
each_state = pytest.mark.parametrize("state", ["open", "committed", "undoing"])


def enter(server: Harness, state: str) -> None:
    """Bring a transaction into a state. Only the undoing one is tracked, and it is older."""
    if state == "open":
        apply(server, BeginTransaction(("a",), 60 * MINUTE))
    elif state == "committed":
        apply(server, BeginTransaction(("a",), MINUTE, "auto", votes={"a": "commit"}))
    else:
        apply(server, BeginTransaction(("a",), DAY, "auto", ask="in_order"))
        server.node.advance(5 * MINUTE)
        apply(server, RollbackTransaction(1))


def restart(server: Harness, *, has_notes: bool) -> None:
    """Make the node forget its notes, and continue from a snapshot."""
    server.node.append(b"")  # a snapshot has the time of its last entry
    chunks = list(server.machine.pack())
    server.gateway.ages.entered = {}
    server.machine.restore(chunks if has_notes else without_history(chunks))
    server.gateway.resync()


async def reported(server: Harness) -> dict[str, Any]:
    """Return the minutes of each problem or warning about transactions, by code and state."""
    view = (await server.get("/v1/cluster")).json()
    return {
        (one["code"], one["subject"]["state"]): one["figures"].get("seconds", 0) // 60
        for one in view["problem_records"] + view["warning_records"]
        if one["code"].startswith("transaction-")
    }


@each_state
@in_loop
async def test_age_survives_a_restart(state: str) -> None:
    async with served() as server:
        enter(server, state)
        server.node.advance(29 * MINUTE)
        restart(server, has_notes=True)
        assert await reported(server) == {}
        server.node.advance(2 * MINUTE)
        assert await reported(server) == {(f"transaction-stays-{state}", state): 31}


@each_state
@in_loop
async def test_node_without_notes_warns_until_it_knows(state: str) -> None:
    async with served() as server:
        configure(server, health=HealthConfig(max_transaction_age=600))
        enter(server, state)
        server.node.advance(11 * MINUTE)
        restart(server, has_notes=False)
        restart(server, has_notes=True)
        assert await reported(server) == {("transaction-ages-unknown", state): 0}
        server.node.advance(11 * MINUTE)
        assert await reported(server) == {(f"transaction-stays-{state}", state): 11}
        configure(server, health=HealthConfig(max_transaction_age=0))
        assert await reported(server) == {}


@in_loop
async def test_transaction_that_began_within_the_limit_causes_no_warning() -> None:
    async with served() as server:
        server.node.advance(DAY)
        enter(server, "undoing")
        restart(server, has_notes=False)
        assert await reported(server) == {}
