"""Requests that are small, but expensive because of the state of the cluster."""

from __future__ import annotations

import asyncio
from typing import Any

from bench.scenarios.stalls.routes import DAY, META, NAME, text, texts
from bench.scenarios.stalls.run import EITHER, REJECTION, Call, Run
from raftcoord.commands import LockBounds, RingBounds, SessionBounds, TransactionBounds, bounds
from raftcoord.machine.locks.deadlocks import MAX_SKIPPED
from raftcoord.machine.locks.locks import MAX_HOLDERS
from raftcoord.server.context import MAX_PAGE_SIZE
from raftcoord.server.routes.ring_lookups import LOOKUP_KEYS

RING, MEMBER = "/v1/rings/{name}", "/v1/rings/{name}/members/{id}"
ACQUIRE, CLOSE = "POST /v1/locks/{name}/acquire", "DELETE /v1/sessions/{id}"
FULL_MEMBERS = RingBounds.RING_POINTS // RingBounds.VIRTUAL_NODES
LARGE_RINGS = 5
"""Rings of the largest size with the longest member ids; the cache holds one less."""
SESSIONS = 300
TEXT_META = {"a": "\x01" * (bounds.META_BYTES - 6)}
"""The `meta` that is longest as JSON."""


async def open_sessions(run: Run, count: int, ttl: float = DAY) -> list[int]:
    opened = await run.together([Call("POST /v1/sessions", body={"ttl": ttl})] * count)
    return [session["id"] for session in opened]


async def pages(run: Run) -> None:
    """Read full pages of the largest entries, alone and many at once."""
    names, held = texts(MAX_PAGE_SIZE), {"owner": NAME, "ttl": DAY, "meta": TEXT_META}
    begin = {"participants": ["p"], "timeout": DAY, "meta": TEXT_META}
    async with run.case("1,000 entries with the largest meta are created in each collection"):
        for route in (ACQUIRE, "POST /v1/elections/{name}/campaign"):
            await run.together(Call(route, [name], held) for name in names)
        claim = {"owner": NAME, "meta": TEXT_META}
        await run.together(Call("POST /v1/once/{name}/{slot}", ["j", n], claim) for n in names)
        session = {"ttl": DAY, "meta": TEXT_META}
        await run.together([Call("POST /v1/sessions", body=session)] * MAX_PAGE_SIZE)
        await run.together([Call("POST /v1/transactions", body=begin)] * MAX_PAGE_SIZE)
    for path in ("locks", "elections", "once/j", "sessions", "transactions"):
        async with run.case(f"50 full pages of {path} at once"):
            await run.together([Call(f"GET /v1/{path}", query={"limit": MAX_PAGE_SIZE})] * 50)


