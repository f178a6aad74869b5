"""/v1/transactions."""

import asyncio
from typing import Any

from tests.memory import kept_entries
from tests.server.harness import Harness, in_loop, served, until


async def begin(server: Harness, **fields: Any) -> int:
    body = {"participants": ["db", "mail"], "timeout": 30, **fields}
    reply = await server.post("/v1/transactions", body)
    assert reply.status == 200, reply.body
    return int(reply.json()["id"])


@in_loop
async def test_a_transaction_commits_on_request_after_all_votes() -> None:
    async with served() as server:
        number = await begin(server, meta={"order": 42})
        path = f"/v1/transactions/{number}"
        missing = await server.post(f"{path}/commit")
        assert (missing.status, missing.json()["type"]) == (409, "votes-missing")
        assert missing.json()["missing"] == ["db", "mail"]
        voted = await server.post(f"{path}/votes", {"participant": "db", "vote": "commit"})
        assert voted.json() == {"id": number, "state": "open", "decision": None}
        await server.post(f"{path}/votes", {"votes": {"mail": "commit"}})
        for _ in range(2):
            committed = await server.post(f"{path}/commit", {})
            assert committed.json() == {"id": number, "state": "committed", "decision": "commit"}
        contrary = await server.post(f"{path}/rollback")
        assert (contrary.status, contrary.json()["type"]) == (409, "transaction-decided")
        assert contrary.json()["state"] == "committed"
        view = (await server.get(path)).json()
        assert view["participants"]["db"] == {"vote": "commit", "acked": False}
        assert (view["decision"], view["meta"], view["decide"]) == (
            "commit",
            {"order": 42},
            "on_request",
        )
        for participant in ("db", "mail"):
            await server.post(f"{path}/acks", {"participant": participant})
        assert (await server.get(path)).json()["state"] == "finished"


@in_loop
async def test_a_vote_to_abort_decides() -> None:
    async with served() as server:
        number = await begin(server)
        path = f"/v1/transactions/{number}"
        voted = await server.post(f"{path}/votes", {"participant": "db", "vote": "abort"})
        assert voted.json() == {
            "id": number,
            "state": "aborted",
            "decision": "abort",
            "reason": "vote",
        }
        assert (await server.post(f"{path}/rollback")).status == 200


@in_loop
async def test_a_decision_is_waited_for() -> None:
    async with served() as server:
        number = await begin(server, decide="auto")
        path = f"/v1/transactions/{number}"
        waiting = asyncio.create_task(server.get(f"{path}?wait=30"))
        await until(lambda: len(server.gateway.decisions) > 0)
        await server.post(f"{path}/votes", {"votes": {"db": "commit", "mail": "commit"}})
        reply = await waiting
        assert reply.json()["decision"] == "commit"
        assert reply.headers["raftcoord-revision"] == "2"
        assert kept_entries(server.gateway.decisions) == 0


@in_loop
async def test_a_wait_for_a_decision_sees_the_timeout_of_the_transaction() -> None:
    async with served() as server:
        number = await begin(server, timeout=5)
        waiting = asyncio.create_task(server.get(f"/v1/transactions/{number}?wait=30"))
        await until(lambda: len(server.gateway.decisions) > 0)
        server.node.advance(5_000)
        assert (await waiting).json()["reason"] == "timeout"


@in_loop
async def test_a_wait_for_a_decision_ends_without_one() -> None:
    async with served() as server:
        number = await begin(server)
        reply = await server.get(f"/v1/transactions/{number}?wait=0.02")
        assert (reply.status, reply.json()["state"]) == (200, "open")
        assert kept_entries(server.gateway.decisions) == 0


@in_loop
async def test_waits_for_decisions_are_bounded() -> None:
    async with served(max_waiting=2) as server:
        path = f"/v1/transactions/{await begin(server)}"
        waiting = [asyncio.create_task(server.get(f"{path}?wait=30")) for _ in range(2)]
        await until(lambda: len(server.gateway.decisions) == 2)
        rejected = await server.get(f"{path}?wait=30")
        assert (rejected.status, rejected.json()["type"]) == (503, "overloaded")
        assert (await server.get(path)).status == 200
        await server.post(f"{path}/rollback")
        assert [(await read).json()["decision"] for read in waiting] == ["abort", "abort"]
        assert len(server.gateway.decisions) == 0


@in_loop
async def test_an_unknown_transaction_is_never_answered_from_an_old_state() -> None:
    async with served() as server:
        before = server.node.barriers
        reply = await server.get("/v1/transactions/9?consistency=stale")
        assert (reply.status, reply.json()["type"]) == (404, "unknown-transaction")
        assert server.node.barriers > before
        server.node.has_leader = False
        waiting = asyncio.create_task(server.get("/v1/transactions/9?consistency=stale"))
        await until(lambda: bool(server.gateway.reads._parked))
        assert not waiting.done()
        server.node.has_leader = True
        server.gateway.leader_changed()
        assert (await waiting).status == 404


@in_loop
async def test_an_unknown_transaction_waits_for_one_barrier() -> None:
    async with served() as server:
        before = server.node.barriers
        assert (await server.get("/v1/transactions/9")).status == 404
        assert server.node.barriers == before + 1


