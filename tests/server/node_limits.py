"""Rows of `test_shared_limits` for the limits of one node."""

import asyncio
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import msgspec
from aiohttp import ClientSession

from cluster.harness.grpc_client import connected
from raftcoord.server.saga_callbacks.notifier import DecisionNotifier
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse, HttpSender
from tests.server.grpc.harness import create, status, watch_count
from tests.server.harness import Connection, Reply, until
from tests.server.shared_limits import SharedLimit, Team

LIMIT = 8
CLAIMS = 2 * LIMIT
"""A first claim takes two places of the reserve: one for itself and one for its queue."""
WAITERS, WATCHES = "limits.max_lock_waiters", "limits.watches"

Request = tuple[str, str, Any]
"""Method, target and body."""


async def send(team: Team, method: str, target: str, body: Any = None) -> Connection:
    """Send a request on a new connection, which stays open."""
    connection = await team.server.connect()
    team.stack.callback(connection.close)
    connection.send(method, target, body, team.call.headers)
    return connection


async def head(team: Team, *request: Any) -> Reply:
    """Do the same as `send`, and return the response without its body."""
    return await (await send(team, *request)).read_response("HEAD")


def watches(name: str, request: Callable[[str], Request], most: int = LIMIT) -> SharedLimit:
    """Return the row of one kind of watch.

    Args:
        request: takes the team's prefix.
        most: the number of them that one team gets.
    """

    async def fill(team: Team) -> None:
        statuses = [(await head(team, *request(f"{team.name}-"))).status for _ in range(most + 1)]
        assert statuses == [200] * most + [503]

    async def first(team: Team) -> None:
        assert (await head(team, *request(f"{team.name}-"))).status == 200

    return SharedLimit(name, fill, first, WATCHES, {"max_watches": LIMIT})


def etcd_watch(prefix: str) -> Request:
    return "POST", "/v3/watch", msgspec.to_builtins({"create_request": {"key": prefix.encode()}})


async def fill_one_stream_with_watches(team: Team) -> None:
    session = await team.stack.enter_async_context(ClientSession(headers=team.call.headers))
    url = f"http://127.0.0.1:{team.server.port}/v1/stream"
    socket = await team.stack.enter_async_context(session.ws_connect(url))
    target = f"/v1/watch?prefix=locks/{team.name}-"
    await socket.send_bytes(msgspec.msgpack.encode([[n, "GET", target] for n in range(LIMIT + 1)]))
    statuses: dict[int, int] = {}
    while len(statuses) <= LIMIT:
        statuses |= {row[0]: row[1] for row in msgspec.msgpack.decode(await socket.receive_bytes())}
    assert sorted(statuses.values()) == [100] * LIMIT + [503]


async def first_watch(team: Team) -> None:
    assert (await head(team, "GET", f"/v1/watch?prefix=locks/{team.name}-")).status == 200


async def grpc_watches(team: Team, count: int) -> list[bool]:
    """Create watches on one gRPC stream, and return whether each was accepted."""
    login = connected(team.server.port, token=team.call.headers["Authorization"])
    stream = (await team.stack.enter_async_context(login)).open("Watch")
    key = f"{team.name}-".encode()
    return ["canceled" not in await create(stream, key=key) for _ in range(count)]


async def fill_grpc_watches(team: Team) -> None:
    assert await grpc_watches(team, LIMIT) == [True] * LIMIT
    assert "too many watches" in (await status(grpc_watches(team, 1)))[1]


async def first_grpc_watch(team: Team) -> None:
    assert await grpc_watches(team, 1) == [True]


async def etcd_lock_waiters(team: Team, count: int) -> None:
    """Take one of etcd's locks, and let further calls wait for it."""
    body = msgspec.to_builtins({"name": f"{team.name}-busy".encode()})
    before = watch_count(team.server)
    for _ in range(1 + count):
        await send(team, "POST", "/v3/lock/lock", body)
    await until(lambda: watch_count(team.server) == before + count)


async def fill_lock_waiters(team: Team) -> None:
    name = f"{team.name}-busy"
    await team.call.acquire(name)
    for number in range(LIMIT):
        body = {"owner": f"w{number}", "ttl": 30, "wait": 600}
        await send(team, "POST", f"/v1/locks/{name}/acquire", body)
    await until(lambda: len(team.server.machine.locks.queues.waiters) == LIMIT)
    assert (await team.call.acquire(name, owner="last", wait=600)).status == 503


async def first_lock_waiter(team: Team) -> None:
    name = f"{team.name}-busy"
    token = (await team.call.acquire(name)).json()["token"]
    waiter = asyncio.create_task(team.call.acquire(name, owner="next", wait=600))
    await until(lambda: len(team.server.machine.locks.queues.waiters) > LIMIT)
    await team.call("POST", f"/v1/locks/{name}/release", {"owner": "me", "token": token})
    assert (await waiter).status == 200


async def begin(team: Team, key: str, **fields: Any) -> str:
    """Begin a transaction, and return its path."""
    body = {"participants": ["p"], "timeout": 600, "key": f"{team.name}-{key}", **fields}
    return f"/v1/transactions/{(await team.call('POST', '/v1/transactions', body)).json()['id']}"


