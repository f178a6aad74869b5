"""/v1/elections."""

import asyncio
from typing import Any

import pytest
from aiohttp import ClientConnectionResetError
from aiohttp.http_writer import StreamWriter

from raftcoord.commands import CancelAcquire, refusals
from tests.server.harness import Harness, Reply, in_loop, sent, served, until
from tests.server.routes.watch_helpers import watching

PATH = "/v1/elections/jobs%2Fnightly"


async def campaign(server: Harness, owner: str, **fields: Any) -> Reply:
    return await server.post(f"{PATH}/campaign", {"owner": owner, "ttl": 30, **fields})


async def campaigning(server: Harness, owner: str, **fields: Any) -> asyncio.Task[Reply]:
    """Start a campaign and return once it is queued."""
    before = sum(wait.queued for wait in server.gateway.acquires._waits.values())
    task = asyncio.create_task(campaign(server, owner, wait=60, **fields))
    await until(
        lambda: sum(wait.queued for wait in server.gateway.acquires._waits.values()) > before
    )
    return task


@in_loop
async def test_a_leader_is_elected_proclaims_and_resigns() -> None:
    async with served() as server:
        elected = await campaign(server, "w1", value={"address": "10.0.0.1"}, meta={"pid": 7})
        assert (elected.status, elected.headers["raftcoord-revision"]) == (200, "1")
        assert elected.json() == {
            "name": "jobs/nightly",
            "token": 1,
            "leader": {"owner": "w1"},
            "expires_in": 30.0,
        }
        server.node.time += 2_000
        assert (await server.get(PATH)).json() == {
            "name": "jobs/nightly",
            "leader": {
                "owner": "w1",
                "token": 1,
                "elected_ago": 2.0,
                "expires_in": 28.0,
                "meta": {"pid": 7},
            },
            "last": None,
            "value": {"address": "10.0.0.1"},
            "value_token": 1,
            "value_ago": 2.0,
            "queue": 0,
        }
        leader = {"owner": "w1", "token": 1}
        refreshed = await server.post(f"{PATH}/refresh", {**leader, "ttl": 60})
        assert refreshed.json() == {"name": "jobs/nightly", "token": 1, "expires_in": 60.0}
        proclaimed = await server.post(f"{PATH}/proclaim", {**leader, "value": "done"})
        assert proclaimed.json() == {"name": "jobs/nightly", "token": 1}
        server.node.time += 1_000
        resigned = await server.post(f"{PATH}/resign", leader)
        assert resigned.json() == {"name": "jobs/nightly", "token": 1}
        server.node.time += 5_000
        after = (await server.get(PATH)).json()
        assert (after["leader"], after["value"], after["value_ago"]) == (None, "done", 6.0)
        assert after["last"]["owner"] == "w1"
        assert (after["last"]["elected_ago"], after["last"]["ended_ago"]) == (8.0, 5.0)


@in_loop
async def test_errors_name_the_election() -> None:
    async with served() as server:
        await campaign(server, "w1", value=1, meta={"host": "\u0001"})
        rejected = await campaign(server, "w2")
        problem = rejected.json()
        assert (rejected.status, problem["type"], problem["name"]) == (
            409,
            "lock-held",
            "jobs/nightly",
        )
        assert problem["detail"].startswith("election jobs/nightly is held by w1")
        assert problem["holders"][0]["meta"] == {"host": "\u0001"}
        same = (await campaign(server, "w1")).json()
        assert (same["type"], same["grant"]["token"]) == ("already-held", 1)
        for verb, more in (("proclaim", {"value": 2}), ("resign", {}), ("refresh", {})):
            reply = await server.post(f"{PATH}/{verb}", {"owner": "w2", "token": 1, **more})
            problem = reply.json()
            assert (reply.status, problem["type"]) == (409, "not-holder")
            assert (problem["name"], problem["token"]) == ("jobs/nightly", 1)
            assert "\u0001" not in problem["detail"]
        assert (await server.get(PATH)).json()["value"] == 1


@in_loop
async def test_a_refusal_names_the_election_however_it_is_worded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(refusals.SENTENCES, "not-holder", "you do not lead")
    async with served() as server:
        rejected = (await server.post(f"{PATH}/resign", {"owner": "w", "token": 7})).json()
        assert (rejected["detail"], rejected["name"]) == ("you do not lead", "jobs/nightly")


@in_loop
async def test_the_next_connected_candidate_leads() -> None:
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 10})
        await server.post(f"{PATH}/campaign", {"owner": "w1", "session": 1, "value": "one"})
        gone = await server.connect()
        gone.send("POST", f"{PATH}/campaign", {"owner": "w2", "ttl": 30, "wait": 60})
        await until(server.has_queued_acquire)
        third = await campaigning(server, "w3")
        assert (await server.get(PATH)).json()["queue"] == 2
        gone.close()
        await until(lambda: isinstance(sent(server.node.entries)[-1].command, CancelAcquire))
        await server.delete("/v1/sessions/1")
        assert (await third).json()["leader"] == {"owner": "w3"}
        now = (await server.get(PATH)).json()
        assert (now["value"], now["value_token"], now["leader"]["token"]) == ("one", 1, 2)


