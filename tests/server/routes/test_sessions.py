"""/v1/sessions."""

import asyncio

from tests.server.handling.access_helpers import locked_down
from tests.server.harness import in_loop, served


@in_loop
async def test_a_session_is_opened_seen_kept_and_closed() -> None:
    async with served() as server:
        opened = await server.post("/v1/sessions", {"ttl": 10, "meta": {"host": "a"}})
        assert (opened.status, opened.json()) == (200, {"id": 1, "ttl": 10.0, "expires_in": 10.0})
        assert opened.headers["raftcoord-revision"] == "1"

        seen = await server.get("/v1/sessions/1")
        view = seen.json()
        assert 9 < view.pop("expires_in") <= 10
        assert view == {"id": 1, "ttl": 10.0, "meta": {"host": "a"}}

        server.node.time += 4_000
        kept = await server.post("/v1/sessions/1/keepalive")
        assert (kept.status, kept.json()) == (200, {"expires_in": 10.0, "revoked": [], "term": 1})
        assert kept.headers["raftcoord-revision"] == "2"

        closed = await server.delete("/v1/sessions/1")
        assert (closed.status, closed.json()) == (200, {"id": 1})
        for gone in (
            await server.get("/v1/sessions/1"),
            await server.post("/v1/sessions/1/keepalive"),
            await server.delete("/v1/sessions/1"),
        ):
            assert (gone.status, gone.json()["type"]) == (404, "unknown-session")


@in_loop
async def test_a_session_that_was_not_kept_alive_is_gone() -> None:
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 2})
        server.node.advance(2_000)
        assert (await server.get("/v1/sessions/1")).status == 404
        taken = await server.acquire("a", "w", session=1)
        assert (taken.status, taken.json()["type"]) == (409, "session-gone")


@in_loop
async def test_sessions_are_listed_by_pages() -> None:
    async with served() as server:
        for _ in range(5):
            await server.post("/v1/sessions", {"ttl": 10})
        first = (await server.get("/v1/sessions?limit=2")).json()
        assert ([item["id"] for item in first["sessions"]], first["next"]) == ([1, 2], 2)
        second = (await server.get("/v1/sessions?limit=2&after=2")).json()
        assert ([item["id"] for item in second["sessions"]], second["next"]) == ([3, 4], 4)
        last = (await server.get("/v1/sessions?limit=2&after=4")).json()
        assert ([item["id"] for item in last["sessions"]], last["next"]) == ([5], None)


@in_loop
async def test_concurrent_keepalives_get_their_own_responses() -> None:
    async with served() as server:
        for _ in range(3):
            await server.post("/v1/sessions", {"ttl": 10})
        replies = await asyncio.gather(
            *(server.post(f"/v1/sessions/{number}/keepalive") for number in (3, 1, 99, 2, 1))
        )
        assert [reply.status for reply in replies] == [200, 200, 404, 200, 200]
        assert replies[2].json()["id"] == 99


@in_loop
async def test_a_keepalive_without_a_leader_is_refused_like_a_command(
    monkeypatch,
) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.gateway.SUBMIT_TIMEOUT", 0.2)
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 10})
        server.node.has_leader = False
        reply = await server.post("/v1/sessions/1/keepalive")
        assert (reply.status, reply.json()["type"]) == (503, "no-leader")


@in_loop
async def test_a_keepalive_names_the_grants_that_were_released_by_force() -> None:
    """Every keepalive lists them, because a response can be lost, and they survive a snapshot."""
    async with locked_down() as (server, admin):
        await admin("POST", "/v1/sessions", {"ttl": 10})
        lock = (await admin.acquire("a", session=1)).json()["token"]
        body = {"owner": "w", "session": 1}
        term = (await admin("POST", "/v1/elections/e/campaign", body)).json()["token"]
        kept = await admin("POST", "/v1/sessions/1/keepalive")
        assert kept.json() == {"expires_in": 10.0, "revoked": [], "term": 1}
        assert (await admin("DELETE", "/v1/locks/a")).json()["tokens"] == [lock]
        assert (await admin("DELETE", "/v1/elections/e")).json()["token"] == term
        server.machine.restore(list(server.machine.pack()))
        for _ in range(2):
            kept = await admin("POST", "/v1/sessions/1/keepalive")
            assert kept.json()["revoked"] == [
                {"kind": "locks", "name": "a", "token": lock, "by": "root"},
                {"kind": "elections", "name": "e", "token": term, "by": "root"},
            ]
        for target in ("locks/a/refresh", "elections/e/refresh"):
            token = lock if "locks" in target else term
            body = {"owner": "me" if "locks" in target else "w", "session": 1, "token": token}
            rejected = (await admin("POST", f"/v1/{target}", body)).json()
            assert (rejected["type"], rejected["reason"]) == ("not-holder", "forced")
            assert rejected["detail"].endswith("was released by force by root")
