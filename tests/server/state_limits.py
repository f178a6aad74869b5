"""Rows of `test_shared_limits` for the limits of the replicated state."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any
from unittest.mock import patch

from raftcoord.commands import (
    BudgetBounds,
    KeyBounds,
    LockBounds,
    RingBounds,
    SessionBounds,
    bounds,
)
from tests.server.harness import Reply, until
from tests.server.shared_limits import SharedLimit, Team

Add = Callable[[Team, int], Awaitable[Reply]]
"""Adds a team's record with this number. It returns the first response that is not 200."""

LIMIT = 64 << 10
META = {"text": "x" * 1_000}


async def ok(team: Team, method: str, path: str, body: Any = None) -> Any:
    reply = await team.call(method, path, body)
    assert reply.status == 200, reply.json()
    return reply.json()


def latest_session(team: Team) -> int:
    return max(team.server.machine.sessions.table.rows)


async def session(team: Team, number: int) -> Reply:
    return await team.call("POST", "/v1/sessions", {"ttl": 600, "meta": META})


async def lock(team: Team, number: int, **fields: Any) -> Reply:
    return await team.call.acquire(f"{team.name}-{number}", ttl=600, meta=META, **fields)


async def lock_in_session(team: Team, number: int, **fields: Any) -> Reply:
    opened = await team.call("POST", "/v1/sessions", {"ttl": 600})
    if opened.status != 200:
        return opened
    return await lock(team, number, session=opened.json()["id"], **fields)


async def holding(team: Team, number: int) -> Reply:
    if not number:
        await session(team, number)
    return await lock(team, number, session=latest_session(team))


async def closed_lock(team: Team, number: int) -> Reply:
    reply = await lock_in_session(team, number, hold_at_least=600)
    if reply.status == 200:
        await ok(team, "DELETE", f"/v1/sessions/{latest_session(team)}")
    return reply


async def waiter(team: Team, number: int) -> Reply:
    """Queue a waiter with a session. Return the response to its session while it waits."""
    opened = await team.call("POST", "/v1/sessions", {"ttl": 600})
    if opened.status != 200:
        return opened
    body = {"session": opened.json()["id"], "owner": "me", "wait": 600, "meta": META}
    waiters = team.server.machine.locks.queues.waiters
    before, connection = len(waiters), await team.server.connect()
    team.stack.callback(connection.close)
    path = f"/v1/locks/{team.name}-queue/acquire"
    response = asyncio.create_task(connection.request("POST", path, body, team.call.headers))
    team.stack.callback(response.cancel)
    await until(lambda: response.done() or len(waiters) > before)
    return response.result() if response.done() else opened


async def vacant_election(team: Team, number: int) -> Reply:
    path = f"/v1/elections/{team.name}-{number}"
    reply = await team.call("POST", f"{path}/campaign", {"owner": "me", "ttl": 600, "value": META})
    if reply.status == 200:
        await ok(team, "POST", f"{path}/resign", {"owner": "me", "token": reply.json()["token"]})
    return reply


async def slot(team: Team, number: int) -> Reply:
    return await team.call("POST", f"/v1/once/{team.name}-{number}/1", {"owner": "a", "meta": META})


async def key(team: Team, number: int) -> Reply:
    return await team.call("PUT", f"/v1/keys/{team.name}-{number}", {"value": META})


async def ring(team: Team, number: int) -> Reply:
    return await team.call("PUT", f"/v1/rings/{team.name}-{number}", {})


async def member(team: Team, number: int, name: str = "") -> Reply:
    """Join a ring that the administrator has created."""
    path = f"/v1/rings/{team.name}-ring"
    if not number:
        assert (await team.admin("PUT", path, {})).status == 200
    body = {"meta": {"number": number, **META}}
    return await team.call("PUT", f"{path}/members/{name or number}", body)


async def ring_version(team: Team, number: int) -> Reply:
    return await member(team, number, "the-same")


async def handoff_ring(team: Team, number: int) -> Reply:
    path = f"/v1/rings/{team.name}-{number}"
    created = await team.call("PUT", path, {"handoff": True, "virtual_nodes": 2})
    if created.status != 200:
        return created
    opened = await team.call("POST", "/v1/sessions", {"ttl": 600})
    if opened.status != 200:
        return opened
    return await team.call("PUT", f"{path}/members/a", {"session": opened.json()["id"]})


async def transaction(team: Team, number: int) -> Reply:
    body = {"key": f"{team.name}-{number}", "participants": ["a"], "timeout": 600, "meta": META}
    return await team.call("POST", "/v1/transactions", body)


