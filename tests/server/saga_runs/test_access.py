"""Access rules and audit lines of claims and steps."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.server.handling.access_helpers import ApiClient, identity, locked_down
from tests.server.harness import Reply, in_loop, until
from tests.server.operations.audit_helpers import audited
from tests.server.saga_runs.helpers import CLAIM, number_of

PREFIX = "shop/steps/order/"
RULES = ("write transactions shop/", "write locks shop/")


async def begin(caller: ApiClient, key: str = f"{PREFIX}1", **fields: Any) -> Reply:
    body = {"participants": ["a"], "timeout": 600, "ask": "in_order", "key": key}
    return await caller("POST", "/v1/runs", body | fields)


async def holder_of(caller: ApiClient) -> dict[str, Any]:
    session = (await caller("POST", "/v1/sessions", {"ttl": 600})).json()["id"]
    return {"prefix": PREFIX, "session": session, "owner": "w"}


async def step(caller: ApiClient, holder: dict[str, Any], number: int, token: int = 1) -> Reply:
    body = {**holder, "token": token, "participant": "a", "vote": "commit", "next": True}
    return await caller("POST", f"/v1/transactions/{number}/steps", body)


@pytest.mark.parametrize(
    ("rules", "status"),
    [
        (RULES, 200),
        ((f"write transactions {PREFIX}", f"write locks {PREFIX}"), 200),
        (("write transactions shop/", "read locks shop/"), 403),
        (("read transactions shop/", "write locks shop/"), 403),
        ((f"write transactions {PREFIX}1", "write locks shop/"), 403),
        (("write transactions shop/", f"write locks {PREFIX}1"), 403),
        (("write * bank/",), 403),
    ],
)
@in_loop
async def test_worker_needs_all_runs_and_locks_of_the_saga(
    rules: tuple[str, ...], status: int
) -> None:
    async with locked_down() as (server, admin):
        worker = await identity(admin, "worker", *rules)
        holder, number = await holder_of(worker), (await begin(admin)).json()["id"]
        proposed = server.node.proposed
        assert (await worker("POST", CLAIM, holder | {"wait": 60})).status == status
        assert (await worker("POST", CLAIM, holder | {"id": number})).status == status
        assert (await step(worker, holder, number)).status == status
        if status == 403:
            assert (server.node.proposed, server.gateway.due_runs.places.used) == (proposed, 0)


@in_loop
async def test_session_of_another_identity_is_forbidden() -> None:
    async with locked_down() as (_, admin):
        worker, other = [await identity(admin, name, *RULES) for name in ("worker", "other")]
        holder, number = await holder_of(worker), (await begin(admin)).json()["id"]
        await worker("POST", CLAIM, holder | {"id": number})
        replies = [await other("POST", CLAIM, holder | more) for more in ({}, {"id": 0})]
        replies.append(await step(other, holder, number))
        assert [reply.json().get("reason") for reply in replies] == ["not-yours"] * 3


@in_loop
async def test_transaction_of_another_team_stays_hidden() -> None:
    async with locked_down() as (_, admin):
        worker = await identity(admin, "worker", *RULES)
        holder = await holder_of(worker)
        foreign = (await begin(admin, "bank/steps/pay/1")).json()["id"]
        lock = {"names": [f"{PREFIX}{foreign}"], "owner": "w", "session": holder["session"]}
        assert (await worker("POST", "/v1/locks:acquire", lock)).status == 200
        assert (await worker("POST", CLAIM, holder | {"id": foreign})).json() == {"run": None}
        assert (await step(worker, holder, foreign)).status == 403


@in_loop
async def test_forbidden_begin_wakes_no_worker() -> None:
    async with locked_down() as (server, admin):
        stranger = await identity(admin, "stranger", "write * bank/")
        claim = asyncio.create_task(admin("POST", CLAIM, await holder_of(admin) | {"wait": 60}))
        await until(lambda: server.gateway.due_runs.waiters)
        proposed = server.node.proposed
        assert (await begin(stranger)).status == 403
        assert (await begin(admin)).json()["id"] == number_of((await claim).json()["run"])
        assert server.node.proposed == proposed + 1


@in_loop
async def test_worker_that_loses_its_role_during_the_wait_gets_no_run() -> None:
    async with locked_down() as (server, admin):
        claims = []
        for caller in (await identity(admin, "worker", *RULES), admin):
            body = await holder_of(caller) | {"wait": 60}
            claims.append(asyncio.create_task(caller("POST", CLAIM, body)))
            await until(lambda: server.gateway.due_runs.waiters == len(claims))
        await admin("PUT", "/v1/identities/worker", {"roles": []})
        number = (await begin(admin)).json()["id"]
        revoked, other = await asyncio.gather(*claims)
        assert (revoked.status, number_of(other.json()["run"])) == (403, number)


@in_loop
async def test_audit_names_the_runs_and_their_locks(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit") as (_, admin, log):
        worker, stranger = await identity(admin, "worker", *RULES), await identity(admin, "other")
        holder = await holder_of(worker)
        for key in "12":
            await begin(worker, PREFIX + key)
        await worker("POST", CLAIM, holder | {"id": 0})
        run = (await worker("POST", CLAIM, holder | {"wait": 60})).json()["run"]
        await step(worker, holder, 1, run["token"])
        await stranger("POST", CLAIM, holder)
        lines = [line for line in log.lines() if "run" in line["what"]]
    first, second = ([f"transactions/{n}", f"locks/{PREFIX}{n}"] for n in (1, 2))
    assert [(one["identity"], one["what"], one["resource"], one["outcome"]) for one in lines] == [
        ("worker", "run.claim", [f"locks/{PREFIX}"], "done"),
        ("worker", "run.claim", first, "done"),
        ("worker", "run.step", first + second, "done"),
        ("other", f"POST {CLAIM}", [f"transactions/{PREFIX}", f"locks/{PREFIX}"], "forbidden"),
    ]


@in_loop
async def test_denial_after_a_fruitless_claim_is_audited(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit") as (server, admin, log):
        worker = await identity(admin, "worker", *RULES)
        claim = asyncio.create_task(worker("POST", CLAIM, await holder_of(worker) | {"wait": 60}))
        await until(lambda: server.gateway.due_runs.waiters)
        assert (await begin(admin, session=99)).json()["type"] == "session-gone"
        await admin("PUT", "/v1/identities/worker", {"roles": []})
        await begin(admin)
        assert (await claim).status == 403
        outcomes = [line["outcome"] for line in log.lines() if "claim" in line["what"]]
    assert outcomes == ["done", "forbidden"]
