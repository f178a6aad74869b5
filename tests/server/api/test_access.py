"""Authentication and authorization with access control enabled."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from raftcoord.commands import AcquireLock
from raftcoord.commands.access import Caller
from raftcoord.server.api.auth import Auth, operators
from raftcoord.server.api.router import Route
from raftcoord.server.app import ALL
from tests.server.harness import House, Reply, in_loop, served, until

SECRET = b"what the members know"


class Asker:
    """A client that sends a credential with every request."""

    def __init__(self, house: House, credential: str | None) -> None:
        self.house = house
        self.headers = {} if credential is None else {"Authorization": f"Bearer {credential}"}

    async def __call__(self, method: str, target: str, body: Any = None, **headers: str) -> Reply:
        return await self.house.request(method, target, body, {**self.headers, **headers})

    async def acquire(self, name: str, **fields: Any) -> Reply:
        body = {"owner": "me", "ttl": 30, **fields}
        return await self("POST", f"/v1/locks/{name}/acquire", body)


@asynccontextmanager
async def locked_down(
    *, host: str = "127.0.0.1", **auth: Any
) -> AsyncIterator[tuple[House, Asker]]:
    """Run a server with access control enabled; yield it and its administrator."""
    async with served(host=host) as house:
        object.__setattr__(house.front, "auth", Auth(SECRET, **auth))
        found = await house.post("/v1/access:begin", {"identity": "root"})
        assert found.status == 200
        yield house, Asker(house, found.json()["credential"])


async def identity(admin: Asker, name: str, *rules: str) -> Asker:
    """Create an identity with its own role, from rules such as "write locks a/"."""
    said = [dict(zip(("verb", "kind", "prefix"), rule.split(), strict=False)) for rule in rules]
    assert (await admin("PUT", f"/v1/roles/{name}", {"rules": said})).status == 200
    assert (await admin("PUT", f"/v1/identities/{name}", {"roles": [name]})).status == 200
    found = await admin("POST", f"/v1/identities/{name}/credentials")
    return Asker(admin.house, found.json()["credential"])


OPEN = (
    *("/livez", "/readyz", "/openapi.json", "/v1/status"),
    *("/", "/docs", "/console/{file}"),
)


def named(route: Route) -> str:
    return f"{route.method} {route.path}"


BODIES: dict[str, Any] = {
    "/v1/sessions": {"ttl": 10},
    "/v1/locks:acquire": {"names": ["a"], "owner": "o", "ttl": 5},
    "/v1/locks:release": {"tokens": {"a": 1}, "owner": "o"},
    "/v1/transactions": {"participants": ["a"], "timeout": 5},
    "/v1/identities/{name}": {"roles": []},
    "/v1/roles/{name}": {"rules": []},
    "/v1/transactions/{id}/votes": {"participant": "a", "vote": "commit"},
    "/v1/transactions/{id}/acks": {"participant": "a"},
    "/v1/access:begin": {"identity": "a"},
    "/transaction": {"key": "a", "expire": 5, "value": "v"},
}
QUERIES = {
    "/lock": "?key=a&expire=5&value=v",
    "/v1/rings/{name}/lookup": "?key=a",
    "/v1/rings/{name}/ranges": "?member=a",
    "/v1/rings/{name}/plan": "?from=1",
}
ANY = {"owner": "o", "ttl": 5, "token": 1, "version": 1, "session": 1, "value": 1, "keys": ["a"]}
HIS_OWN = ("POST /v1/sessions", "GET /v1/stream", "GET /v1/access")
"""Routes that every identity may use."""


def body_of(route: Route) -> Any:
    if route.body is None:
        return None
    known = route.body.shape.__struct_fields__
    return BODIES.get(route.path, {key: value for key, value in ANY.items() if key in known})


@pytest.mark.parametrize("route", ALL, ids=named)
@in_loop
async def test_nothing_is_open_that_is_not_meant_to_be(route: Route) -> None:
    """Try every route without a credential, and with one that has no permissions."""
    target = re.sub(r"{\w+}", "1", route.path.replace("{file}", "main.js")) + (
        QUERIES.get(route.path, "") if route.method == "GET" else ""
    )
    async with locked_down() as (house, admin):
        nobody = await identity(admin, "nobody")
        session = await admin("POST", "/v1/sessions", {"ttl": 60})
        assert session.json()["id"] == 1
        entries = house.node.applied
        for asker, refused in ((Asker(house, None), 401), (nobody, 403)):
            reply = await asker(route.method, target, body_of(route))
            if route.path in OPEN:
                assert reply.status == 200
            elif refused == 403 and named(route) in HIS_OWN:
                assert reply.status in (200, 400)  # /v1/stream needs a WebSocket handshake
            else:
                assert reply.status == refused, reply.json()
        if named(route) not in HIS_OWN:
            assert house.node.applied == entries, "a refusal cost an entry"


@pytest.mark.parametrize(
    "shown",
    [
        "",
        "Bearer",
        "Bearer x",
        "Bearer .",
        "Basic cm9vdDpyb290",
        "Bearer {public}",
        "Bearer {public}.",
        "Bearer {credential}x",
        "Bearer {credential} x",
        "Basic {credential}",
        "Bearer {public}.{public}",
        "Bearer operator.x",
        "Bearer operator.\xff",
    ],
)
@in_loop
async def test_what_is_no_credential_opens_nothing(shown: str) -> None:
    async with locked_down() as (house, admin):
        credential = admin.headers["Authorization"].removeprefix("Bearer ")
        public = credential.partition(".")[0]
        text = shown.format(public=public, credential=credential)
        reply = await house.get("/v1/locks", {"Authorization": text})
        assert (reply.status, reply.json()["type"]) == (401, "unauthenticated")
        assert reply.headers["www-authenticate"] == "Bearer"
        assert credential not in reply.body.decode()
        assert (await admin("GET", "/v1/locks")).status == 200


@in_loop
async def test_strangers_without_a_credential_cost_no_barrier() -> None:
    async with locked_down() as (house, _):
        before = house.node.barriers
        assert (await house.get("/v1/locks")).status == 401
        assert (await house.get("/v1/locks", {"Authorization": "Basic x"})).status == 401
        assert house.node.barriers == before


@in_loop
async def test_a_rule_is_of_a_verb_a_kind_and_a_prefix() -> None:
    async with locked_down() as (_, admin):
        await admin.acquire("b%2F1")
        shop = await identity(admin, "shop", "write locks a/", "read locks b/")
        assert (await shop.acquire("a%2F1")).status == 200
        assert (await shop.acquire("b%2F1")).json()["reason"] == "no-rule"
        assert (await shop.acquire("a")).status == 403
        assert (await shop("GET", "/v1/locks/b%2F1")).status == 200
        assert (await shop("GET", "/v1/locks/c")).status == 403
        assert (await shop("GET", "/v1/locks?prefix=a/")).json()["locks"][0]["name"] == "a/1"
        assert (await shop("GET", "/v1/locks")).status == 403
        assert (await shop("GET", "/v1/locks?prefix=a/&prefix=")).status in (400, 403)
        assert (await shop("DELETE", "/v1/locks/a%2F1")).status == 403  # force needs admin
        assert (await shop("POST", "/v1/elections/a%2F1/campaign", ANY_CANDIDATE)).status == 403
        both = {"names": ["a/2", "b/2"], "owner": "me", "ttl": 5}
        assert (await shop("POST", "/v1/locks:acquire", both)).status == 403
        assert (await admin("GET", "/v1/locks/a%2F2")).json()["holders"] == []


ANY_CANDIDATE = {"owner": "me", "ttl": 5}


@in_loop
async def test_who_asks_learns_what_he_may_do() -> None:
    async with served() as house:
        everything = [{"verb": "admin", "kind": "*"}]
        found = (await house.get("/v1/access")).json()
        assert found == {"begun": False, "identity": None, "rules": everything}
    async with locked_down() as (house, admin):
        shop = await identity(admin, "shop", "write locks a/", "read rings")
        rules = [
            {"verb": "write", "kind": "locks", "prefix": "a/"},
            {"verb": "read", "kind": "rings"},
        ]
        found = (await shop("GET", "/v1/access")).json()
        assert found == {"begun": True, "identity": "shop", "rules": rules}
        assert (await admin("GET", "/v1/access")).json()["rules"] == everything
        operator = Asker(house, operators(SECRET))
        assert (await operator("GET", "/v1/access")).json()["rules"] == everything


@in_loop
async def test_what_one_holds_another_cannot_touch() -> None:
    async with locked_down() as (_, admin):
        ann, bob = [await identity(admin, name, "write locks") for name in ("ann", "bob")]
        session = (await ann("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        held = {"owner": "me", "session": session}
        token = (await ann("POST", "/v1/locks/s/acquire", held)).json()["token"]
        for method, target, body in (
            ("POST", "/v1/locks/s/release", {**held, "token": token}),
            ("POST", "/v1/locks/t/acquire", held),
            ("DELETE", f"/v1/sessions/{session}", None),
            ("POST", f"/v1/sessions/{session}/keepalive", None),
        ):
            refused = await bob(method, target, body)
            assert (refused.status, refused.json()["reason"]) == (403, "not-yours"), target
        # Without a session, the same owner name under another identity is a different holder.
        token = (await ann.acquire("u")).json()["token"]
        assert (await bob.acquire("u")).json()["type"] == "lock-held"
        assert (await ann.acquire("u")).json()["type"] == "already-held"
        mine = {"owner": "me", "token": token}
        assert (await bob("POST", "/v1/locks/u/release", mine)).json()["type"] == "not-holder"
        assert (await ann("POST", "/v1/locks/u/release", mine)).status == 200
        assert (await ann("POST", f"/v1/sessions/{session}/keepalive")).status == 200
        assert (await admin("DELETE", f"/v1/sessions/{session}")).status == 200


@in_loop
async def test_who_goes_away_while_he_waits_leaves_no_ghost() -> None:
    async with locked_down() as (house, admin):
        ann, bob = [await identity(admin, name, "write locks") for name in ("ann", "bob")]
        token = (await ann.acquire("a")).json()["token"]
        waiting = await house.connect()
        body = {"owner": "me", "ttl": 30, "wait": 60}
        waiting.send("POST", "/v1/locks/a/acquire", body, bob.headers)
        async with asyncio.timeout(60):
            while (await ann("GET", "/v1/locks/a")).json()["queue"] != 1:
                pass
            waiting.close()
            while (await ann("GET", "/v1/locks/a")).json()["queue"]:
                pass
        await ann("POST", "/v1/locks/a/release", {"owner": "me", "token": token})
        assert (await ann("GET", "/v1/locks/a")).json()["holders"] == []


@in_loop
async def test_a_guard_is_shown_to_who_may_read_what_it_is_on() -> None:
    async with locked_down() as (_, admin):
        other = await identity(admin, "other", "write transactions", "read locks open")
        token = (await admin.acquire("secret")).json()["token"]
        session = (await admin("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        await admin("PUT", "/v1/rings/r", {})
        open_to_him = {"lock": "open", "token": (await admin.acquire("open")).json()["token"]}
        guards = [
            {"lock": "secret", "token": token},
            {"ring": "r", "version": 1},
            {"session": session},
            open_to_him,
        ]
        body = {"participants": ["p"], "timeout": 60, "guards": guards, "votes": {"p": "commit"}}
        assert (await admin("POST", "/v1/transactions", body)).status == 200
        assert (await admin("GET", "/v1/transactions/1")).json()["guards"] == guards
        assert (await other("GET", "/v1/transactions/1")).json()["guards"] == [open_to_him]
        listed = (await other("GET", "/v1/transactions")).json()["transactions"]
        assert [one["guards"] for one in listed] == [[open_to_him]]
        await admin("POST", "/v1/locks/secret/release", {"owner": "me", "token": token})
        for _ in range(2):  # the first request decides, the second finds it decided
            refused = (await other("POST", "/v1/transactions/1/commit")).json()
            assert (refused["reason"], "guard" in refused) == ("guard", False)
        assert "guard" not in (await other("GET", "/v1/transactions/1")).json()
        assert (await admin("POST", "/v1/transactions/1/commit")).json()["guard"] == guards[0]


@in_loop
async def test_a_right_ends_at_once() -> None:
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann", "write locks")
        assert (await ann.acquire("a")).status == 200
        watching = await house.connect()
        watching.send("GET", "/v1/watch?prefix=locks/", None, ann.headers)
        async with asyncio.timeout(60):
            await watching.reader.readuntil(b"\r\n\r\n")
            await watching.reader.readuntil(b"\n\n")
            await admin("PUT", "/v1/roles/ann", {"rules": [{"verb": "write", "kind": "once"}]})
            await admin.acquire("secret")
            said = await watching.reader.read()
        assert b'"forbidden"' in said
        assert b"secret" not in said
        assert (await ann.acquire("b")).status == 403
        assert (await ann("POST", "/v1/once/a/b", {"owner": "me"})).status == 200
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        assert (await admin("DELETE", f"/v1/credentials/{public}")).json() == {"name": "ann"}
        assert (await ann("POST", "/v1/once/a/b", {"owner": "me"})).status == 401


@in_loop
async def test_who_watches_is_asked_for_a_credential_as_soon_as_anybody_is() -> None:
    async with served() as house, asyncio.timeout(60):
        watching = await house.connect()
        watching.send("GET", "/v1/watch")
        await watching.reader.readuntil(b"\r\n\r\n")
        begun = await house.post("/v1/access:begin", {"identity": "root"})
        admin = Asker(house, begun.json()["credential"])
        await admin.acquire("secret")
        said = await watching.reader.read()
        assert b'"unauthenticated"' in said
        assert b"secret" not in said


@in_loop
async def test_a_credential_that_is_revoked_gets_no_lock_that_it_waited_for() -> None:
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann", "write locks")
        token = (await admin.acquire("a")).json()["token"]
        waiting = asyncio.create_task(ann.acquire("a", wait=60, ttl=86_400))
        await until(lambda: house.machine.locks.get("a").queue == 1)
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        await admin("DELETE", f"/v1/credentials/{public}")
        await admin("POST", "/v1/locks/a/release", {"owner": "me", "token": token})
        assert (await waiting).status == 401
        await until(lambda: not house.machine.locks.get("a").holders)


@in_loop
async def test_an_entry_from_a_door_that_does_not_know_yet_is_refused() -> None:
    """The state machine checks permissions itself, even if the submitting node did not."""
    async with locked_down() as (house, admin):
        await identity(admin, "ann", "read locks")
        for who, slug in (
            (Caller(), "unauthenticated"),
            (Caller("root", "revoked"), "unauthenticated"),
            (Caller("ann"), "forbidden"),
            (Caller("eve"), "forbidden"),
        ):
            ended = await house.gateway.submit(AcquireLock("a", "me", ttl=5_000), caller=who)
            assert getattr(ended.reply, "slug", None) == slug
        assert (await admin("GET", "/v1/locks/a")).json()["holders"] == []


@in_loop
async def test_nobody_locks_the_last_admin_out() -> None:
    async with locked_down() as (_, admin):
        public = admin.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        ways = [
            ("DELETE", f"/v1/credentials/{public}", None),
            ("DELETE", "/v1/identities/root", None),
            ("PUT", "/v1/identities/root", {"roles": []}),
            ("PUT", "/v1/roles/admin", {"rules": [{"verb": "read", "kind": "*"}]}),
            ("PUT", "/v1/roles/admin", {"rules": [{"verb": "admin", "kind": "*", "prefix": "a"}]}),
        ]
        for method, target, body in ways:
            reply = await admin(method, target, body)
            assert (reply.status, reply.json()["type"]) == (409, "last-admin"), target
        assert (await admin("DELETE", "/v1/roles/admin")).json()["type"] == "role-in-use"
        other = await identity(admin, "other", "admin *")
        assert (await other("DELETE", "/v1/identities/root")).status == 200
        assert (await admin("GET", "/v1/locks")).status == 401
        assert (await other("GET", "/v1/locks")).status == 200


@in_loop
async def test_who_knows_the_members_secret_gets_in() -> None:
    async with locked_down() as (house, _):
        operator = Asker(house, operators(SECRET))
        assert (await operator("GET", "/v1/identities")).json()["identities"][0]["name"] == "root"
        assert (await operator.acquire("a")).status == 200
        assert (await Asker(house, operators(b"another")).acquire("b")).status == 401


@in_loop
async def test_bad_names_are_refused() -> None:
    async with locked_down() as (_, admin):
        for target, body, slug in (
            ("/v1/identities/a", {"roles": ["none"]}, "unknown-role"),
            ("/v1/identities/@operator", {"roles": []}, "malformed"),
            ("/v1/roles/a", {"rules": [{"verb": "steal", "kind": "locks"}]}, "malformed"),
            ("/v1/roles/a", {"rules": [{"verb": "read", "kind": "keys"}]}, "malformed"),
            ("/v1/roles/a", {"rules": [{"verb": "read", "kind": "once"}] * 257}, "limit-reached"),
        ):
            assert (await admin("PUT", target, body)).json()["type"] == slug
        for method, target, slug in (
            ("POST", "/v1/identities/none/credentials", "unknown-identity"),
            ("DELETE", "/v1/identities/none", "unknown-identity"),
            ("DELETE", "/v1/roles/none", "unknown-role"),
            ("DELETE", "/v1/credentials/none", "unknown-credential"),
        ):
            assert (await admin(method, target)).json()["type"] == slug
        begun = await admin("POST", "/v1/access:begin", {"identity": "me"})
        assert begun.json()["type"] == "access-begun"


@in_loop
async def test_the_simple_protocol_is_somebody() -> None:
    async with locked_down(simple="scripts") as (house, admin):
        assert (await house.get("/lock?key=a&expire=5&value=v")).status == 403
        await identity(admin, "scripts", "write locks a")
        assert (await house.get("/lock?key=a&expire=5&value=v")).status == 200
        assert (await house.get("/lock?key=b&expire=5&value=v")).status == 403
        assert (await house.get("/v1/locks/a")).status == 401


@in_loop
async def test_before_it_begins_nobody_is_asked() -> None:
    async with served() as house:
        assert (await house.acquire("a", "me")).status == 200
        refused = await house.post("/v1/identities/a/credentials")
        assert refused.json()["type"] == "access-open"
        role = {"rules": [{"verb": "write", "kind": "locks"}]}
        assert (await house.put("/v1/roles/app", role)).status == 200
        assert (await house.put("/v1/identities/app", {"roles": ["app"]})).status == 200
        assert (await house.acquire("b", "me")).status == 200
