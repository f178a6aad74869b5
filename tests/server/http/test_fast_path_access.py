"""Authenticated requests also take the fast path, and get the same responses."""

from collections.abc import Callable
from typing import Any

import aiohttp
import msgspec
import pytest

from raftcoord.commands.access import PutIdentity
from tests.server.api.test_access import Asker, identity, locked_down
from tests.server.api.test_access_revocation import behind
from tests.server.harness import House, in_loop

pytestmark = pytest.mark.usefixtures("highest_level")

Row = list[Any]


async def streamed(house: House, asker: Asker, *requests: tuple[Any, ...]) -> list[Row]:
    """Send the requests on an authenticated stream; return the status and value of each."""
    url = f"http://127.0.0.1:{house.port}/v1/stream"
    async with (
        aiohttp.ClientSession() as http,
        http.ws_connect(url, headers=asker.headers) as socket,
    ):
        found = []
        for number, request in enumerate(requests):
            await socket.send_bytes(msgspec.msgpack.encode([(number, *request)]))
            (row,) = msgspec.msgpack.decode((await socket.receive()).data)
            found.append([row[1], row[3]])
    return found


async def posted(house: House, asker: Asker, *requests: tuple[Any, ...]) -> list[Row]:
    """Send the requests on one HTTP connection; return the status and value of each."""
    connection = await house.connect()
    found = []
    for method, target, *body in requests:
        reply = await connection.request(method, target, *(body or [None]), asker.headers)
        found.append([reply.status, reply.json()])
    connection.close()
    return found


HOLD = {"owner": "w", "ttl": 30}
REQUESTS = [
    ("POST", "/v1/locks/a1/acquire", HOLD),
    ("POST", "/v1/locks/a1/acquire", HOLD),
    ("POST", "/v1/locks/a1/release", {"owner": "w", "token": 2}),
    ("POST", "/v1/locks/a1/release", {"owner": "w", "token": 2}),
    ("POST", "/v1/locks/b/acquire", HOLD),
    ("POST", "/v1/locks/a1/acquire", {"owner": "w"}),
    ("POST", "/v1/locks/b/acquire", {"owner": "w"}),
    ("POST", "/v1/locks/a1/acquire", {**HOLD, "session": 1}),
    ("POST", "/v1/sessions/1/keepalive"),
    ("POST", "/v1/sessions/2/keepalive"),
]
SHORT = 4
"""Number of `REQUESTS` that take the HTTP fast path: the valid, permitted lock writes."""


def timeless(rows: list[Row]) -> list[Row]:
    passing = ("expires_in", "grant")
    return [
        [status, {key: said for key, said in value.items() if key not in passing}]
        for status, value in rows
    ]


@pytest.mark.parametrize("ask", [posted, streamed])
@in_loop
async def test_both_ways_answer_alike(ask: Callable[..., Any]) -> None:
    told = []
    for way in ("short", "long"):
        async with locked_down() as (house, admin):
            ann = await identity(admin, "ann", "write locks a")
            await admin("POST", "/v1/sessions", {"ttl": 60})
            await ann("POST", "/v1/sessions", {"ttl": 60})
            await admin("POST", "/v1/locks/other/acquire", HOLD)
            assert house.manager.hot is not None
            if way == "long":
                object.__setattr__(house.front.auth, "permitted", lambda *asked, **how: None)
            before = house.manager.hot.taken
            told.append(timeless(await ask(house, ann, *REQUESTS)))
            if ask is posted:
                assert house.manager.hot.taken - before == (0 if way == "long" else SHORT)
    assert told[0] == told[1]
    assert [status for status, _ in told[0]] == [200, 409, 200, 409, 403, 400, 400, 403, 403, 200]


@pytest.mark.parametrize("ask", [posted, streamed])
@in_loop
async def test_a_refusal_on_the_short_way_tells_a_stranger_nothing(ask: Callable[..., Any]) -> None:
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann", "write locks")
        await admin("POST", "/v1/locks/a/acquire", {"owner": "secret", "ttl": 30})
        ((_, held),) = await ask(house, ann, ("POST", "/v1/locks/a/acquire", HOLD))
        assert held["type"] == "lock-held"
        behind(house, PutIdentity("ann", ()))
        ((_, said),) = await ask(house, ann, ("POST", "/v1/locks/a/acquire", HOLD))
        assert said["type"] == "forbidden"
        assert "secret" not in str(said)


@in_loop
async def test_a_right_that_was_just_given_holds_on_the_short_way() -> None:
    """The local state rejects the request, so the ordinary path rechecks after a read barrier."""
    async with locked_down() as (house, admin):
        ann = await identity(admin, "ann")
        assert (await admin("PUT", "/v1/roles/all", {"rules": [ALL_LOCKS]})).status == 200
        behind(house, PutIdentity("ann", ("all",)))
        ((status, _),) = await posted(house, ann, REQUESTS[0])
        assert status == 200


ALL_LOCKS = {"verb": "write", "kind": "locks"}
