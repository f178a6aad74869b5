"""What a team with prefix rules can read of its own rings and sessions."""

import pytest

from raftcoord.server.routes import sessions
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import in_loop


@in_loop
async def test_rings_are_listed_by_prefix() -> None:
    async with locked_down() as (_, admin):
        for name in ("bank%2Fa", "shop%2Fa", "shop%2Fb", "shopping"):
            await admin("PUT", f"/v1/rings/{name}", {})
        shop = await identity(admin, "shop", "read rings shop/")
        first = (await shop("GET", "/v1/rings?prefix=shop/&limit=1")).json()
        rest = (await shop("GET", f"/v1/rings?prefix=shop/&after={first['next']}")).json()
        assert [ring["name"] for ring in first["rings"] + rest["rings"]] == ["shop/a", "shop/b"]
        assert rest["next"] is None
        assert (await shop("GET", "/v1/rings?prefix=shop")).status == 403


@in_loop
async def test_only_the_own_session_needs_no_rule() -> None:
    async with locked_down() as (_, admin):
        shop = await identity(admin, "shop", "write * shop/")
        bank = await identity(admin, "bank", "write * bank/")
        auditor = await identity(admin, "auditor", "read sessions")
        number = (await shop("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        await shop.acquire("shop%2Fa", ttl=None, session=number)
        path = f"/v1/sessions/{number}"
        assert (await shop("GET", path)).json()["identity"] == "shop"
        assert (await shop("GET", f"{path}/holdings")).json()["locks"][0]["name"] == "shop/a"
        for target in (path, f"{path}/holdings"):
            assert (await bank("GET", target)).status == 403
            assert (await auditor("GET", target)).status == 200
        await shop("DELETE", path)
        assert (await shop("GET", path)).json()["type"] == "unknown-session"


@pytest.mark.parametrize(("scanned", "limit"), [(2, 100), (3, 1), (100, 1), (100, 100)])
@in_loop
async def test_own_sessions_are_listed(
    scanned: int, limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "SCANNED", scanned)
    async with locked_down() as (_, admin):
        shop = await identity(admin, "shop")
        for client in (shop, shop, admin, admin, admin, shop, admin):
            await client("POST", "/v1/sessions", {"ttl": 60})
        found, after = [], 0
        while after is not None:
            page = (await shop("GET", f"/v1/sessions?own=true&limit={limit}&after={after}")).json()
            found += [session["id"] for session in page["sessions"]]
            after = page["next"]
        assert found == [1, 2, 6]
        for query in ("", "?own=false", "?own=true&own=false"):
            assert (await shop("GET", f"/v1/sessions{query}")).status == 403
