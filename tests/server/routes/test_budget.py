"""/v1/budget, and the requests that still work when the budget is full."""

import itertools
from pathlib import Path
from typing import Any

import pytest

from raftcoord.commands import BudgetBounds
from raftcoord.machine.budget import NAMES
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import in_loop, served
from tests.server.operations.audit_helpers import audited
from tests.server.routes.helpers import MIB, feature, overfill
from tests.server.saga_callbacks.dtm_helpers import Dtm, with_dtm


@in_loop
async def test_budget_shows_use_limits_and_largest_owner() -> None:
    async with served() as server:
        for name, slot in (("daily", "1"), ("hourly", "1"), ("hourly", "2")):
            await server.post(f"/v1/once/{name}/{slot}", {"owner": "a"})
        await server.post("/v1/budget", {"memory": "2GiB", "slots": 3 * MIB, "shrink": True})
        view = (await server.get("/v1/budget")).json()
    assert (view["enforced"], view["memory"], view["shrink"]) == (True, 2 << 30, True)
    assert view["used"] == sum(one["used"] for one in view["features"])
    assert {one["name"] for one in view["features"]} == {*NAMES, "other"} - {"memory", "history"}
    slots = feature(view, "slots")
    assert slots["used"] + slots["free"] == slots["limit"] == 3 * MIB
    assert slots["largest"]["name"] == "hourly"
    assert 0 < slots["largest"]["used"] < slots["used"]


@in_loop
async def test_sizes_are_accepted_as_people_type_them() -> None:
    sizes = {
        **dict.fromkeys(("2G", "2 GiB", "2gi", " 2048m ", "2147483648", 2 << 30), 2 << 30),
        **dict.fromkeys(("1.5gb", "1500 MB", "1500000000B"), 1_500_000_000),
        **dict.fromkeys(("None", 0, "0"), None),
        ".5g": 512 * MIB,
        "DEFAULT": BudgetBounds.MEMORY_LIMITS["transactions"],
    }
    async with served() as server:
        for given, expected in sizes.items():
            reply = await server.post("/v1/budget", {"transactions": given})
            assert reply.json()["limits"]["transactions"] == expected, given


@in_loop
async def test_invalid_size_names_the_field_and_changes_nothing() -> None:
    async with served() as server:
        for given in ("", "500", "0.1", "2 gigs", "1,5GB", "-1", -1, "2T", "9" * 5_000, 1.5, True):
            reply = await server.post("/v1/budget", {"memory": "2G", "slots": given})
            assert (reply.status, reply.json()["field"]) == (400, "slots"), given
            assert "such as 2GiB" in reply.json()["detail"]
        assert server.machine.budget.limit("memory") is None


@in_loop
async def test_every_limit_can_be_set_and_omitted_ones_stay() -> None:
    async with served() as server:
        for name in NAMES:
            reply = await server.post("/v1/budget", {name: "7MiB"})
    assert reply.json() == {
        "limits": dict.fromkeys(NAMES, 7 * MIB),
        "shrink": False,
        "exceeded": [],
    }


@in_loop
async def test_limit_below_the_use_is_reported_and_raising_it_helps() -> None:
    async with served() as server:
        overfill(server)
        (exceeded,) = (await server.post("/v1/budget", {"memory": "1M"})).json()["exceeded"]
        assert (exceeded["name"], exceeded["limit"]) == ("memory", MIB)
        assert exceeded["used"] > MIB
        assert (await server.acquire("new", "a")).status == 429
        assert (await server.post("/v1/budget", {"memory": "9M"})).json()["exceeded"] == []
        assert (await server.acquire("new", "a")).status == 200


@in_loop
async def test_owners_are_named_only_to_callers_who_may_see_them() -> None:
    async with locked_down() as (_, admin):
        monitor = await identity(admin, "monitor", "read cluster")
        worker = await identity(admin, "worker", "read cluster", "write once", "write locks")
        await worker("POST", "/v1/once/payroll/1", {"owner": "a"})
        await worker("POST", "/v1/locks/a/acquire", {"owner": "a", "ttl": 60})
        named = ["worker", "worker"]
        for caller, expected in ((admin, named), (worker, named), (monitor, [None, None])):
            view = (await caller("GET", "/v1/budget")).json()
            assert [feature(view, it)["largest"]["name"] for it in ("slots", "locks")] == expected
            held = sum(feature(view, it)["largest"]["used"] for it in ("slots", "locks"))
            assert view["identities"] == [{"name": expected[0], "used": held}]
        assert (await monitor("POST", "/v1/budget", {"memory": "2G"})).status == 403
        operator = await identity(admin, "ops", "admin cluster")
        assert (await operator("POST", "/v1/budget", {"memory": "2G"})).status == 200


