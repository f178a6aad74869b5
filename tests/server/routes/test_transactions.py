"""/v1/transactions."""

import asyncio
from typing import Any

from tests.server.harness import House, in_loop, served, until


async def begin(house: House, **fields: Any) -> int:
    body = {"participants": ["db", "mail"], "timeout": 30, **fields}
    reply = await house.post("/v1/transactions", body)
    assert reply.status == 200, reply.body
    return int(reply.json()["id"])


@in_loop
async def test_a_transaction_commits_when_all_voted_and_somebody_asks() -> None:
    async with served() as house:
        number = await begin(house, meta={"order": 42})
        path = f"/v1/transactions/{number}"
        missing = await house.post(f"{path}/commit")
        assert (missing.status, missing.json()["type"]) == (409, "votes-missing")
        assert missing.json()["missing"] == ["db", "mail"]
        voted = await house.post(f"{path}/votes", {"participant": "db", "vote": "commit"})
        assert voted.json() == {"id": number, "state": "open", "decision": None}
        await house.post(f"{path}/votes", {"votes": {"mail": "commit"}})
        for _ in range(2):
            committed = await house.post(f"{path}/commit", {})
            assert committed.json() == {"id": number, "state": "committed", "decision": "commit"}
        contrary = await house.post(f"{path}/rollback")
        assert (contrary.status, contrary.json()["type"]) == (409, "transaction-decided")
        assert contrary.json()["state"] == "committed"
        view = (await house.get(path)).json()
        assert view["participants"]["db"] == {"vote": "commit", "acked": False}
        assert (view["decision"], view["meta"], view["decide"]) == (
            "commit",
            {"order": 42},
            "on_request",
        )
        for participant in ("db", "mail"):
            await house.post(f"{path}/acks", {"participant": participant})
        assert (await house.get(path)).json()["state"] == "finished"


@in_loop
async def test_a_vote_to_abort_decides() -> None:
    async with served() as house:
        number = await begin(house)
        path = f"/v1/transactions/{number}"
        voted = await house.post(f"{path}/votes", {"participant": "db", "vote": "abort"})
        assert voted.json() == {
            "id": number,
            "state": "aborted",
            "decision": "abort",
            "reason": "vote",
        }
        assert (await house.post(f"{path}/rollback")).status == 200


@in_loop
async def test_a_decision_is_waited_for() -> None:
    async with served() as house:
        number = await begin(house, decide="auto")
        path = f"/v1/transactions/{number}"
        waiting = asyncio.create_task(house.get(f"{path}?wait=30"))
        await until(lambda: bool(house.gateway.decisions._waits))
        await house.post(f"{path}/votes", {"votes": {"db": "commit", "mail": "commit"}})
        reply = await waiting
        assert reply.json()["decision"] == "commit"
        assert reply.headers["raftcoord-revision"] == "2"
        assert not house.gateway.decisions._waits


@in_loop
async def test_a_wait_for_a_decision_sees_the_timeout_of_the_transaction() -> None:
    async with served() as house:
        number = await begin(house, timeout=5)
        waiting = asyncio.create_task(house.get(f"/v1/transactions/{number}?wait=30"))
        await until(lambda: bool(house.gateway.decisions._waits))
        house.node.advance(5_000)
        assert (await waiting).json()["reason"] == "timeout"


@in_loop
async def test_a_wait_for_a_decision_ends_without_one() -> None:
    async with served() as house:
        number = await begin(house)
        reply = await house.get(f"/v1/transactions/{number}?wait=0.02")
        assert (reply.status, reply.json()["state"]) == (200, "open")
        assert not house.gateway.decisions._waits


@in_loop
async def test_waits_for_decisions_are_bounded() -> None:
    async with served(max_waiting=2) as house:
        path = f"/v1/transactions/{await begin(house)}"
        waiting = [asyncio.create_task(house.get(f"{path}?wait=30")) for _ in range(2)]
        await until(lambda: house.gateway.decisions._waiting == 2)
        refused = await house.get(f"{path}?wait=30")
        assert (refused.status, refused.json()["type"]) == (503, "overloaded")
        assert (await house.get(path)).status == 200
        await house.post(f"{path}/rollback")
        assert [(await read).json()["decision"] for read in waiting] == ["abort", "abort"]
        assert not house.gateway.decisions._waiting


@in_loop
async def test_an_unknown_transaction_is_never_answered_from_an_old_state() -> None:
    async with served() as house:
        before = house.node.barriers
        reply = await house.get("/v1/transactions/9?consistency=stale")
        assert (reply.status, reply.json()["type"]) == (404, "unknown-transaction")
        assert house.node.barriers > before
        house.node.has_leader = False
        waiting = asyncio.create_task(house.get("/v1/transactions/9?consistency=stale"))
        await until(lambda: bool(house.gateway.reading._parked))
        assert not waiting.done()
        house.node.has_leader = True
        house.gateway.leader_changed()
        assert (await waiting).status == 404