@in_loop
async def test_transactions_are_listed_by_state() -> None:
    async with served() as server:
        for _ in range(4):
            await begin(server)
        await server.post("/v1/transactions/2/rollback")
        opened = (await server.get("/v1/transactions?state=open&limit=2")).json()
        assert [item["id"] for item in opened["transactions"]] == [1, 3]
        rest = (await server.get(f"/v1/transactions?state=open&after={opened['next']}")).json()
        assert ([item["id"] for item in rest["transactions"]], rest["next"]) == ([4], None)
        aborted = (await server.get("/v1/transactions?state=aborted")).json()
        assert [item["id"] for item in aborted["transactions"]] == [2]


@in_loop
async def test_one_request_begins_votes_and_decides() -> None:
    async with served() as server:
        body = {"participants": ["db"], "timeout": 5, "decide": "auto", "votes": {"db": "commit"}}
        begun = await server.post("/v1/transactions", body)
        assert begun.json() == {"id": 1, "state": "committed", "decision": "commit"}
        stranger = await server.post("/v1/transactions", {**body, "votes": {"mail": "commit"}})
        assert (stranger.status, stranger.json()["type"]) == (422, "unknown-participant")
        assert stranger.json()["participant"] == "mail"


@in_loop
async def test_a_transaction_is_forgotten_after_its_retention() -> None:
    async with served() as server:
        number = await begin(server, votes={"db": "abort"}, retention=2)
        path = f"/v1/transactions/{number}"
        assert (await server.get(path)).json()["decision"] == "abort"
        server.node.advance(2_000)
        late = await server.get(path)
        assert (late.status, late.json()["type"]) == (410, "forgotten")
        unknown = await server.get(f"/v1/transactions/{number + 1}")
        assert (unknown.status, unknown.json()["type"]) == (404, "unknown-transaction")


@in_loop
async def test_forgetting_a_commit_keeps_its_decision() -> None:
    async with served() as server:
        number = await begin(server, decide="auto", votes={"db": "commit", "mail": "commit"})
        path = f"/v1/transactions/{number}"
        wrong = await server.post(f"{path}/acks", {"participant": "db", "decision": "abort"})
        assert (wrong.status, wrong.json()["type"]) == (409, "transaction-decided")
        known = {"id": number, "state": "finished", "decision": "commit", "reason": "forgotten"}
        assert (await server.post(f"{path}/forget")).json() == known
        assert (await server.get(path)).json() == {**known, "participants": {}, "decide": "auto"}


@in_loop
async def test_a_commit_with_a_failed_guard_is_an_error() -> None:
    async with served() as server:
        owner = {"owner": "w", "ttl": 30}
        token = (await server.post("/v1/locks/l/acquire", owner)).json()["token"]
        guard = {"lock": "l", "token": token}
        number = await begin(server, votes={"db": "commit", "mail": "commit"}, guards=[guard])
        path = f"/v1/transactions/{number}"
        assert (await server.get(path)).json()["guards"] == [guard]
        await server.post("/v1/locks/l/release", {"owner": "w", "token": token})
        for _ in range(2):
            rejected = await server.post(f"{path}/commit")
            assert (rejected.status, rejected.json()["type"]) == (409, "transaction-decided")
            assert (rejected.json()["reason"], rejected.json()["guard"]) == ("guard", guard)
        assert (await server.get(path)).json()["guard"] == guard
        late = await server.post(
            "/v1/transactions", {"participants": ["db"], "timeout": 5, "guards": [guard]}
        )
        assert (late.status, late.json()["type"]) == (409, "guard-failed")
        assert (late.json()["guard"], late.json()["present"]) == (guard, {"holders": []})


@in_loop
async def test_a_transaction_is_found_by_its_callers_key() -> None:
    async with served() as server:
        number = await begin(server, key="order/42")
        taken = await server.post(
            "/v1/transactions", {"participants": ["db"], "timeout": 5, "key": "order/42"}
        )
        assert (taken.status, taken.json()["type"]) == (409, "transaction-exists")
        assert taken.json()["id"] == number
        (found,) = (await server.get("/v1/transactions?key=order%2F42")).json()["transactions"]
        assert (found["id"], found["key"]) == (number, "order/42")
        assert (await server.get("/v1/transactions?key=x")).json()["transactions"] == []


@in_loop
async def test_errors_include_the_limit() -> None:
    async with served() as server:
        server.allow("http://r/")
        for fields, limit in (
            ({"participants": [f"p{number}" for number in range(65)]}, 64),
            ({"timeout": 86_401}, 86_400),
            ({"retention": 2_592_001}, 2_592_000),
            ({"guards": [{"session": 1}] * 65}, 64),
            ({"guards": [{"ring": "r", "key": "k" * 1_025, "member": "m"}]}, 1_024),
            ({"callbacks": {"db": f"http://r/{'a' * 1_016}"}}, 1_024),
        ):
            body = {"participants": ["db"], "timeout": 5, **fields}
            rejected = await server.post("/v1/transactions", body)
            (field,) = fields
            problem = rejected.json()
            assert (rejected.status, problem["type"]) == (400, "malformed")
            assert (problem["field"], problem["limit"]) == (field, limit)