async def shared_locks(run: Run) -> None:
    shared = {"ttl": DAY, "mode": "shared"}
    async with run.case("1,000 holders with the largest meta acquire a lock, 32 at a time"):
        holders = [("many", owner) for owner in texts(MAX_HOLDERS)]
        holders += [(f"few{lock}", owner) for lock in range(40) for owner in texts(16)]
        acquires = [
            Call(ACQUIRE, [name], {**shared, "owner": owner, "meta": META})
            for name, owner in holders
        ]
        await run.together(acquires, 32)
    async with run.case("a page of locks with 16 holders each"):
        await run.send(Call("GET /v1/locks", query={"prefix": "few", "limit": MAX_PAGE_SIZE}))
    async with run.case("a refused acquire of 40 locks with 16 holders each"):
        taken = {"names": [f"few{lock}" for lock in range(40)], "owner": "w", "ttl": 1}
        await run.send(Call("POST /v1/locks:acquire", body=taken), REJECTION)
    async with run.case("a read of a lock with 1,000 holders"):
        await run.send(Call("GET /v1/locks/{name}", ["many"]))
        await run.frame([[0, "GET", "/v1/locks/many"]])
    async with run.case("a search for deadlocks through 50,000 holders"):
        names = [f"read{number}" for number in range(LockBounds.LOCKS_AT_ONCE)]
        several = {**shared, "names": names}
        owners = range(MAX_SKIPPED // LockBounds.LOCKS_AT_ONCE)
        await run.together(
            Call("POST /v1/locks:acquire", body={**several, "owner": str(n)}) for n in owners
        )
        await run.send(Call(ACQUIRE, ["own"], {"owner": "w", "ttl": DAY}))
        waiting = {"names": [*names[1:], "many"], "owner": "w", "ttl": 1, "wait": 0.01}
        await run.send(Call("POST /v1/locks:acquire", body=waiting), EITHER)
    async with run.case("a forced release of 1,000 holders"):
        await run.send(Call("DELETE /v1/locks/{name}", ["many"]))


async def full_sessions(run: Run) -> None:
    async with run.case("16 sessions with 1,024 locks each are closed together"):
        sessions = await open_sessions(run, 16)
        await run.together(
            Call(
                "POST /v1/locks:acquire",
                body={
                    "owner": NAME,
                    "session": session,
                    "names": [f"{session}-{first + n}" for n in range(LockBounds.LOCKS_AT_ONCE)],
                },
            )
            for session in sessions
            for first in range(0, SessionBounds.HOLDINGS, LockBounds.LOCKS_AT_ONCE)
        )
        await run.together(Call(CLOSE, [session]) for session in sessions)


async def crowded_ring(run: Run) -> None:
    """Query a ring with the most members, each with the longest id and `meta`."""
    async with run.case("1,000 members with the largest meta join a ring"):
        join = {"meta": TEXT_META, "address": NAME, "zone": NAME}
        await run.together(Call(f"PUT {MEMBER}", ["c", n], join) for n in texts(RingBounds.MEMBERS))
    async with run.case("a read of a ring with 1,000 members"):
        await run.send(Call(f"GET {RING}", ["c"]))
        await run.frame([[0, "GET", "/v1/rings/c"]])
    async with run.case("a watch of a ring with 1,000 members"):
        await run.send(Call(f"GET {RING}/watch", ["c"]))
    for count in (RingBounds.LOOKUP_PLACES // LOOKUP_KEYS, RingBounds.MEMBERS):
        keys = [str(number) for number in range(RingBounds.LOOKUP_PLACES // count)]
        async with run.case(f"a lookup of {len(keys):,} keys with {count:,} members each"):
            await run.send(Call(f"POST {RING}/lookup", ["c"], {"keys": keys, "n": count}))
    async with run.case("a ring with 1,000 members is deleted"):
        await run.send(Call(f"DELETE {RING}", ["c"]))


async def large_rings(run: Run) -> None:
    """Query more rings of the largest size than the cache holds, also in their old versions."""
    rings, settings = [f"large{n}" for n in range(LARGE_RINGS)], {"virtual_nodes": 1_024}
    async with run.case("five rings of the largest size are created"):
        await run.together(Call(f"PUT {RING}", [ring], settings) for ring in rings)
        await run.together(
            Call(f"PUT {MEMBER}", [ring, name], {})
            for ring in rings
            for name in texts(FULL_MEMBERS)
        )
    async with run.case("20 lookups in five rings of the largest size"):
        lookups = [Call(f"GET {RING}/lookup", [ring], query={"key": "k"}) for ring in rings * 4]
        found = await run.together(lookups)
    guards = [
        {"ring": ring, "key": "k", "member": place["members"][0]}
        for ring, place in zip(rings[: TransactionBounds.GUARDED_RINGS], found, strict=False)
    ]
    async with run.case("a restart"):
        run.restart()
    async with run.case("a transaction guards keys of four cold rings"):
        begin = {"participants": ["p"], "timeout": DAY, "guards": guards}
        await run.send(Call("POST /v1/transactions", body=begin), keyed=True)
    ring = rings[-1]
    async with run.case("the ranges of a member in a cold ring"):
        await run.send(Call(f"GET {RING}/ranges", [ring], query={"member": text(0)}))
    changed = await run.send(Call(f"PUT {RING}", [ring], {"virtual_nodes": 512}))
    async with run.case("the shares of the largest ring, in an old version"):
        await run.send(
            Call(f"GET {RING}/shares", [ring], query={"version": changed["version"] - 1})
        )
    for back in (1, RingBounds.RING_VERSIONS - 1):
        async with run.case("plans of the largest ring"):
            query = {"from": changed["version"] - back, "to": changed["version"] - (back > 1)}
            await run.send(Call(f"GET {RING}/plan", [ring], query=query))
    async with run.case("five rings of the largest size are deleted"):
        await run.together(Call(f"DELETE {RING}", [ring]) for ring in rings)


async def _join_handoff(run: Run, ring: str, points: int, sessions: list[int]) -> None:
    """Create a handoff ring with one member per entry of `sessions`."""
    await run.send(Call(f"PUT {RING}", [ring], {"virtual_nodes": points, "handoff": True}))
    await run.together(
        Call(f"PUT {MEMBER}", [ring, f"m{number}"], {"session": session})
        for number, session in enumerate(sessions)
    )


async def full_members(run: Run) -> None:
    async with run.case("128 members of 1,024 points join a handoff ring"):
        sessions = await open_sessions(run, FULL_MEMBERS // RingBounds.HANDOFF_MEMBERS)
        await _join_handoff(
            run, "full", RingBounds.HANDOFF_POINTS, sessions * RingBounds.HANDOFF_MEMBERS
        )
    async with run.case("the end of a session with 16 full handoff members"):
        await run.send(Call(CLOSE, [sessions[0]]), keyed=True)
    async with run.case("a restart"):
        run.restart()
    async with run.case("the end of a session with 16 full handoff members, in a cold ring"):
        await run.send(Call(CLOSE, [sessions[1]]), keyed=True)


async def many_sessions(run: Run) -> None:
    points = RingBounds.RING_POINTS // SESSIONS
    async with run.case("300 members fill a handoff ring"):
        sessions = await open_sessions(run, SESSIONS)
        await _join_handoff(run, "closed", points, sessions)
    queries: dict[str, dict[str, Any]] = {
        "": {},
        "/ranges": {"member": "m0"},
        "/lookup": {"key": "k"},
    }
    for path, query in queries.items():
        async with run.case(f"300 reads of {RING}{path} at once"):
            await run.together(
                [Call(f"GET {RING}{path}", ["closed"], query=query)] * SESSIONS, SESSIONS
            )
    async with run.case("300 sessions of handoff members are closed together"):
        await run.together([Call(CLOSE, [session]) for session in sessions], SESSIONS)
    async with run.case("300 sessions of handoff members expire together"):
        await _join_handoff(run, "expired", 128, await open_sessions(run, SESSIONS, ttl=30))
        found: Any = None
        while found is None or found["members"]:
            await asyncio.sleep(0.5)
            found = await run.send(Call(f"GET {RING}", ["expired"]))


async def monitoring(run: Run) -> None:
    async with run.case("metrics, problems and a backup of all this state"):
        for path in ("/metrics", "/v1/cluster", "/v1/snapshot"):
            await run.send(Call(f"GET {path}"))


SECTIONS = (
    *(large_rings, full_members, many_sessions, crowded_ring),
    *(pages, shared_locks, full_sessions, monitoring),
)