@in_loop
async def test_elections_are_listed_by_prefix_and_are_no_locks() -> None:
    async with served() as server:
        await server.acquire("a", "w")
        for name in ("a", "b%2F1", "b%2F2", "b%2F3"):
            await server.post(f"/v1/elections/{name}/campaign", {"owner": "w", "ttl": 30})
        first = (await server.get("/v1/elections?prefix=b/&limit=2")).json()
        assert [item["name"] for item in first["elections"]] == ["b/1", "b/2"]
        rest = (await server.get("/v1/elections?prefix=b/&limit=2&after=b/2")).json()
        assert ([item["name"] for item in rest["elections"]], rest["next"]) == (["b/3"], None)
        assert len((await server.get("/v1/elections")).json()["elections"]) == 4
        assert [lock["name"] for lock in (await server.get("/v1/locks")).json()["locks"]] == ["a"]
        unknown = (await server.get("/v1/elections/z")).json()
        assert (unknown["leader"], unknown["last"], unknown["value"]) == (None, None, None)


@pytest.mark.parametrize(
    ("verb", "body", "field", "limit"),
    [
        ("campaign", {"owner": "w"}, "ttl", None),
        ("campaign", {"ttl": 1}, "owner", None),
        ("campaign", {"owner": "w", "ttl": 86_401}, "ttl", 86_400),
        ("campaign", {"owner": "w", "ttl": 1, "wait": 3_601}, "wait", 3_600),
        ("campaign", {"owner": "w", "ttl": 1, "value": "x" * 4_096}, "value", 4_096),
        ("campaign", {"owner": "w", "ttl": 1, "meta": {"x": "x" * 4_096}}, "meta", 4_096),
        ("campaign", {"owner": "w", "ttl": 1, "meta": []}, "meta", None),
        ("campaign", {"owner": "w", "ttl": 1, "mode": "shared"}, "mode", None),
        ("proclaim", {"owner": "w", "token": 1}, "value", None),
        ("proclaim", {"owner": "w", "value": 1}, "token", None),
        ("proclaim", {"owner": "w", "token": 1, "value": [1 << 70]}, "value", None),
        ("resign", {"owner": "w"}, "token", None),
        ("refresh", {"owner": "w", "token": 1, "ttl": 0}, "ttl", 0.001),
    ],
)
@in_loop
async def test_bad_input_is_named(verb: str, body: Any, field: str, limit: float | None) -> None:
    async with served() as server:
        reply = await server.post(f"{PATH}/{verb}", body)
        problem = reply.json()
        assert (reply.status, problem["type"], problem["field"]) == (400, "malformed", field)
        assert limit is None or problem["limit"] == limit
        assert problem["allowed"]
        assert server.node.applied == 0
        hidden = await server.post(f"/v1/elections/%01a/{verb}", body)
        assert hidden.json()["field"] == "name"


@in_loop
async def test_watchers_see_leaders_values_and_vacancies_in_order() -> None:
    async with served() as server:
        watcher = await watching(server, "?prefix=elections/jobs")
        await campaign(server, "w1", value="one")
        second = await campaigning(server, "w2")
        await server.post(f"{PATH}/proclaim", {"owner": "w1", "token": 1, "value": "two"})
        await server.post(f"{PATH}/resign", {"owner": "w1", "token": 1})
        await second
        server.node.advance(30_000)
        events: list[dict[str, Any]] = []
        while len(events) < 4:
            message = await watcher.next()
            events += message.data["events"]
        assert {event["path"] for event in events} == {"elections/jobs/nightly"}
        assert [(event["kind"], event["data"]["token"]) for event in events] == [
            ("election.elected", 1),
            ("election.proclaimed", 1),
            ("election.elected", 2),
            ("election.vacant", 2),
        ]
        assert [event["data"].get("value") for event in events] == ["one", "two", "two", None]


@in_loop
async def test_an_operator_deposes_a_leader_and_the_next_one_leads() -> None:
    async with served() as server:
        await campaign(server, "w1", value="one")
        second = await campaigning(server, "w2")
        unchanged = await server.delete(f"{PATH}?token=9")
        assert unchanged.json() == {"name": "jobs/nightly", "token": None}
        deposed = await server.delete(f"{PATH}?token=1")
        assert deposed.json() == {"name": "jobs/nightly", "token": 1}
        assert (await second).json()["token"] == 2
        gone = await server.post(f"{PATH}/proclaim", {"owner": "w1", "token": 1, "value": 2})
        assert gone.json()["type"] == "not-holder"
        await server.delete(PATH)
        now = (await server.get(PATH)).json()
        assert (now["leader"], now["last"]["token"], now["value"]) == (None, 2, "one")


@in_loop
async def test_a_term_with_an_unwritten_response_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The connection closes between the grant and its response."""

    def closing(writer: StreamWriter, chunk: bytes) -> None:
        assert server.machine.elections.get("jobs/nightly").leader is not None
        raise ClientConnectionResetError("Cannot write to closing transport")

    async with served() as server:
        monkeypatch.setattr(StreamWriter, "_write", closing)
        connection = await server.connect()
        by_aiohttp = {"Connection": "close"}
        connection.send("POST", f"{PATH}/campaign", {"owner": "w", "ttl": 60}, by_aiohttp)
        await until(lambda: server.machine.elections.get("jobs/nightly").last is not None)
        connection.close()
