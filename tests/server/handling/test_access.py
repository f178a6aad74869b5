"""Authentication and authorization with access control enabled."""

import asyncio
import re

import pytest

from raftcoord.commands import AcquireLock
from raftcoord.commands.access import Caller
from raftcoord.server.app import ALL
from raftcoord.server.handling.auth import operator_credential
from raftcoord.server.handling.route import Route
from tests.server.handling.access_helpers import (
    ANY_IDENTITY,
    OPEN,
    QUERIES,
    SECRET,
    ApiClient,
    body_of,
    identity,
    locked_down,
    named,
)
from tests.server.harness import in_loop, served, until


@pytest.mark.parametrize("route", ALL, ids=named)
@in_loop
async def test_only_public_routes_work_without_permission(route: Route) -> None:
    """Try every route without a credential, and with one that has no permissions."""
    target = re.sub(r"{\w+}", "1", route.path.replace("{file}", "main.js")) + (
        QUERIES.get(route.path, "") if route.method == "GET" else ""
    )
    async with locked_down() as (server, admin):
        powerless = await identity(admin, "nobody")
        session = await admin("POST", "/v1/sessions", {"ttl": 60})
        assert session.json()["id"] == 1
        entries = server.node.applied
        for client, rejected in ((ApiClient(server, None), 401), (powerless, 403)):
            reply = await client(route.method, target, body_of(route))
            if route.path in OPEN:
                assert reply.status == 200
            elif rejected == 403 and named(route) in ANY_IDENTITY:
                assert reply.status in (200, 400)  # /v1/stream needs a WebSocket handshake
            else:
                assert reply.status == rejected, reply.json()
        if named(route) not in ANY_IDENTITY:
            assert server.node.applied == entries, "a refusal cost an entry"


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
async def test_invalid_credentials_are_rejected(shown: str) -> None:
    async with locked_down() as (server, admin):
        credential = admin.headers["Authorization"].removeprefix("Bearer ")
        public = credential.partition(".")[0]
        text = shown.format(public=public, credential=credential)
        reply = await server.get("/v1/locks", {"Authorization": text})
        assert (reply.status, reply.json()["type"]) == (401, "unauthenticated")
        assert reply.headers["www-authenticate"] == "Bearer"
        assert credential not in reply.body.decode()
        assert (await admin("GET", "/v1/locks")).status == 200


@in_loop
async def test_a_missing_credential_costs_no_barrier() -> None:
    async with locked_down() as (server, _):
        before = server.node.barriers
        assert (await server.get("/v1/locks")).status == 401
        assert (await server.get("/v1/locks", {"Authorization": "Basic x"})).status == 401
        assert server.node.barriers == before


@in_loop
async def test_rules_match_verb_kind_and_prefix() -> None:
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
async def test_a_caller_can_read_its_permissions() -> None:
    async with served() as server:
        everything = [{"verb": "admin", "kind": "*"}]
        found = (await server.get("/v1/access")).json()
        assert found == {"begun": False, "identity": None, "rules": everything, "credential": None}
    async with locked_down() as (server, admin):
        shop = await identity(admin, "shop", "write locks a/", "read rings")
        rules = [
            {"verb": "write", "kind": "locks", "prefix": "a/"},
            {"verb": "read", "kind": "rings"},
        ]
        found = (await shop("GET", "/v1/access")).json()
        assert found.pop("credential")["expires_in"] is None
        assert found == {"begun": True, "identity": "shop", "rules": rules}
        assert (await admin("GET", "/v1/access")).json()["rules"] == everything
        operator = ApiClient(server, operator_credential(SECRET))
        assert (await operator("GET", "/v1/access")).json()["rules"] == everything


