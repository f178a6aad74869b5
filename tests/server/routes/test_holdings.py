"""/v1/sessions/{id}/holdings."""

import asyncio

from raftcoord.commands import CommitKeys, PutKey
from tests.server.handling.access_helpers import ApiClient, identity, locked_down
from tests.server.harness import in_loop, served, until

HOLDINGS = "/v1/sessions/1/holdings"
LISTS = ("locks", "elections", "waits", "members", "former_members", "transactions", "keys")
NOTHING = {**{field: [] for field in LISTS}, "hidden": 0}
MINE = {"owner": "w", "session": 1}


async def hold_one_of_each(client: ApiClient, name: str) -> None:
    for method, path, body in (
        ("POST", f"locks/{name}/acquire", MINE),
        ("POST", f"elections/{name}/campaign", MINE),
        ("PUT", f"rings/{name}/members/m", {"session": 1}),
        ("POST", "transactions", {"participants": ["p"], "timeout": 60, "session": 1}),
        ("PUT", f"keys/{name}", {"value": 1, "session": 1}),
    ):
        assert (await client(method, f"/v1/{path}", body)).status == 200


@in_loop
async def test_each_kind_is_listed_as_far_as_the_caller_may_read_it() -> None:
    async with locked_down() as (_, admin):
        await admin("POST", "/v1/sessions", {"ttl": 60})
        await hold_one_of_each(admin, "a")
        await hold_one_of_each(admin, "b")
        everything = (await admin("GET", HOLDINGS)).json()
        assert (everything["transactions"], everything["hidden"]) == ([1, 2], 0)

        rules = [f"read {kind} a" for kind in ("locks", "elections", "rings", "keys")]
        reader = await identity(admin, "reader", "read sessions", *rules)
        assert (await reader("GET", HOLDINGS)).json() == {
            **NOTHING,
            "locks": [{"name": "a", "token": 1, "owner": "w"}],
            "elections": [{"name": "a", "token": 2, "owner": "w"}],
            "members": [{"ring": "a", "id": "m"}],
            "keys": ["a"],
            "hidden": 6,
        }


@in_loop
async def test_a_wait_for_several_locks_is_listed_for_each() -> None:
    async with locked_down() as (server, admin):
        await admin("POST", "/v1/sessions", {"ttl": 60})
        await admin.acquire("a")
        await admin("POST", "/v1/elections/e/campaign", {"owner": "other", "ttl": 60})
        waits = []
        for path, more in (("locks:acquire", {"names": ["a", "b"]}), ("elections/e/campaign", {})):
            before, body = server.node.applied, {**MINE, "wait": 60, **more}
            waits.append(asyncio.create_task(admin("POST", f"/v1/{path}", body)))
            await until(lambda before=before: server.node.applied > before)
        assert (await admin("GET", HOLDINGS)).json()["waits"] == [
            {"kind": "locks", "name": "a", "owner": "w"},
            {"kind": "locks", "name": "b", "owner": "w"},
            {"kind": "elections", "name": "e", "owner": "w"},
        ]
        reader = await identity(admin, "reader", "read sessions", "read locks b")
        seen = (await reader("GET", HOLDINGS)).json()
        assert ([wait["name"] for wait in seen["waits"]], seen["hidden"]) == (["b"], 2)

        await admin("DELETE", "/v1/sessions/1")
        await asyncio.gather(*waits)
        assert (await admin("GET", HOLDINGS)).json()["type"] == "unknown-session"


@in_loop
async def test_a_member_that_has_left_is_listed_while_it_owes_a_handoff() -> None:
    async with locked_down() as (_, admin):
        await admin("POST", "/v1/sessions", {"ttl": 60})
        await admin("PUT", "/v1/rings/r", {"handoff": True, "virtual_nodes": 4})
        await admin("PUT", "/v1/rings/r/members/m", {"session": 1})
        version = (await admin("DELETE", "/v1/rings/r/members/m")).json()["version"]
        owing = {**NOTHING, "former_members": [{"ring": "r", "id": "m"}]}
        assert (await admin("GET", HOLDINGS)).json() == owing
        reader = await identity(admin, "reader", "read sessions")
        assert (await reader("GET", HOLDINGS)).json() == {**NOTHING, "hidden": 1}

        await admin("POST", "/v1/rings/r/members/m/ack", {"version": version, "session": 1})
        assert (await admin("GET", HOLDINGS)).json() == NOTHING


@in_loop
async def test_ended_grants_are_left_out_and_binary_keys_are_counted() -> None:
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 60})
        await server.acquire("delayed", "w", session=1, ttl=1, delay=30)
        await server.gateway.submit(CommitKeys((PutKey(b"\xff", b"", False, 1),)))
        server.node.advance(2_000)
        assert (await server.get(HOLDINGS)).json() == {**NOTHING, "hidden": 1}
