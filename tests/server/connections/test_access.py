"""Access control of requests that share one connection, over HTTP and on a stream."""

from collections.abc import Callable
from typing import Any

import pytest

from raftcoord.commands.access import PutIdentity
from tests.server.handling.access_helpers import ApiClient, Row, identity, locked_down, streamed
from tests.server.handling.helpers import apply_at_next_barrier
from tests.server.harness import Harness, in_loop


async def posted(server: Harness, client: ApiClient, *requests: tuple[Any, ...]) -> list[Row]:
    """Send the requests on one HTTP connection; return the status and value of each."""
    connection = await server.connect()
    found = []
    for method, target, *body in requests:
        reply = await connection.request(method, target, *(body or [None]), client.headers)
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


@pytest.mark.parametrize("send", [posted, streamed])
@in_loop
async def test_each_request_is_authorized(send: Callable[..., Any]) -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann", "write locks a")
        await admin("POST", "/v1/sessions", {"ttl": 60})
        await ann("POST", "/v1/sessions", {"ttl": 60})
        await admin("POST", "/v1/locks/other/acquire", HOLD)
        statuses = [status for status, _ in await send(server, ann, *REQUESTS)]
    assert statuses == [200, 409, 200, 409, 403, 400, 400, 403, 403, 200]


@pytest.mark.parametrize("send", [posted, streamed])
@in_loop
async def test_a_rejection_leaks_nothing_after_a_revocation(send: Callable[..., Any]) -> None:
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann", "write locks")
        await admin("POST", "/v1/locks/a/acquire", {"owner": "secret", "ttl": 30})
        ((_, held),) = await send(server, ann, ("POST", "/v1/locks/a/acquire", HOLD))
        assert held["type"] == "lock-held"
        apply_at_next_barrier(server, PutIdentity("ann", ()))
        ((_, content),) = await send(server, ann, ("POST", "/v1/locks/a/acquire", HOLD))
        assert content["type"] == "forbidden"
        assert "secret" not in str(content)


@in_loop
async def test_a_new_permission_takes_effect_immediately() -> None:
    """The local state rejects the request, so the node checks again after a read barrier."""
    async with locked_down() as (server, admin):
        ann = await identity(admin, "ann")
        assert (await admin("PUT", "/v1/roles/all", {"rules": [ALL_LOCKS]})).status == 200
        apply_at_next_barrier(server, PutIdentity("ann", ("all",)))
        ((status, _),) = await posted(server, ann, REQUESTS[0])
        assert status == 200


ALL_LOCKS = {"verb": "write", "kind": "locks"}
