"""While one identity holds all that it can get of a shared limit, another one is still served."""

from contextlib import AsyncExitStack
from typing import Any

import pytest

from tests.server.handling.access_helpers import ApiClient, identity
from tests.server.harness import in_loop, served
from tests.server.node_limits import NODE_LIMITS
from tests.server.shared_limits import SharedLimit, Team
from tests.server.state_limits import STATE_LIMITS


async def problems(caller: ApiClient) -> list[dict[str, Any]]:
    return (await caller("GET", "/v1/cluster")).json()["problem_records"]


@pytest.mark.parametrize("limit", STATE_LIMITS + NODE_LIMITS, ids=lambda limit: limit.name)
@in_loop
async def test_full_share_leaves_room_and_is_reported(limit: SharedLimit) -> None:
    async with served(**limit.server) as server, AsyncExitStack() as stack:
        begun = await server.post("/v1/access:begin", {"identity": "root"})
        admin = ApiClient(server, begun.json()["credential"])

        async def team(name: str) -> Team:
            caller = await identity(admin, name, f"write * {name}-", "read cluster")
            return Team(name, caller, admin, server, stack)

        greedy, modest = await team("greedy"), await team("modest")
        await limit.fill(greedy)
        await limit.first(modest)

        shares = [one for one in await problems(admin) if one["code"].startswith("share-")]
        naming = [one["text"] for one in shares]
        assert any(limit.named in text for text in naming) if limit.named else not naming, naming
        assert all(one["subject"]["identity"] == "greedy" for one in shares)
        assert "greedy" not in str(await problems(modest.call))
