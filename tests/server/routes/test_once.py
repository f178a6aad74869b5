"""/v1/once: a slot goes to exactly one claimant."""

import asyncio
from typing import Any

import pytest

from raftcoord.machine.store.expiries import MAX_ROUNDING
from tests.server.harness import in_loop, served

PATH = "/v1/once/report/2026-11-24T08:00"
DAY = 86_400


@in_loop
async def test_one_claim_wins_and_the_others_see_the_winner() -> None:
    async with served() as server:
        replies = await asyncio.gather(
            *(server.post(PATH, {"owner": f"w{n}", "meta": {"n": n}}) for n in range(8))
        )
        won = [reply.json() for reply in replies if reply.status == 200]
        lost = [reply.json() for reply in replies if reply.status == 409]
        assert (len(won), len(lost)) == (1, 7)
        winner = won[0]["owner"]
        assert won[0] == {
            "name": "report",
            "slot": "2026-11-24T08:00",
            "owner": winner,
            "retention": 86_400.0,
        }
        for problem in lost:
            assert (problem["type"], problem["owner"]) == ("slot-taken", winner)
            assert problem["meta"] == {"n": int(winner[1:])}
        again = await server.post(PATH, {"owner": winner, "retention": 5})
        assert (again.status, again.json()) == (200, won[0])


@pytest.mark.parametrize("fault", ["answer-lost", "lost", "no-leader"])
@in_loop
async def test_the_first_claim_wins_despite_faults(fault: Any) -> None:
    async with served() as server:
        server.node.faults.append(fault)
        assert (await server.post(PATH, {"owner": "w1"})).status == 200
        assert (await server.post(PATH, {"owner": "w2"})).json()["owner"] == "w1"


@in_loop
async def test_late_claims_cost_no_entry() -> None:
    async with served() as server:
        await server.post(PATH, {"owner": "w1"})
        entries = server.node.applied
        late = await server.post(PATH, {"owner": "w2"})
        assert (late.status, late.headers["raftcoord-revision"]) == (409, str(entries))
        assert (await server.post(PATH, {"owner": "w1"})).status == 200
        assert server.node.applied == entries
        assert server.node.barriers == 2


@in_loop
async def test_a_slot_is_read_listed_and_forgotten() -> None:
    async with served() as server:
        assert (await server.get(PATH)).json()["claimant"] is None
        await server.post(PATH, {"owner": "w1", "retention": 10, "meta": {"host": "h"}})
        for slot in ("a", "b"):
            await server.post(f"/v1/once/report/{slot}", {"owner": "w2"})
        await server.post("/v1/once/report%2Fb/c", {"owner": "w2"})
        server.node.time += 4_000
        assert (await server.get(PATH)).json() == {
            "name": "report",
            "slot": "2026-11-24T08:00",
            "claimant": {
                "owner": "w1",
                "claimed_ago": 4.0,
                "expires_in": 6.0,
                "meta": {"host": "h"},
            },
        }
        first = (await server.get("/v1/once/report?limit=2")).json()
        assert [item["slot"] for item in first["slots"]] == ["2026-11-24T08:00", "a"]
        rest = (await server.get("/v1/once/report?limit=2&after=a")).json()
        assert ([item["slot"] for item in rest["slots"]], rest["next"]) == (["b"], None)
        server.node.advance(6_000)
        assert (await server.get(PATH)).json()["claimant"] is None
        assert (await server.post(PATH, {"owner": "w2"})).json()["owner"] == "w2"


@in_loop
async def test_default_retention_outlasts_the_period_in_the_name() -> None:
    hours = {"2027-01-31": 26, "2027-W05": 8 * 24, "eu:2027-01": 32 * 24, "2027-Q1": 93 * 24}
    hours |= {"2027-1-5": 26, "2027-W5": 8 * 24, "2027-1": 32 * 24, "2027Q1": 93 * 24}
    undated = ("disk-full", "202701", "2027", "2027-13", "12027-01", "2027-01-31T08", "2027-Q5")
    async with served() as server:
        for slot, expected in (hours | dict.fromkeys(undated, 24)).items():
            reply = await server.post(f"/v1/once/n/{slot}", {"owner": "w"})
            assert reply.json()["retention"] == expected * 3_600, slot


@pytest.mark.parametrize("days", [1, 400])
@in_loop
async def test_explicit_retention_overrides_the_period(days: int) -> None:
    path = "/v1/once/n/2027-01"
    async with served() as server:
        await server.post(path, {"owner": "w1", "retention": days * DAY})
        server.node.advance(days * DAY * 1_000 - 1)
        assert (await server.post(path, {"owner": "w2"})).status == 409
        server.node.advance(MAX_ROUNDING)
        assert (await server.post(path, {"owner": "w2"})).status == 200


@pytest.mark.parametrize(
    ("path", "body", "field", "limit"),
    [
        (PATH, {}, "owner", None),
        (PATH, {"owner": "w", "retention": 0}, "retention", 0.001),
        (PATH, {"owner": "w", "retention": 34_560_001}, "retention", 34_560_000),
        (PATH, {"owner": "w", "meta": {"x": "x" * 4_096}}, "meta", 4_096),
        (PATH, {"owner": "w", "ttl": 1}, "ttl", None),
        ("/v1/once/report/%09", {"owner": "w"}, "slot", None),
        ("/v1/once/a%09b/c", {"owner": "w"}, "name", None),
        ("/v1/once/a/" + "x" * 257, {"owner": "w"}, "slot", None),
    ],
)
@in_loop
async def test_bad_input_is_named(path: str, body: Any, field: str, limit: float | None) -> None:
    async with served() as server:
        reply = await server.post(path, body)
        problem = reply.json()
        assert (reply.status, problem["type"], problem["field"]) == (400, "malformed", field)
        assert limit is None or problem["limit"] == limit
        assert server.node.applied == 0