async def fill_decision_waiters(team: Team) -> None:
    target = f"{await begin(team, 'open')}?wait=600"
    for _ in range(LIMIT):
        await send(team, "GET", target)
    await until(lambda: len(team.server.gateway.decisions) == LIMIT)
    assert (await team.call("GET", target)).status == 503


async def first_decision_waiter(team: Team) -> None:
    path = await begin(team, "open")
    waiter = asyncio.create_task(team.call("GET", f"{path}?wait=600"))
    await until(lambda: len(team.server.gateway.decisions) > LIMIT)
    await team.call("POST", f"{path}/rollback")
    assert (await waiter).json()["decision"] == "abort"


async def claim_of(team: Team) -> dict[str, Any]:
    session = (await team.call("POST", "/v1/sessions", {"ttl": 600})).json()["id"]
    return {"prefix": f"{team.name}-steps/a/", "session": session, "owner": "w", "wait": 60}


async def fill_claims(team: Team) -> None:
    body = await claim_of(team)
    for number in range(CLAIMS - 1):
        await send(team, "POST", "/v1/runs:claim", {**body, "owner": str(number)})
    await until(lambda: team.server.gateway.due_runs.waiters == CLAIMS - 1)
    for more in ({}, {"prefix": f"{team.name}-steps/b/", "wait": 0}):
        assert (await team.call("POST", "/v1/runs:claim", body | more)).status == 503


async def first_claim(team: Team) -> None:
    await begin(team, "steps/a/1", ask="in_order")
    reply = await team.call("POST", "/v1/runs:claim", await claim_of(team))
    assert reply.json().get("run"), reply.json()


async def fill_callbacks(team: Team) -> None:
    """Send sagas to two services that hang."""
    hanging: list[HttpRequest] = []

    async def respond(_: HttpSender, request: HttpRequest) -> HttpResponse:
        if team.name in request.url:
            hanging.append(request)
            await asyncio.Event().wait()
        return HttpResponse(200)

    team.stack.enter_context(patch.object(HttpSender, "send", respond))
    with patch.object(DecisionNotifier.open, "__defaults__", (LIMIT, 0)):
        team.server.enable_callbacks(b"a secret of this test")
    assert team.server.notifier is not None
    team.stack.push_async_callback(team.server.notifier.close)
    for number in range(2 * LIMIT):
        callbacks = {"p": f"http://127.0.0.1:{1 + number % 2}/{team.name}"}
        await begin(team, str(number), ask="in_order", callbacks=callbacks, request_timeout=600)
    await until(lambda: len(hanging) == LIMIT)


async def first_saga(team: Team) -> None:
    path = await begin(team, "saga", ask="in_order", callbacks={"p": "http://127.0.0.1:3/"})
    assert (await team.call("GET", f"{path}?wait=600")).json()["decision"] == "commit"


async def fill_connections(team: Team) -> None:
    await until(lambda: not team.server.open_connections)
    target = f"/v1/locks/{team.name}-a"
    statuses = [(await head(team, "GET", target)).status for _ in range(LIMIT + 1)]
    assert statuses == [200] * LIMIT + [503]


async def first_connection(team: Team) -> None:
    target = f"/v1/locks/{team.name}-a"
    connection = await send(team, "GET", target)
    assert (await connection.read_response()).status == 200
    assert (await connection.request("GET", target, None, team.call.headers)).status == 200
    assert team.server.http_server.admission.free == 0, "Listener adds its spare handshakes"


NODE_LIMITS = [
    watches("watches", lambda prefix: ("GET", f"/v1/watch?prefix=locks/{prefix}", None)),
    watches("key watches", lambda prefix: ("GET", f"/v1/keys:watch?prefix={prefix}", None)),
    watches("etcd watches", etcd_watch),
    SharedLimit(
        "gRPC watches", fill_grpc_watches, first_grpc_watch, WATCHES, {"max_watches": LIMIT}
    ),
    SharedLimit(
        "etcd lock waiters",
        lambda team: etcd_lock_waiters(team, LIMIT),
        lambda team: etcd_lock_waiters(team, 1),
        WATCHES,
        {"max_watches": LIMIT},
    ),
    watches("ring watches", lambda prefix: ("GET", f"/v1/rings/{prefix}r/watch", None), 4 * LIMIT),
    SharedLimit(
        "watches on one stream",
        fill_one_stream_with_watches,
        first_watch,
        WATCHES,
        {"max_watches": LIMIT},
    ),
    SharedLimit(
        "lock waiters", fill_lock_waiters, first_lock_waiter, WAITERS, {"max_waiting": LIMIT}
    ),
    SharedLimit(
        "decision waiters",
        fill_decision_waiters,
        first_decision_waiter,
        WAITERS,
        {"max_waiting": LIMIT},
    ),
    SharedLimit("claims", fill_claims, first_claim, WAITERS, {"max_waiting": CLAIMS}),
    SharedLimit("callbacks", fill_callbacks, first_saga, "callbacks.concurrency"),
    SharedLimit(
        "connections",
        fill_connections,
        first_connection,
        "limits.connections",
        {"connections": LIMIT},
    ),
]
