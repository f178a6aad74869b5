"""The HTTP API of sagas: defaults, limits, retention, listings and waits."""

import asyncio
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from raftcoord.commands import (
    BudgetBounds,
    CallbackNote,
    NoteCallbacks,
    RollbackTransaction,
    SetBudget,
)
from raftcoord.server.saga_callbacks.sender import MAX_BODY, AddressPolicy, HttpRequest, HttpSender
from tests.server.harness import Harness, in_loop, until
from tests.server.saga_callbacks.helpers import FIRST, SAGA, begin, upgraded, vote


def pass_a_day(server: Harness) -> None:
    server.node.time += 86_400_000
    server.node.append(b"")


@in_loop
async def test_participants_without_a_url_vote_and_acknowledge() -> None:
    async with upgraded() as server:
        await begin(server)
        finished = asyncio.create_task(server.get(f"{FIRST}?wait=30&until=finished"))
        await until(lambda: len(server.gateway.decisions) == 1)
        await vote(server, "a", result={"shelf": 4})
        await vote(server, "a", result="a repeated vote")
        assert (await server.get(FIRST)).json()["step"] == "b"
        assert (await vote(server, "b")).json()["state"] == "committed"
        for name in "ab":
            await server.post(f"{FIRST}/acks", {"participant": name})
        saga = (await asyncio.wait_for(finished, 10)).json()
        assert (saga["state"], saga["participants"]["a"]["result"]) == ("finished", {"shelf": 4})


@pytest.mark.parametrize(("action", "body"), [("forget", None), ("acks", {"participant": "a"})])
@in_loop
async def test_a_wait_ends_when_no_undo_is_awaited(action: str, body: Any) -> None:
    async with upgraded() as server:
        await begin(server, ask=None, callbacks={"a": "http://r/"})
        await server.post(f"{FIRST}/rollback")
        finished = asyncio.create_task(server.get(f"{FIRST}?wait=30&until=finished"))
        await until(lambda: len(server.gateway.decisions) == 1)
        await server.post(f"{FIRST}/{action}", body)
        assert "undoing" not in (await asyncio.wait_for(finished, 10)).json()


@in_loop
async def test_a_wait_notices_a_decision_just_after_its_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with upgraded() as server:
        await begin(server)
        read = server.gateway.read

        async def read_and_decide(*arguments: Any, **options: Any) -> Any:
            result = await read(*arguments, **options)
            await server.gateway.submit(RollbackTransaction(1))
            return result

        monkeypatch.setattr(server.gateway, "read", read_and_decide)
        reply = await asyncio.wait_for(server.get(f"{FIRST}?wait=30"), 10)
        assert reply.json()["decision"] == "abort"


@in_loop
async def test_long_timeouts_and_results_need_ask() -> None:
    async with upgraded() as server:
        await begin(server, ask=None)
        assert "only a transaction with ask" in (await vote(server, "a", result=1)).json()["detail"]
        assert (await begin(server, timeout=30 * 86_400)).status == 200
        assert (await begin(server, timeout=31 * 86_400)).json()["field"] == "timeout"
        assert (await begin(server, timeout=2 * 86_400, ask=None)).json()["field"] == "timeout"
        assert "in_order" in (await begin(server, ask="saga")).json()["allowed"]


@pytest.mark.parametrize(
    ("fields", "status"),
    [({}, 200), ({"ask": None, "callbacks": {"a": "http://r/"}}, 200), ({"ask": None}, 410)],
)
@in_loop
async def test_an_abort_is_kept_while_it_must_be_undone(fields: Any, status: int) -> None:
    async with upgraded() as server:
        await begin(server, **fields)
        await server.post(f"{FIRST}/rollback")
        pass_a_day(server)
        assert (await server.get(FIRST)).status == status
        await server.post(f"{FIRST}/acks", {"participant": "a"})
        pass_a_day(server)
        assert (await server.get(FIRST)).status == 410
        assert server.machine.transactions.bytes == 0


@in_loop
async def test_a_late_failure_of_a_step_does_not_count_for_its_undo() -> None:
    async with upgraded() as server:
        await begin(server, callbacks=dict.fromkeys("ab", "http://r/"), votes={"a": "commit"})
        await server.post(f"{FIRST}/rollback")
        for voting, active in ((True, ["b"]), (False, ["a", "b"])):
            await server.gateway.submit(NoteCallbacks((CallbackNote(1, "b", 1, 9, "500", voting),)))
            assert server.machine.transactions.active(1) == active


@in_loop
async def test_the_byte_limit_rejects_new_sagas_but_no_vote() -> None:
    async with upgraded() as server:
        for _ in range(20):
            await begin(server, meta={"cart": "x" * 60_000})
        await server.gateway.submit(SetBudget({"transactions": BudgetBounds.MEMORY_LIMIT_MIN}))
        rejected = await begin(server)
        assert (rejected.status, rejected.json()["type"]) == (429, "limit-reached")
        assert (await vote(server, "a", result="x" * 1_022)).status == 200


@in_loop
async def test_a_retry_is_recognized_but_another_cluster_has_other_uids() -> None:
    uids = set()
    for _ in range(2):
        async with upgraded() as server:
            for _ in range(2):
                key = {"Idempotency-Key": "k"}
                reply = await server.request("POST", "/v1/transactions", SAGA, headers=key)
                assert reply.json()["id"] == 1
            uids.add((await server.get(FIRST)).json()["uid"])
    assert len(uids) == 2


@in_loop
async def test_the_list_filters_by_state_and_key_prefix() -> None:
    async with upgraded() as server:
        for key in ("order/1", "order/2", "trip/1", None):
            await begin(server, key=key)
        await server.post(f"{FIRST}/rollback")
        expected = {"prefix=order": [1, 2], "prefix=order&state=open": [2], "state=undoing": [1]}
        for query, numbers in expected.items():
            rows = (await server.get(f"/v1/transactions?{query}")).json()["transactions"]
            assert [row["id"] for row in rows] == numbers


@in_loop
async def test_the_sender_reuses_connections_and_bounds_responses() -> None:
    connections = set()

    async def echo(request: web.BaseRequest) -> web.Response:
        connections.add(request.transport)
        return web.Response(body=await request.read())

    sender = HttpSender(AddressPolicy(["127.0.0.0/8"]))
    async with RawTestServer(echo) as receiver:
        for body in (b"1", b"2", b"3" * 4 * MAX_BODY):
            response = await sender.send(HttpRequest("POST", str(receiver.make_url("/")), {}, body))
            assert response[:2] == (200, body[:MAX_BODY])
        await sender.close()
    assert len(connections) == 1
