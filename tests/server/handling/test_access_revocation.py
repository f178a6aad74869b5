"""A node leaks nothing if it learns of a revocation only while it handles a request."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace as Namespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from raftcoord.commands import AcquireLock
from raftcoord.commands.access import BeginAccess, DeleteCredential, PutIdentity
from raftcoord.machine.store.alarms import Alarm
from raftcoord.server.handling.auth import Auth, operator_credential
from tests.server.handling.access_helpers import SECRET, ApiClient, identity, locked_down
from tests.server.handling.helpers import apply_at_next_barrier, apply_remotely
from tests.server.harness import Harness, in_loop, raise_level, served, until


@pytest.mark.parametrize(
    ("target", "slug"), [("/v1/locks/a/acquire", "lock-held"), ("/v1/once/a/b", "slot-taken")]
)
@in_loop
async def test_an_early_rejection_leaks_nothing_after_a_revocation(target: str, slug: str) -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann", "write locks", "write once")
        body = {"owner": "secret", "ttl": 30} if "locks" in target else {"owner": "secret"}
        assert (await admin("POST", target, body)).status == 200
        assert (await ann("POST", target, {**body, "owner": "me"})).json()["type"] == slug
        apply_at_next_barrier(server, PutIdentity("ann", ()))
        rejected = await ann("POST", target, {**body, "owner": "me"})
        assert rejected.json()["type"] == "forbidden"
        assert b"secret" not in rejected.body


@in_loop
async def test_a_keepalive_fails_after_a_concurrent_revocation() -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann")
        number = (await ann("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        assert (await ann("POST", f"/v1/sessions/{number}/keepalive")).status == 200
        server.node.hold()
        pending = asyncio.create_task(ann("POST", f"/v1/sessions/{number}/keepalive"))
        await until(lambda: server.node.held)
        apply_remotely(server, DeleteCredential(public))
        server.node.resume()
        assert (await pending).status == 401


@in_loop
async def test_a_demoted_admin_gets_no_backup() -> None:
    async with locked_down() as (server, admin):
        other = await identity(admin, "other", "admin *")
        closed: list[bool] = []

        async def snapshot(revision: int) -> Any:
            apply_remotely(server, PutIdentity("other", ()))
            return Namespace(
                prepare=AsyncMock(return_value=9), revision=1, close=lambda: closed.append(True)
            )

        object.__setattr__(server.context, "snapshot", snapshot)
        assert (await other("GET", "/v1/snapshot")).status == 403
        assert closed == [True]


@in_loop
async def test_membership_changes_are_authorized_when_executed() -> None:
    """A new leader may not have applied the entry that enabled access control yet."""
    async with served() as server:
        moved: list[str | None] = []

        async def transfer(to: str | None) -> Any:
            moved.append(to)
            return server.node.status()

        object.__setattr__(server.context, "members", Namespace(transfer=transfer))
        assert (await server.post("/v1/cluster/transfer")).status == 200
        connection = await server.connect()
        connection.send("POST", "/v1/cluster/transfer", None, {"Content-Length": "2"})
        await until(lambda: server.active_requests)
        apply_remotely(server, BeginAccess("root", "public", b"digest"))
        connection.writer.write(b"{}")
        assert (await connection.read_response()).status == 401
        assert moved == [None]


@in_loop
async def test_an_unready_leader_rejects_membership_changes() -> None:
    async with served() as server:
        unready = replace(server.node.status(), ready=False)
        object.__setattr__(server.context, "members", Namespace())
        object.__setattr__(server.context, "status", lambda: unready)
        rejected = await server.post("/v1/cluster/transfer")
        assert (rejected.status, rejected.json()["reason"]) == (503, "not-now")


@in_loop
async def test_public_alarms_omit_resource_names() -> None:
    async with locked_down() as (server, _):
        server.machine._alarms.raise_alarm(Alarm(7, "slot payroll", "KeyError"))
        assert (await server.get("/v1/status")).json()["alarms"][0]["what"] == "slot"


@in_loop
async def test_revoking_a_full_credential_does_not_echo_it() -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann")
        shown = ann.headers["Authorization"].removeprefix("Bearer ")
        assert (await admin("DELETE", f"/v1/credentials/{shown}")).json() == {"name": "ann"}
        again = await admin("DELETE", f"/v1/credentials/{shown}")
        assert again.status == 404
        assert shown.partition(".")[2] not in again.body.decode()
        assert (await ApiClient(server, shown)("GET", "/v1/locks")).status == 401


@pytest.mark.parametrize("credential", [operator_credential(SECRET), None])
@in_loop
async def test_a_lagging_node_authenticates_after_catching_up(credential: str | None) -> None:
    """The node submits the command anonymously, then learns that access control is enabled."""
    async with served() as server:
        object.__setattr__(server.context, "auth", Auth(SECRET))
        server.node.hold()
        pending = asyncio.create_task(ApiClient(server, credential).acquire("a"))
        await until(lambda: server.node.held)
        apply_remotely(server, BeginAccess("root", "public", b"digest"))
        server.node.resume()
        reply = await pending
        assert reply.status == (401 if credential is None else 200), reply.json()
        assert bool(server.machine.locks.get("a").holders) is (credential is not None)


@pytest.mark.parametrize("is_held", [False, True])
@in_loop
async def test_a_request_to_a_node_that_catches_up_is_authenticated_later(
    is_held: bool,
) -> None:
    """A node that starts empty learns of the level and of access control together."""
    async with served(server=Harness(level=1)) as server:
        object.__setattr__(server.context, "auth", Auth(SECRET))
        server.node.hold()
        pending = asyncio.create_task(ApiClient(server, operator_credential(SECRET)).acquire("a"))
        await until(lambda: server.node.held)
        raise_level(server)
        if is_held:
            apply_remotely(server, AcquireLock("a", "other", ttl=60_000))
        apply_remotely(server, BeginAccess("root", "public", b"digest"))
        server.node.resume()
        assert (await pending).status == (409 if is_held else 200)


@in_loop
async def test_a_lagging_node_does_not_reject_a_retry_because_of_its_own_grant() -> None:
    """The node finds the lock held, and learns of access control at the barrier that follows."""
    headers = {"Idempotency-Key": "first"}
    request = "POST", "/v1/locks/a/acquire", {"owner": "me", "ttl": 30}
    async with served() as server:
        object.__setattr__(server.context, "auth", Auth(SECRET))
        operator = ApiClient(server, operator_credential(SECRET))
        apply_remotely(server, BeginAccess("root", "public", b"digest"))
        granted = await operator(*request, **headers)
        server.machine.access.credentials.rows.clear()  # as before access control began
        apply_at_next_barrier(server, BeginAccess("second-root", "public", b"digest"))
        retried = await operator(*request, **headers)
        assert (retried.status, retried.json().get("token")) == (200, granted.json()["token"])