@in_loop
async def test_transactions_are_listed_by_state() -> None:
    async with served() as house:
        for _ in range(4):
            await begin(house)
        await house.post("/v1/transactions/2/rollback")
        opened = (await house.get("/v1/transactions?state=open&limit=2")).json()
        assert [item["id"] for item in opened["transactions"]] == [1, 3]
        rest = (await house.get(f"/v1/transactions?state=open&after={opened['next']}")).json()
        assert ([item["id"] for item in rest["transactions"]], rest["next"]) == ([4], None)
        aborted = (await house.get("/v1/transactions?state=aborted")).json()
        assert [item["id"] for item in aborted["transactions"]] == [2]


@in_loop
async def test_one_request_begins_votes_and_decides() -> None:
    async with served() as house:
        body = {"participants": ["db"], "timeout": 5, "decide": "auto", "votes": {"db": "commit"}}
        begun = await house.post("/v1/transactions", body)
        assert begun.json() == {"id": 1, "state": "committed", "decision": "commit"}
        stranger = await house.post("/v1/transactions", {**body, "votes": {"mail": "commit"}})
        assert (stranger.status, stranger.json()["type"]) == (422, "unknown-participant")
        assert stranger.json()["participant"] == "mail"


@in_loop
async def test_after_its_retention_a_late_asker_is_told_forgotten() -> None:
    async with served() as house:
        number = await begin(house, votes={"db": "abort"}, retention=2)
        path = f"/v1/transactions/{number}"
        assert (await house.get(path)).json()["decision"] == "abort"
        house.node.advance(2_000)
        late = await house.get(path)
        assert (late.status, late.json()["type"]) == (410, "forgotten")
        unknown = await house.get(f"/v1/transactions/{number + 1}")
        assert (unknown.status, unknown.json()["type"]) == (404, "unknown-transaction")


@in_loop
async def test_a_commit_that_is_given_up_stays_known_as_one() -> None:
    async with served() as house:
        number = await begin(house, decide="auto", votes={"db": "commit", "mail": "commit"})
        path = f"/v1/transactions/{number}"
        wrong = await house.post(f"{path}/acks", {"participant": "db", "decision": "abort"})
        assert (wrong.status, wrong.json()["type"]) == (409, "transaction-decided")
        known = {"id": number, "state": "finished", "decision": "commit", "reason": "forgotten"}
        assert (await house.post(f"{path}/forget")).json() == known
        assert (await house.get(path)).json() == {**known, "participants": {}, "decide": "auto"}


@in_loop
async def test_a_commit_whose_guard_fails_is_no_success() -> None:
    async with served() as house:
        owner = {"owner": "w", "ttl": 30}
        token = (await house.post("/v1/locks/l/acquire", owner)).json()["token"]
        guard = {"lock": "l", "token": token}
        number = await begin(house, votes={"db": "commit", "mail": "commit"}, guards=[guard])
        path = f"/v1/transactions/{number}"
        assert (await house.get(path)).json()["guards"] == [guard]
        await house.post("/v1/locks/l/release", {"owner": "w", "token": token})
        for _ in range(2):
            refused = await house.post(f"{path}/commit")
            assert (refused.status, refused.json()["type"]) == (409, "transaction-decided")
            assert (refused.json()["reason"], refused.json()["guard"]) == ("guard", guard)
        assert (await house.get(path)).json()["guard"] == guard
        late = await house.post(
            "/v1/transactions", {"participants": ["db"], "timeout": 5, "guards": [guard]}
        )
        assert (late.status, late.json()["type"]) == (409, "guard-failed")
        assert (late.json()["guard"], late.json()["present"]) == (guard, {"holders": []})


@in_loop
async def test_a_transaction_is_found_by_its_callers_key() -> None:
    async with served() as house:
        number = await begin(house, key="order/42")
        taken = await house.post(
            "/v1/transactions", {"participants": ["db"], "timeout": 5, "key": "order/42"}
        )
        assert (taken.status, taken.json()["type"]) == (409, "transaction-exists")
        assert taken.json()["id"] == number
        (found,) = (await house.get("/v1/transactions?key=order%2F42")).json()["transactions"]
        assert (found["id"], found["key"]) == (number, "order/42")
        assert (await house.get("/v1/transactions?key=x")).json()["transactions"] == []


@in_loop
async def test_each_bound_is_in_its_refusal() -> None:
    async with served() as house:
        house.allow("http://r/")
        for fields, limit in (
            ({"participants": [f"p{number}" for number in range(65)]}, 64),
            ({"timeout": 86_401}, 86_400),
            ({"retention": 2_592_001}, 2_592_000),
            ({"guards": [{"session": 1}] * 65}, 64),
            ({"guards": [{"ring": "r", "key": "k" * 1_025, "member": "m"}]}, 1_024),
            ({"callbacks": {"db": f"http://r/{'a' * 1_016}"}}, 1_024),
        ):
            body = {"participants": ["db"], "timeout": 5, **fields}
            refused = await house.post("/v1/transactions", body)
            (field,) = fields
            said = refused.json()
            assert (refused.status, said["type"]) == (400, "malformed")
            assert (said["field"], said["limit"]) == (field, limit)
