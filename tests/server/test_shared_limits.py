"""While one identity holds all that it can get of a shared limit, another one is still served."""

import re
from contextlib import AsyncExitStack

import pytest

from tests.console.test_texts import SCRIPTS
from tests.server.handling.test_access import ApiClient, identity
from tests.server.harness import in_loop, served
from tests.server.node_limits import NODE_LIMITS
from tests.server.shared_limits import SharedLimit, Team
from tests.server.state_limits import STATE_LIMITS

CONSOLE_PATTERNS = re.findall(r'\[\s*"[\w-]+",\s*/\^(.+)\$/', SCRIPTS["pages/health.js"])


async def problems(caller: ApiClient) -> list[str]:
    return (await caller("GET", "/v1/cluster")).json()["problems"]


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

        naming = [text for text in await problems(admin) if text.startswith("identity ")]
        assert any(limit.named in text for text in naming) if limit.named else not naming, naming
        for text in naming:
            (match,) = filter(None, (re.fullmatch(it, text) for it in CONSOLE_PATTERNS))
            assert match[1] == "greedy"
        assert not any("identity greedy" in text for text in await problems(modest.call))
