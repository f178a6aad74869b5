"""The responses that find sick runs and workers match /openapi.json, which `served` checks."""

from tests.server.harness import in_loop, served


@in_loop
async def test_program_with_a_failing_run_and_a_poller_is_listed() -> None:
    async with served() as server:
        session = (await server.post("/v1/sessions", {"ttl": 60})).json()["id"]
        begin = {"participants": ["a"], "timeout": 60, "ask": "in_order", "key": "steps/order/1"}
        number = (await server.post("/v1/runs", begin)).json()["id"]
        await server.post(f"/v1/transactions/{number}/failures", {"participant": "a", "error": "x"})
        holder = {"prefix": "steps/order/", "session": session, "owner": "w", "id": number}
        await server.post("/v1/runs:claim", holder)
        member = {"session": session, "meta": {"poller": {"keys": "many"}}}
        await server.put("/v1/rings/tenants/members/w", member)
        (worker,) = (await server.get("/v1/workers")).json()["workers"]
        assert (worker["id"], worker["host"], worker["version"]) == (session, None, None)
        assert (worker["runs"][0]["id"], worker["pollers"][0]["keys"]) == (number, 0)
        (run,) = (await server.get("/v1/transactions?problem=any")).json()["transactions"]
        assert run["problems"] == ["failing"]
        assert "problems" not in (await server.get("/v1/transactions")).json()["transactions"][0]