@in_loop
async def test_change_is_audited_with_its_values(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit") as (_, admin, log):
        await admin("POST", "/v1/budget", {"slots": "2MiB", "shrink": False})
    (line,) = log.lines()
    assert (line["what"], line["identity"], line["resource"]) == ("budget.set", "root", ["budget"])
    assert (line["limits"], line["shrink"]) == ({"slots": 2 * MIB}, False)


@pytest.mark.parametrize("is_keyed", [False, True], ids=["without key", "with key"])
@in_loop
async def test_begun_work_can_be_finished_when_the_budget_is_full(is_keyed: bool) -> None:
    numbers = itertools.count()
    async with served() as server:

        async def ok(method: str, path: str, body: Any = None) -> Any:
            headers = {"Idempotency-Key": f"k{next(numbers)}"} if is_keyed else {}
            reply = await server.request(method, path, body, headers)
            assert reply.status == 200, (path, reply.json())
            return reply.json()

        session = (await ok("POST", "/v1/sessions", {"ttl": 60}))["id"]
        holder = {"owner": "a", "ttl": 60}
        lock = (await ok("POST", "/v1/locks/x/acquire", holder))["token"]
        term = (await ok("POST", "/v1/elections/e/campaign", holder))["token"]
        await ok("POST", "/v1/elections/f/campaign", holder)
        await ok("GET", "/lock?key=s&expire=60&value=v")
        for member in "ab":
            await ok("PUT", f"/v1/rings/r/members/{member}", {})
        begin = {"participants": ["db"], "timeout": 60}
        first = (await ok("POST", "/v1/transactions", begin))["id"]
        second = (await ok("POST", "/v1/transactions", begin))["id"]
        overfill(server)

        await ok("POST", f"/v1/sessions/{session}/keepalive")
        await ok("POST", "/v1/locks/x/refresh", {"owner": "a", "token": lock})
        vote = {"participant": "db", "vote": "commit"}
        await ok("POST", f"/v1/transactions/{first}/votes", vote)
        await ok("POST", f"/v1/transactions/{first}/commit")
        await ok("POST", f"/v1/transactions/{first}/acks", {"participant": "db"})
        await ok("POST", f"/v1/transactions/{second}/rollback")
        await ok("POST", f"/v1/transactions/{first}/forget")
        await ok("POST", "/v1/locks/x/release", {"owner": "a", "token": lock})
        await ok("POST", "/v1/elections/e/resign", {"owner": "a", "token": term})
        await ok("GET", "/lock?key=s&expire=0&value=v")
        for path in ("elections/f", "locks/fill%2F0", "rings/r/members/a", "rings/r"):
            await ok("DELETE", f"/v1/{path}")
        await ok("DELETE", f"/v1/sessions/{session}")
        assert server.machine.budget.free("locks") == 0
        await ok("POST", "/v1/budget", {"memory": "2G"})


@in_loop
async def test_new_work_is_rejected_with_the_remedy() -> None:
    async with served() as server:
        overfill(server)
        for method, path, body in (
            ("GET", "/lock?key=s&expire=60&value=v", None),
            ("POST", "/transaction", {"key": "t", "expire": 60, "value": "v"}),
            ("POST", "/v1/once/report/1", {"owner": "a"}),
            ("POST", "/v1/sessions", {"ttl": 60}),
            ("POST", "/v1/transactions", {"participants": ["db"], "timeout": 60}),
        ):
            reply = await server.request(method, path, body)
            assert (reply.status, reply.headers["retry-after"]) == (429, "60"), path
            assert "`raftcoord budget set --memory SIZE`" in reply.json()["detail"]


@with_dtm
async def test_dtm_rejects_new_work_and_finishes_begun_work(dtm: Dtm) -> None:
    assert await dtm.call("prepare", "tcc") == await dtm.register(0) == 200
    assert await dtm.call("prepare", "tcc", gid="other") == 200
    overfill(dtm)
    assert await dtm.call("submit", "saga", 1, gid="new", wait_result=True) == 429
    assert "`raftcoord budget set --memory SIZE`" in dtm.text
    assert await dtm.call("abort", "tcc", gid="other") == 200
    assert await dtm.call("submit", "tcc") == 200
    assert await dtm.after() == "do0 succeed"
    await dtm.after(601)  # the filler's locks expire, which takes entries of its own