async def finished_transaction(team: Team, number: int) -> Reply:
    reply = await transaction(team, number)
    if reply.status == 200:
        path = f"/v1/transactions/{reply.json()['id']}"
        await ok(team, "POST", f"{path}/votes", {"participant": "a", "vote": "abort"})
    return reply


async def claimed_run(team: Team, number: int) -> Reply:
    prefix = f"{team.name}-steps/a/"
    body = {"key": f"{prefix}{number}", "participants": ["a"], "timeout": 600, "ask": "in_order"}
    for path, fields in (("/v1/runs", body), ("/v1/sessions", {"ttl": 600})):
        if (reply := await team.call("POST", path, fields)).status != 200:
            return reply
    claim = {"prefix": prefix, "session": reply.json()["id"], "owner": "me", "meta": META}
    return await team.call("POST", "/v1/runs:claim", claim)


async def idempotency_key(team: Team, number: int, name: str = "{}") -> Reply:
    path, headers = f"/v1/locks/{team.name}-a", {"Idempotency-Key": name.format(number)}
    reply = await team.call("POST", f"{path}/acquire", {"owner": "me", "ttl": 600}, **headers)
    if reply.status == 200:
        await ok(team, "POST", f"{path}/release", {"owner": "me", "token": reply.json()["token"]})
    return reply


async def lane(team: Team, number: int) -> Reply:
    return await idempotency_key(team, number, bounds.LANE_PREFIX + "{}:1")


RECORDS: dict[Add, str] = {
    session: "sessions",
    lock: "locks",
    lock_in_session: "locks",
    closed_lock: "locks",
    claimed_run: "locks",
    waiter: "locks",
    vacant_election: "locks",
    slot: "slots",
    key: "keys",
    ring: "rings",
    member: "rings",
    ring_version: "rings",
    handoff_ring: "rings",
    transaction: "transactions",
    finished_transaction: "transactions",
    idempotency_key: "idempotency",
    lane: "idempotency",
}
"""Each kind of record, and the limit of its feature."""


async def exhaust(team: Team, add: Add, reason: str) -> None:
    for number in count():
        if (reply := await add(team, number)).status != 200:
            assert (reply.status, reply.json().get("reason")) == (429, reason), reply.json()
            return
        assert number < 1_000


async def add_first(kinds: list[Add], team: Team) -> None:
    for add in kinds:
        assert (reply := await add(team, 0)).status == 200, reply.json()


def memory(name: str, limit: str, leaks: list[Add], firsts: list[Add]) -> SharedLimit:
    """Return the row in which one team leaks each of `leaks`, and the other adds `firsts`."""

    async def fill(team: Team) -> None:
        team.stack.enter_context(patch.object(BudgetBounds, "MEMORY_LIMIT_MIN", 1))
        assert (await team.admin("POST", "/v1/budget", {limit: LIMIT})).status == 200
        for add in leaks:
            await exhaust(team, add, "share")

    return SharedLimit(name, fill, partial(add_first, firsts), f"--{limit} ")


def own_count(declared_in: object, constant: str, add: Add, reason: str) -> SharedLimit:
    """Return the row for a count that applies to each lock, session or ring separately."""

    async def fill(team: Team) -> None:
        team.stack.enter_context(patch.object(declared_in, constant, 3))
        await exhaust(team, add, reason)

    return SharedLimit(constant, fill, partial(add_first, [add]), None)


def evicting(declared_in: object, constant: str, add: Add) -> SharedLimit:
    """Return the row for a count at which the oldest records are discarded."""

    async def fill(team: Team) -> None:
        team.stack.enter_context(patch.object(declared_in, constant, 3))
        for number in range(8):
            assert (await add(team, number)).status == 200

    return SharedLimit(constant, fill, partial(add_first, [add]), None)


STATE_LIMITS = [
    *(memory(f"{limit}-{add.__name__}", limit, [add], [add]) for add, limit in RECORDS.items()),
    *(memory(f"memory-{add.__name__}", "memory", [add], [lock, key]) for add in RECORDS),
    memory("memory-all", "memory", [slot, key, ring, transaction, lock, session], [lock, key]),
    own_count(LockBounds, "QUEUE", waiter, "queue"),
    own_count(SessionBounds, "HOLDINGS", holding, "holdings"),
    own_count(RingBounds, "MEMBERS", member, "ring-members"),
    evicting(LockBounds, "ELECTIONS", vacant_election),
    evicting(KeyBounds, "KEY_HISTORY", key),
    evicting(bounds, "FEED", lock),
    # A wait lasts long, but must not keep its node's window of request numbers from moving.
    evicting(bounds, "STORED_ANSWERS", waiter),
]