@in_loop
async def test_identities_cannot_use_each_others_sessions_or_locks() -> None:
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
            rejected = await bob(method, target, body)
            assert (rejected.status, rejected.json()["reason"]) == (403, "not-yours"), target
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
async def test_a_disconnected_waiter_leaves_the_queue() -> None:
    async with locked_down() as (server, admin):
        ann, bob = [await identity(admin, name, "write locks") for name in ("ann", "bob")]
        token = (await ann.acquire("a")).json()["token"]
        waiting = await server.connect()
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
async def test_a_guard_is_shown_only_with_read_permission() -> None:
    async with locked_down() as (_, admin):
        other = await identity(admin, "other", "write transactions", "read locks open")
        token = (await admin.acquire("secret")).json()["token"]
        session = (await admin("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        await admin("PUT", "/v1/rings/r", {})
        readable = {"lock": "open", "token": (await admin.acquire("open")).json()["token"]}
        guards = [
            {"lock": "secret", "token": token},
            {"ring": "r", "version": 1},
            {"session": session},
            readable,
        ]
        body = {"participants": ["p"], "timeout": 60, "guards": guards, "votes": {"p": "commit"}}
        assert (await admin("POST", "/v1/transactions", body)).status == 200
        assert (await admin("GET", "/v1/transactions/1")).json()["guards"] == guards
        assert (await other("GET", "/v1/transactions/1")).json()["guards"] == [readable]
        listed = (await other("GET", "/v1/transactions")).json()["transactions"]
        assert [one["guards"] for one in listed] == [[readable]]
        await admin("POST", "/v1/locks/secret/release", {"owner": "me", "token": token})
        for _ in range(2):  # the first request decides, the second finds it decided
            rejected = (await other("POST", "/v1/transactions/1/commit")).json()
            assert (rejected["reason"], "guard" in rejected) == ("guard", False)
        assert "guard" not in (await other("GET", "/v1/transactions/1")).json()
        assert (await admin("POST", "/v1/transactions/1/commit")).json()["guard"] == guards[0]


@in_loop
async def test_guard_on_a_partition_needs_permission_to_read_its_ring() -> None:
    async with locked_down() as (_, admin):
        other = await identity(admin, "other", "write transactions", "write keys", "read rings own")
        for ring, status in ("own", 409), ("secret", 403):
            guards = [{"ring": ring, "partition": 0, "token": 1}]
            begin = {"participants": ["p"], "timeout": 60, "guards": guards}
            write = {"value": 1, "guards": guards}
            assert (await other("POST", "/v1/transactions", begin)).status == status
            assert (await other("PUT", "/v1/keys/k", write)).status == status


@in_loop
async def test_a_revocation_takes_effect_immediately() -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann", "write locks")
        assert (await ann.acquire("a")).status == 200
        watching = await server.connect()
        watching.send("GET", "/v1/watch?prefix=locks/", None, ann.headers)
        async with asyncio.timeout(60):
            await watching.reader.readuntil(b"\r\n\r\n")
            await watching.reader.readuntil(b"\n\n")
            await admin("PUT", "/v1/roles/ann", {"rules": [{"verb": "write", "kind": "once"}]})
            await admin.acquire("secret")
            content = await watching.reader.read()
        assert b'"forbidden"' in content
        assert b"secret" not in content
        assert (await ann.acquire("b")).status == 403
        assert (await ann("POST", "/v1/once/a/b", {"owner": "me"})).status == 200
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        assert (await admin("DELETE", f"/v1/credentials/{public}")).json() == {"name": "ann"}
        assert (await ann("POST", "/v1/once/a/b", {"owner": "me"})).status == 401


@in_loop
async def test_enabling_access_control_ends_anonymous_watches() -> None:
    async with served() as server, asyncio.timeout(60):
        watching = await server.connect()
        watching.send("GET", "/v1/watch")
        await watching.reader.readuntil(b"\r\n\r\n")
        begun = await server.post("/v1/access:begin", {"identity": "root"})
        admin = ApiClient(server, begun.json()["credential"])
        await admin.acquire("secret")
        content = await watching.reader.read()
        assert b'"unauthenticated"' in content
        assert b"secret" not in content


@in_loop
async def test_a_credential_that_is_revoked_gets_no_lock_that_it_waited_for() -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann", "write locks")
        token = (await admin.acquire("a")).json()["token"]
        waiting = asyncio.create_task(ann.acquire("a", wait=60, ttl=86_400))
        await until(lambda: server.machine.locks.get("a").queue == 1)
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        await admin("DELETE", f"/v1/credentials/{public}")
        await admin("POST", "/v1/locks/a/release", {"owner": "me", "token": token})
        assert (await waiting).status == 401
        await until(lambda: not server.machine.locks.get("a").holders)


@in_loop
async def test_a_retried_wait_gives_no_lock_to_a_credential_that_has_ended() -> None:
    async with locked_down() as (server, admin):
        await identity(admin, "ann", "write locks")
        issued = await admin("POST", "/v1/identities/ann/credentials", {"ttl": 3_600})
        ann = ApiClient(server, issued.json()["credential"])
        await admin.acquire("a", ttl=1)

        def grant_and_expire_during_a_snapshot(revision, applied):
            server.node.on_applied = lambda *_: None
            server.node.advance(1_000)
            server.node.advance(3_600_000)
            assert server.machine.locks.get("a").holders

        server.node.on_applied = grant_and_expire_during_a_snapshot
        server.node.faults.append("answer-lost")
        assert (await ann.acquire("a", wait=60, ttl=86_400)).status == 401
        await until(lambda: not server.machine.locks.get("a").holders)


@in_loop
async def test_the_state_machine_rejects_unauthorized_commands() -> None:
    """The state machine checks permissions itself, even if the submitting node did not."""
    async with locked_down() as (server, admin):
        await identity(admin, "ann", "read locks")
        for caller, slug in (
            (Caller(), "unauthenticated"),
            (Caller("root", "revoked"), "unauthenticated"),
            (Caller("ann"), "forbidden"),
            (Caller("eve"), "forbidden"),
        ):
            ended = await server.gateway.submit(AcquireLock("a", "me", ttl=5_000), caller=caller)
            assert getattr(ended.reply, "slug", None) == slug
        assert (await admin("GET", "/v1/locks/a")).json()["holders"] == []


@in_loop
async def test_the_last_admin_cannot_be_locked_out() -> None:
    async with locked_down() as (_, admin):
        public = admin.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        attempts = [
            ("DELETE", f"/v1/credentials/{public}", None),
            ("DELETE", "/v1/identities/root", None),
            ("PUT", "/v1/identities/root", {"roles": []}),
            ("PUT", "/v1/roles/admin", {"rules": [{"verb": "read", "kind": "*"}]}),
            ("PUT", "/v1/roles/admin", {"rules": [{"verb": "admin", "kind": "*", "prefix": "a"}]}),
        ]
        for method, target, body in attempts:
            reply = await admin(method, target, body)
            assert (reply.status, reply.json()["type"]) == (409, "last-admin"), target
        assert (await admin("DELETE", "/v1/roles/admin")).json()["type"] == "role-in-use"
        other = await identity(admin, "other", "admin *")
        assert (await other("DELETE", "/v1/identities/root")).status == 200
        assert (await admin("GET", "/v1/locks")).status == 401
        assert (await other("GET", "/v1/locks")).status == 200


@in_loop
async def test_the_operator_credential_grants_access() -> None:
    async with locked_down() as (server, _):
        operator = ApiClient(server, operator_credential(SECRET))
        assert (await operator("GET", "/v1/identities")).json()["identities"][0]["name"] == "root"
        assert (await operator.acquire("a")).status == 200
        assert (await ApiClient(server, operator_credential(b"another")).acquire("b")).status == 401


@in_loop
async def test_bad_names_are_refused() -> None:
    async with locked_down() as (_, admin):
        for target, body, slug in (
            ("/v1/identities/a", {"roles": ["none"]}, "unknown-role"),
            ("/v1/identities/@operator", {"roles": []}, "malformed"),
            ("/v1/roles/a", {"rules": [{"verb": "steal", "kind": "locks"}]}, "malformed"),
            ("/v1/roles/a", {"rules": [{"verb": "read", "kind": "toys"}]}, "malformed"),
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
async def test_the_simple_protocol_has_a_default_identity() -> None:
    async with locked_down(simple="scripts") as (server, admin):
        assert (await server.get("/lock?key=a&expire=5&value=v")).status == 403
        await identity(admin, "scripts", "write locks a")
        assert (await server.get("/lock?key=a&expire=5&value=v")).status == 200
        assert (await server.get("/lock?key=b&expire=5&value=v")).status == 403
        assert (await server.get("/v1/locks/a")).status == 401


@in_loop
async def test_no_credential_is_needed_before_access_control_is_enabled() -> None:
    async with served() as server:
        assert (await server.acquire("a", "me")).status == 200
        rejected = await server.post("/v1/identities/a/credentials")
        assert rejected.json()["type"] == "access-open"
        role = {"rules": [{"verb": "write", "kind": "locks"}]}
        assert (await server.put("/v1/roles/app", role)).status == 200
        assert (await server.put("/v1/identities/app", {"roles": ["app"]})).status == 200
        assert (await server.acquire("b", "me")).status == 200
