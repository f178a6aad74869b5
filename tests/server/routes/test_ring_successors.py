"""`if_session` on the routes of ring members."""

import pytest

from raftcoord.commands import LEVELS, JoinRing, LeaveRing
from tests.server.harness import in_loop, served

MEMBER = "/v1/rings/r/members/a"


@in_loop
async def test_a_replaced_member_cannot_change_its_successor() -> None:
    async with served() as server:
        old, new = [(await server.post("/v1/sessions", {"ttl": 60})).json()["id"] for _ in "ab"]
        await server.put(MEMBER, {"session": old})
        await server.put(MEMBER, {"session": new})

        updated = await server.put(f"{MEMBER}?if_session={old}", {"session": old, "weight": 2})
        assert updated.json()["type"] == "unknown-member"
        left = await server.delete(f"{MEMBER}?if_session={old}")
        assert left.json() == {"name": "r", "version": 2, "changed": False}

        updated = await server.put(f"{MEMBER}?if_session={new}", {"session": new, "weight": 2})
        assert updated.json()["changed"]
        assert (await server.delete(f"{MEMBER}?if_session={new}")).json()["changed"]


@in_loop
async def test_an_update_does_not_bring_back_a_removed_member() -> None:
    async with served() as server:
        session = (await server.post("/v1/sessions", {"ttl": 60})).json()["id"]
        await server.put(MEMBER, {"session": session})
        await server.delete(MEMBER)
        updated = await server.put(f"{MEMBER}?if_session={session}", {"session": session})
        assert updated.json()["type"] == "unknown-member"


@pytest.mark.parametrize("kind", [JoinRing, LeaveRing])
def test_the_condition_needs_level_4(kind: type[JoinRing | LeaveRing]) -> None:
    command = kind("r", "a", if_session=1)
    assert LEVELS.since(command, LEVELS.version(command, 3)) == 4
