"""A node leaks nothing if it learns of a revocation only while it handles a request."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace as Namespace
from typing import Any

import pytest

from raftcoord.commands import AnyCommand, Envelope, encode
from raftcoord.commands.access import OPERATOR, BeginAccess, DeleteCredential, PutIdentity
from raftcoord.machine.store.alarms import Alarm
from raftcoord.server.api.auth import Auth, operators
from tests.server.api.test_access import SECRET, Asker, identity, locked_down
from tests.server.harness import PATIENCE, House, in_loop, served


def happens(house: House, command: AnyCommand) -> None:
    """Apply a command as if another node had submitted it."""
    house.node.append(encode(Envelope("test", 1, 0, 0, OPERATOR, command)))


def behind(house: House, command: AnyCommand) -> None:
    """Make the node lag by one command, which it applies at the next read barrier."""
    barrier = house.node.read_barrier

    def catching_up(done: Callable[[int | None], None]) -> None:
        house.node.read_barrier = barrier  # type: ignore[method-assign]
        happens(house, command)
        barrier(done)

    house.node.read_barrier = catching_up  # type: ignore[method-assign]


@pytest.mark.parametrize(
    ("target", "slug"), [("/v1/locks/a/acquire", "lock-held"), ("/v1/once/a/b", "slot-taken")]
)
@in_loop
async def test_a_refusal_without_an_entry_tells_a_stranger_nothing(target: str, slug: str) -> None:
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann", "write locks", "write once")
        body = {"owner": "secret", "ttl": 30} if "locks" in target else {"owner": "secret"}
        assert (await admin("POST", target, body)).status == 200
        assert (await ann("POST", target, {**body, "owner": "me"})).json()["type"] == slug
        behind(house, PutIdentity("ann", ()))
        refused = await ann("POST", target, {**body, "owner": "me"})
        assert refused.json()["type"] == "forbidden"
        assert b"secret" not in refused.body


@in_loop
async def test_a_keepalive_does_not_say_that_the_session_lives() -> None:
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann")
        number = (await ann("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        assert (await ann("POST", f"/v1/sessions/{number}/keepalive")).status == 200
        house.node.hold()
        asked = asyncio.create_task(ann("POST", f"/v1/sessions/{number}/keepalive"))
        async with asyncio.timeout(PATIENCE):
            while not house.node.held:
                await asyncio.sleep(0.001)
        happens(house, DeleteCredential(public))
        house.node.let_go()
        assert (await asked).status == 401


@in_loop
async def test_a_backup_is_not_for_who_was_an_admin() -> None:
    async with locked_down() as (house, admin):
        other = await identity(admin, "other", "admin *")
        closed: list[bool] = []

        async def snapshot(revision: int) -> Any:
            happens(house, PutIdentity("other", ()))
            marker = Namespace(size=9)
            return Namespace(marker=marker, revision=1, close=lambda: closed.append(True))

        object.__setattr__(house.front, "snapshot", snapshot)
        assert (await other("GET", "/v1/snapshot")).status == 403
        assert closed == [True]


@in_loop
async def test_who_changes_members_is_asked_when_it_is_done() -> None:
    """A new leader may not have applied the entry that enabled access control yet."""
    async with served() as house:
        moved: list[str | None] = []

        async def transfer(to: str | None) -> Any:
            moved.append(to)
            return house.node.status()

        object.__setattr__(house.front, "members", Namespace(transfer=transfer))
        assert (await house.post("/v1/cluster/transfer")).status == 200
        connection = await house.connect()
        connection.send("POST", "/v1/cluster/transfer", None, {"Content-Length": "2"})
        async with asyncio.timeout(PATIENCE):
            while not house.manager._door._active:
                await asyncio.sleep(0.001)
        happens(house, BeginAccess("root", "public", b"digest"))
        connection.writer.write(b"{}")
        assert (await connection.answer()).status == 401
        assert moved == [None]


@in_loop
async def test_a_leader_changes_no_members_before_it_knows_all() -> None:
    async with served() as house:
        unready = replace(house.node.status(), ready=False)
        object.__setattr__(house.front, "members", Namespace())
        object.__setattr__(house.front, "status", lambda: unready)
        refused = await house.post("/v1/cluster/transfer")
        assert (refused.status, refused.json()["reason"]) == (503, "not-now")


@in_loop
async def test_the_open_status_names_nothing_that_failed() -> None:
    async with locked_down() as (house, _):
        house.machine._alarms.raise_alarm(Alarm(7, "slot payroll", "KeyError"))
        assert (await house.get("/v1/status")).json()["alarms"][0]["what"] == "slot"


@in_loop
async def test_a_whole_credential_is_revoked_and_not_repeated() -> None:
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann")
        shown = ann.headers["Authorization"].removeprefix("Bearer ")
        assert (await admin("DELETE", f"/v1/credentials/{shown}")).json() == {"name": "ann"}
        again = await admin("DELETE", f"/v1/credentials/{shown}")
        assert again.status == 404
        assert shown.partition(".")[2] not in again.body.decode()
        assert (await Asker(house, shown)("GET", "/v1/locks")).status == 401


@pytest.mark.parametrize("credential", [operators(SECRET), None])
@in_loop
async def test_who_asks_a_node_that_does_not_know_yet_is_found_out(credential: str | None) -> None:
    """The node submits the command anonymously, then learns that access control is enabled."""
    async with served() as house:
        object.__setattr__(house.front, "auth", Auth(SECRET))
        house.node.hold()
        asked = asyncio.create_task(Asker(house, credential).acquire("a"))
        async with asyncio.timeout(PATIENCE):
            while not house.node.held:
                await asyncio.sleep(0.001)
        happens(house, BeginAccess("root", "public", b"digest"))
        house.node.let_go()
        reply = await asked
        assert reply.status == (401 if credential is None else 200), reply.json()
        assert bool(house.machine.locks.get("a").holders) is (credential is not None)
